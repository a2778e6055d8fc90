"""The scenario of mixed reads and puts of random keys."""

from contextlib import closing
from dataclasses import dataclass

from benchmarks.clients.grpc_channel import Channel
from benchmarks.generators.child_process import BUSY_MAX, generate
from benchmarks.generators.load import Load
from benchmarks.generators.reads_and_puts import Mix, Outcome
from benchmarks.scenarios.job import Sample
from benchmarks.scenarios.stored_keys import SMALL
from tests.support.load.errors import CheckFailed

READS = 0.9
"""Part of the requests that are reads."""
PILOT_PER_SLOT = 20


def run_mix(plan: Mix) -> Outcome:
    """Run a load generator, and check that the revision has increased by the number of puts.

    Raises:
        CheckFailed: a response was missing or wrong, or a put created no revision.
    """
    with closing(Channel(plan.endpoint)) as channel:
        revision = channel.revision()
        outcome = Outcome(**generate("benchmarks.generators.reads_and_puts", plan))
        made = channel.revision() - revision
    if made != outcome.puts:
        raise CheckFailed(f"{outcome.puts} puts made {made} revisions")
    return outcome


@dataclass(frozen=True, slots=True)
class MixJob:
    """Mixed reads and puts of random keys, with a constant number in flight."""

    load: Load
    keys: int

    def _plan(self, endpoint: str, requests: int) -> Mix:
        return Mix(
            endpoint=endpoint,
            connections=self.load.connections,
            streams=self.load.streams,
            keys=self.keys,
            value_bytes=len(SMALL),
            reads=READS,
            requests=requests,
        )

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of requests for a run."""
        least = self.load.in_flight
        rate = self.run(endpoint, requests or least * PILOT_PER_SLOT).rate
        return max(least, requests or int(rate * seconds))

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result."""
        outcome = run_mix(self._plan(endpoint, requests))
        return Sample(
            rate=requests / outcome.seconds,
            operations=requests,
            latency_ms=(outcome.p50_ms, outcome.p99_ms),
            saturated=outcome.busy > BUSY_MAX,
        )
