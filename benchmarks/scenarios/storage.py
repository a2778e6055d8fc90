"""The storage workload: many large values under sustained updates, as in Kubernetes, with raftkv's targets."""

from dataclasses import dataclass

from benchmarks.generators.load import CheckFailed
from benchmarks.servers.engines import Engine
from tests.support.load.go_client import Figures, GoClient

STEPS = ("fill", "get", "list", "update", "history", "disk", "restart", "hash", "backup", "delete")
"""The steps, in the order in which they run. README.md describes them."""
CLUSTER_MEMBERS = 3
CLUSTER_STEPS = ("fill", "update")
FLAGS = (f"--quota-backend-bytes={32 * 2**30}",)
"""The only setting that differs from the defaults."""
MEBIBYTE = 2**20


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """The size of the workload."""

    keys: int = 500_000
    """Number of keys on a single member. A cluster has a tenth of them."""
    seconds: float = 40.0
    """Duration of the updates. The gets take a quarter of it."""
    steps: tuple[str, ...] = STEPS
    """The steps to measure. `fill` always runs."""
    runs: int = 1

    def keys_on(self, members: int) -> int:
        """Return the number of keys in a cluster of this size."""
        return self.keys if members == 1 else max(1, self.keys // 10)

    def steps_on(self, members: int) -> list[str]:
        """Return the steps for a cluster of this size."""
        return [step for step in (STEPS if members == 1 else CLUSTER_STEPS) if step in ("fill", *self.steps)]


@dataclass(frozen=True, slots=True)
class Row:
    """A row of the table: one figure of a step."""

    title: str
    step: str
    figure: str
    unit: str
    target: float | None
    """Limit of the ratio of raftkv to etcd: a minimum for rates, otherwise a maximum."""
    members: int = 1


ROWS = (
    Row("anonymous memory after sustained updates", "update", "anonymous_mib", "MiB", 0.5),
    Row("sustained updates", "update", "per_second", "/s", 2),
    Row("time to restart", "restart", "seconds", "s", 0.33),
    Row("p99.9 of sustained updates", "update", "p999_ms", "ms", 0.5),
    Row("sustained updates", "update", "per_second", "/s", 1.5, CLUSTER_MEMBERS),
    Row("time to list at an older revision", "history", "seconds", "s", 0.5),
    Row("time to list at the newest revision", "list", "seconds", "s", 0.5),
    Row("random gets", "get", "per_second", "/s", 2),
    Row("size on disk", "disk", "disk_mib", "MiB", 1),
    Row("time of a backup", "backup", "seconds", "s", 1),
    Row("time of HashKV", "hash", "seconds", "s", 3),
    Row("pause of other writes while all keys are deleted", "delete", "pause_seconds", "s", 0.5),
    Row("time to fill the store", "fill", "seconds", "s", None),
)


def compaction_period(seconds: float) -> float:
    """Return the seconds between compactions for updates of this duration: a quarter of it, from 1 to 10.

    A shorter period would cancel a watcher that is only briefly delayed.
    """
    return min(max(seconds / 4, 1.0), 10.0)


def run_step(engine: Engine, client: GoClient, step: str, seconds: float) -> Figures:
    """Run a step on the leader. `seconds` is the duration of the updates.

    Raises:
        CheckFailed: a response or an event was missing or wrong, or there was an election.
        EngineError: a member has exited, or did not restart in time.
    """
    leader = engine.leader()
    if step == "disk":
        return {"disk_mib": leader.disk_bytes() / MEBIBYTE}
    if step == "restart":
        return {"seconds": leader.restart()}
    term, used = engine.term(), engine.cpu_seconds()
    figures = client.run(leader.endpoint, step, seconds / 4 if step == "get" else seconds, compaction_period(seconds))
    figures["server_cpu_seconds"] = engine.cpu_seconds() - used
    figures["anonymous_mib"] = leader.anonymous_bytes() / MEBIBYTE
    if elections := engine.term() - term:
        raise CheckFailed(f"{step}: {elections} elections")
    return figures
