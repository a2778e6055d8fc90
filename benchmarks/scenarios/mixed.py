"""Benchmarks with many keys: mixed reads and puts, and puts at a constant rate while the engine does other work."""

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace

import grpc

from benchmarks.clients.grpc_channel import COMPACT, DEFRAGMENT, RANGE, SNAPSHOT, TXN, Connection
from benchmarks.generators.child_process import BUSY_MAX, generate
from benchmarks.generators.h2load import CheckFailed, Load, Sample
from benchmarks.generators.reads_and_puts import PREFIX, Mix, Outcome, key_of
from benchmarks.scenarios.repeated_request import MANY, MANY_END, PUTS_PER_TXN, SMALL, store_many
from raftkv.pb import rpc_pb2 as pb

MIXED = "mixed"
READS = 0.9
BACKGROUND = "background"
"""Names of the benchmarks on the command line."""
PILOT_PER_SLOT = 20
STEADY_RATE = 1000.0
STEADY_CONNECTIONS = 10
WORK_SECONDS_MAX = 60.0


def store_mixed(connection: Connection, first: int, last: int, value_bytes: int = len(SMALL)) -> None:
    """Store the keys with numbers from `first` up to `last`, and check that all keys up to `last` exist."""
    for begin in range(first, last, PUTS_PER_TXN):
        request = pb.TxnRequest()
        for number in range(begin, min(begin + PUTS_PER_TXN, last)):
            request.success.add().request_put.CopyFrom(pb.PutRequest(key=key_of(number), value=b"v" * value_bytes))
        connection.call(TXN, request.SerializeToString())
    found = connection.range(pb.RangeRequest(key=PREFIX, range_end=PREFIX[:-1] + b"0", count_only=True)).count
    if found != last:
        raise RuntimeError(f"stored {last} keys, but found {found}")


def _generate(endpoint: str, plan: Mix) -> Outcome:
    """Run a load generator, and check that the revision has increased by the number of puts."""
    connection = Connection(endpoint)
    try:
        revision = connection.revision()
        outcome = Outcome(**generate("benchmarks.generators.reads_and_puts", plan))
        made = connection.revision() - revision
    finally:
        connection.close()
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
        outcome = _generate(endpoint, self._plan(endpoint, requests))
        return Sample(
            rate=requests / outcome.seconds,
            operations=requests,
            latency_ms=(outcome.p50_ms, outcome.p99_ms),
            saturated=outcome.busy > BUSY_MAX,
        )


def _list(connection: Connection) -> None:
    connection.call(RANGE, pb.RangeRequest(key=MANY, range_end=MANY_END).SerializeToString(), WORK_SECONDS_MAX)


def _compact(connection: Connection) -> None:
    request = pb.CompactionRequest(revision=connection.revision(), physical=True)
    try:
        connection.call(COMPACT, request.SerializeToString(), WORK_SECONDS_MAX)
    except grpc.RpcError as error:
        # There was no put since the last compaction.
        if "has been compacted" not in str(error):
            raise


def _snapshot(connection: Connection) -> None:
    for _ in connection.stream(SNAPSHOT, b"", WORK_SECONDS_MAX):
        pass


def _defragment(connection: Connection) -> None:
    connection.call(DEFRAGMENT, b"", WORK_SECONDS_MAX)


@dataclass(frozen=True, slots=True)
class BackgroundWork:
    """Work that an engine does in the background of a measurement."""

    title: str
    start: Callable[[Connection], object]
    prepare: Callable[[Connection, int], object] = lambda *_: None
    """Called before each run with the number of keys."""


BACKGROUND_WORK = (
    BackgroundWork("without other work", lambda _: time.sleep(0.1)),
    BackgroundWork("during reads of all keys of 1 KiB", _list),
    BackgroundWork("during compactions of one revision per key", _compact, store_many),
    BackgroundWork("during snapshots", _snapshot),
    BackgroundWork("during defragmentations", _defragment),
)


class Repeated:
    """Repeats work in a thread until the end of the context."""

    def __init__(self, endpoint: str, work: BackgroundWork) -> None:
        self._endpoint = endpoint
        self._work = work
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._repeat)
        self.times = 0
        self.failure: Exception | None = None

    def _repeat(self) -> None:
        connection = Connection(self._endpoint)
        try:
            while not self._ended.is_set():
                self._work.start(connection)
                self.times += 1
        except Exception as error:
            self.failure = error
        finally:
            connection.close()

    def __enter__(self) -> "Repeated":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()


@dataclass(frozen=True, slots=True)
class BackgroundJob:
    """Puts at a constant rate while the engine repeats other work. The result is the p99 of the puts in ms."""

    keys: int
    work: BackgroundWork

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of puts for a run."""
        puts = requests or max(1, int(STEADY_RATE * seconds))
        _generate(endpoint, replace(self._plan(endpoint, puts), requests=max(1, puts // 3)))
        return puts

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result.

        Raises:
            CheckFailed: a response was wrong, or the other work failed or was never completed.
        """
        connection = Connection(endpoint)
        self.work.prepare(connection, self.keys)
        connection.close()
        with Repeated(endpoint, self.work) as repeated:
            outcome = _generate(endpoint, self._plan(endpoint, requests))
        if repeated.failure is not None or not repeated.times:
            raise CheckFailed(f"the background work was done {repeated.times} times: {repeated.failure}")
        return Sample(rate=outcome.p99_ms, operations=requests, saturated=outcome.busy > BUSY_MAX)

    def _plan(self, endpoint: str, puts: int) -> Mix:
        return Mix(
            endpoint=endpoint,
            connections=STEADY_CONNECTIONS,
            streams=1,
            keys=self.keys,
            value_bytes=len(SMALL),
            reads=0.0,
            requests=puts,
            rate=STEADY_RATE,
        )
