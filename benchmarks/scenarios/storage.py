"""The storage workload: many large values under sustained updates, as in Kubernetes."""

from dataclasses import dataclass, replace

from benchmarks.servers.engines import Engine
from tests.support.load.errors import CheckFailed
from tests.support.load.go_client import Figures, GoClient, compaction_period

STEPS = ("fill", "get", "list", "update", "history", "disk", "restart", "hash", "backup", "delete")
"""The steps, in the order in which they run. README.md describes them."""
CLUSTER_MEMBERS = 3
CLUSTER_STEPS = ("fill", "get", "list", "update")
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
    label: str
    """Name of the row in the summary plot."""
    members: int = 1


_REQUEST_ROWS = (
    Row("time to fill the store", "fill", "seconds", "s", "Put: 50 per transaction"),
    Row("sustained updates", "update", "per_second", "/s", "Txn: compare and put"),
    Row("p99.9 of sustained updates", "update", "p999_ms", "ms", "Txn: p99.9 latency"),
    Row("random gets", "get", "per_second", "/s", "Range: one random key"),
    Row("time to list at the newest revision", "list", "seconds", "s", "Range: all keys"),
)
ROWS = (
    *_REQUEST_ROWS,
    Row("time to list at an older revision", "history", "seconds", "s", "Range: all keys, older revision"),
    Row("anonymous memory after sustained updates", "update", "anonymous_mib", "MiB", "Memory without page cache"),
    Row("size on disk", "disk", "disk_mib", "MiB", "Disk space"),
    Row("time to restart", "restart", "seconds", "s", "Restart"),
    Row("time of a backup", "backup", "seconds", "s", "Snapshot"),
    Row("time of HashKV", "hash", "seconds", "s", "HashKV"),
    Row("pause of other writes while all keys are deleted", "delete", "pause_seconds", "s", "Pause in a large delete"),
    *(replace(row, members=CLUSTER_MEMBERS) for row in _REQUEST_ROWS),
)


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
