"""Real processes with network partitions. The checkers of the simulation verify what clients observed.

`make partition` runs all scenarios. Each passes only after its fault has had an effect. Afterwards, the cluster must
accept writes, and all members must have the same log, members and keys. Every response, watch event, lease and lock
must agree with a replay of that log.

Guarantees: linearizable, lease-expiry, exclusive-locks.
"""

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2, v3lock_pb2
from raftkv.testing import until
from raftkv.testing.checkers.history import ClientOperation, History
from raftkv.testing.checkers.linearizability import FOREVER, Access
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.workload import verdict
from raftkv.testing.workload.holders import GUARDED, is_gone
from raftkv.testing.workload.recorder import Recorder
from raftkv.testing.workload.verdict import Settled, WorkloadSummary
from tests.integration.partition.cluster import faulty_cluster
from tests.integration.partition.runs import check_scenario, run
from tests.integration.partition.scenarios import SCENARIOS

ALWAYS_RUN = {("paused leader", 3), ("power cut", 3), ("messages in any order", 3)}
"""Scenarios that CI runs. `make partition` runs all of them."""
CASES = [
    pytest.param(
        *(name, size),
        id=f"{name.replace(' ', '-')}-{size}",
        marks=[] if (name, size) in ALWAYS_RUN else [pytest.mark.soak],
    )
    for name in SCENARIOS
    for size in (3, 5)
]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("name", "size"), CASES)
def test_scenario(name: str, size: int, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    check_scenario(name, size, directory, capsys, proxies=False)


def lost_write(recorder: Recorder, settled: Settled) -> None:
    """An acknowledged write is missing from the log."""
    writes = [op for op in recorder.history.operations if op.ok and op.kind == "put"]
    writes[-1].number = 1 << 30


def register_reads(recorder: Recorder) -> list[ClientOperation]:
    """Return the successful reads of the register that was read first. They are all linearizable."""
    reads = [op for op in recorder.history.operations if op.ok and op.kind == "range"]
    reads = [op for op in reads if op.request.key.startswith(b"r/")]
    return [op for op in reads if op.request.key == reads[0].request.key]


def stale_read(recorder: Recorder, settled: Settled) -> None:
    """The last read has the response of the first one."""
    reads = register_reads(recorder)
    reads[-1].response = reads[0].response


def effect_of_a_refusal(recorder: Recorder, settled: Settled) -> None:
    """An operation took effect although it was refused."""
    recorder.definite.update(op.number for op in recorder.history.operations if op.ok and op.kind == "put")


def unordered_register(recorder: Recorder, settled: Settled) -> None:
    """A read returns a value that was never written."""
    accesses = (access for register in recorder.accesses.values() for access in register)
    next(access for access in accesses if access.kind == "get" and access.returned < FOREVER).seen = b"nobody's"


def missed_event(recorder: Recorder, settled: Settled) -> None:
    """A watcher misses one revision."""
    del max((segment.responses for segment in recorder.history.watches[0].segments), key=len)[-2]


def missing_key(recorder: Recorder, settled: Settled) -> None:
    """One member lacks a key."""
    next(iter(settled.keys.values())).pop()


def early_end(recorder: Recorder, settled: Settled) -> None:
    """A lease expires although it was renewed for an hour."""
    history = recorder.history
    revoked = {op.request.ID for op in history.operations if op.kind == "revoke"}
    gone = next(op for op in history.operations if is_gone(op) and op.request.ID not in revoked)
    grant = next(op for op in history.operations if op.ok and op.kind == "grant" and op.response.ID == gone.request.ID)
    history.renewals.append((gone.request.ID, grant.invoked, 3600))


def renewed_after_its_end(recorder: Recorder, settled: Settled) -> None:
    """A lease is renewed one second after its end."""
    history = recorder.history
    gone = next(op for op in history.operations if is_gone(op))
    history.renewals.append((gone.request.ID, gone.returned + 10**9, 3))


def ended_under_one_leader(recorder: Recorder) -> list[ClientOperation]:
    """Return the reports of missing leases that were granted in the term of the report."""
    operations = recorder.history.operations
    granted = {(op.response.ID, op.response.header.raft_term) for op in operations if op.ok and op.kind == "grant"}
    return [op for op in operations if is_gone(op) and (op.request.ID, op.response.header.raft_term) in granted]


def time_left_after_its_end(recorder: Recorder, settled: Settled) -> None:
    """A lease has time left one second after its end."""
    operations = recorder.history.operations
    gone = ended_under_one_leader(recorder)[-1]
    left = rpc_pb2.LeaseTimeToLiveResponse(ID=gone.request.ID, TTL=1)
    again = replace(gone, number=len(operations) + 1, invoked=gone.returned + 10**9, returned=gone.returned + 2 * 10**9)
    again.response = left
    operations.append(again)


def acquisitions(recorder: Recorder) -> list[ClientOperation]:
    """Return the successful requests for the lock."""
    return [op for op in recorder.history.operations if op.ok and op.kind == "lock"]


def shared_lock(recorder: Recorder, settled: Settled) -> None:
    """Two clients hold the lock at the same revision."""
    locks = acquisitions(recorder)
    locks[-1].response = v3lock_pb2.LockResponse(header=locks[-1].response.header, key=locks[0].response.key)


def fenced_writes(recorder: Recorder) -> list[ClientOperation]:
    """Return the successful writes under the lock."""
    txns = [op for op in recorder.history.operations if op.kind == "txn" and op.ok and op.response.succeeded]
    return [op for op in txns if op.request.success[0].request_put.key == GUARDED]


def outdated_token(recorder: Recorder, settled: Settled) -> None:
    """A write under the lock has an older fencing token than the previous one."""
    fenced = fenced_writes(recorder)
    request = type(fenced[-1].request).FromString(fenced[-1].request.SerializeToString())
    request.compare[0].create_revision = 1
    fenced[-1].request = request


DAMAGES = [
    (lost_write, "I7"),
    (stale_read, "I11"),
    (effect_of_a_refusal, "I26"),
    (unordered_register, "I11"),
    (missed_event, "I14"),
    (missing_key, "I5"),
    (early_end, "I16: .* expired at"),
    (renewed_after_its_end, "I16: .* renewed at .* after its end"),
    (time_left_after_its_end, "I16: .* left after it had ended"),
    (shared_lock, "I18 lock"),
    (outdated_token, "I18: token"),
]


def can_be_damaged(recorder: Recorder) -> bool:
    """Return whether the history contains what the damages change. On a slow machine, this takes longer."""
    revisions = {op.response.header.revision for op in register_reads(recorder)}
    kinds = revisions, acquisitions(recorder), fenced_writes(recorder)
    return recorder.loses() and bool(ended_under_one_leader(recorder)) and min(map(len, kinds)) >= 2


type Seen = tuple[History, dict[bytes, list[Access]], set[int], Settled]


def copied(history: History, accesses: dict[bytes, list[Access]], definite: set[int], settled: Settled) -> Seen:
    """Return copies that can be changed."""
    watches = [
        replace(watched, segments=[replace(segment, responses=segment.responses[:]) for segment in watched.segments])
        for watched in history.watches
    ]
    return (
        History([replace(operation) for operation in history.operations], watches, history.renewals[:]),
        {key: [replace(access) for access in found] for key, found in accesses.items()},
        set(definite),
        replace(settled, keys={name: keys[:] for name, keys in settled.keys.items()}),
    )


@pytest.mark.timeout(900)
def test_a_damaged_history_is_found(directory: Path) -> None:
    """The recorded history of real members is changed in one place at a time, and each change must be detected."""
    with faulty_cluster(directory, 3) as running:
        recorder = Recorder([member.endpoint for member in running.members], "damages")
        wait = partial(until, lambda: can_be_damaged(recorder), "the history has operations of all kinds")
        try:
            settled = run("leader isolated", "", running, recorder, wait)
        finally:
            recorder.close()
        kept = recorder.history, recorder.accesses, recorder.definite, settled
        verdict.check(running, recorder, settled, WorkloadSummary("damages", running.network))
        for damage, promise in DAMAGES:
            recorder.history, recorder.accesses, recorder.definite, damaged = copied(*kept)
            damage(recorder, damaged)
            with pytest.raises(Violation, match=promise):
                verdict.check(running, recorder, damaged, WorkloadSummary("damages", running.network))


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_duplicated_proposals_are_found(directory: Path) -> None:
    """If forwarded proposals were duplicated, writes would take effect twice. The checks must detect this."""
    with faulty_cluster(directory, 3, proxies=True) as running:
        running.duplicate_messages(0.3, proposals=True)
        recorder = Recorder([member.endpoint for member in running.members], "proposals")
        recorder.start()
        try:
            until(lambda: running.message_counts["duplicated", "propose"] > 20, "proposals are duplicated")
            recorder.stop()
            settled = verdict.settle(running, recorder)
            running.stop()
        finally:
            recorder.close()
        with pytest.raises(Violation, match="I21"):
            verdict.check(running, recorder, settled, WorkloadSummary("proposals", running.network))
