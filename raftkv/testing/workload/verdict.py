"""Checks after the faults: members agree, watchers have received everything, and the log explains every response."""

import contextlib
import itertools
import json
import shutil
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from raftkv.client import Client, ClientError, Member, rpcs
from raftkv.pb import kv_pb2, log_pb2, rpc_pb2
from raftkv.store.wal import LoggedEntry
from raftkv.store.wal import format as fmt
from raftkv.store.wal.log import Wal, WalContents
from raftkv.store.wal.reader import Reader
from raftkv.system.disk import OsDisk
from raftkv.testing.checkers import guarantees, responses
from raftkv.testing.checkers.history import ClientOperation, one_line
from raftkv.testing.checkers.linearizability import linearizable
from raftkv.testing.checkers.model import Model
from raftkv.testing.checkers.violation import Violation
from raftkv.testing.cluster import Cluster
from raftkv.testing.waiting import until
from raftkv.testing.workload.holders import check_fenced, check_left, known_committed_at
from raftkv.testing.workload.recorder import WRITES, Recorder

_NORMAL = 0
_EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")
"""A log entry: term, index, kind and data."""


class CheckedMember(Protocol):
    """A member to check. Its data is read after it has stopped."""

    name: str
    endpoint: str

    @property
    def data(self) -> Path: ...

    def log(self) -> str: ...


class CheckedCluster(Protocol):
    """The cluster to check."""

    history: list[tuple[int, str]]

    @property
    def members(self) -> Sequence[CheckedMember]: ...


@dataclass
class WorkloadSummary:
    """The result of a scenario. `verdict` is `ok`, or describes the violation."""

    scenario: str
    network: str
    operations: int = 0
    acknowledged: int = 0
    refused: int = 0
    unknown: int = 0
    unavailable_seconds: float = 0.0
    elections: int = 0
    renewals: int = 0
    locks: int = 0
    undecided: int = 0
    verdict: str = "not finished"

    def __str__(self) -> str:
        undecided = f", {self.undecided} keys undecided" if self.undecided else ""
        return (
            f"{self.scenario} ({self.network}): {self.operations} operations, {self.acknowledged} acknowledged, "
            f"{self.refused} refused, {self.unknown} unknown, {self.renewals} renewals, {self.locks} locks, "
            f"no write for at most {self.unavailable_seconds:.2f} s, "
            f"{self.elections} elections{undecided}: {self.verdict}"
        )


def verify(cluster: Cluster, recorder: Recorder) -> WorkloadSummary:
    """End all faults, stop the workload and the members, and check everything that the clients recorded.

    The checks replay the log from its beginning, so the members must not have deleted a segment of it (64 MiB).

    Raises:
        Violation: a guarantee was broken.
        TimeoutError, MemberExited: the cluster did not recover.
    """
    cluster.heal()
    recorder.stop()
    settled = settle(cluster, recorder)
    cluster.stop()
    summary = WorkloadSummary(f"{len(cluster.members)} members", cluster.network, verdict="ok")
    check(cluster, recorder, settled, summary)
    count(summary, recorder)
    return summary


def count(summary: WorkloadSummary, recorder: Recorder) -> None:
    """Fill in the numbers of operations."""
    operations = recorder.history.operations
    summary.operations = len(operations)
    summary.acknowledged = recorder.history.acknowledged()
    summary.refused = len(recorder.definite)
    summary.unknown = summary.operations - summary.acknowledged - summary.refused
    summary.renewals = len(recorder.history.renewals)
    summary.locks = sum(op.ok and op.kind == "lock" for op in operations)
    ends = [max((op.returned for op in operations), default=recorder.began)]
    times = [recorder.began, *sorted(op.returned for op in operations if op.ok and op.kind in WRITES), *ends]
    summary.unavailable_seconds = max(after - before for before, after in itertools.pairwise(times)) / 1e9


@dataclass
class Settled:
    """The state on which all members agree: the last log index, the revision, and the keys of each member.

    Requests that clients have given up may still take effect later, so the checks do not assume that they have ended.
    """

    index: int
    revision: int
    keys: dict[str, list[kv_pb2.KeyValue]]


def settle(cluster: CheckedCluster, recorder: Recorder) -> Settled:
    """Wait until the cluster is quiet after the faults, and return its state.

    It is quiet when a write has succeeded, all leases have ended, all members have applied the same log, and the
    watchers have caught up.

    Raises:
        Violation: the members differ in their hashes or member lists.
        TimeoutError: the cluster does not become quiet.
    """
    endpoints = ",".join(member.endpoint for member in cluster.members)
    with Client(endpoints, timeout=2.0) as client:
        until(lambda: client.put("settled", ""), "a write is accepted after the faults")
        revision, index = until(
            lambda: found.pop() if len(found := _positions(cluster)) == 1 else None,
            "all leases have ended, and all members have applied the same log (I17)",
        )
        until(lambda: recorder.caught_up(revision), f"all watchers have received revision {revision}")
        _compare_hashes(cluster, client, revision)
        _compare_members(cluster)
    return Settled(index, revision, {member.name: _keys(member, revision) for member in cluster.members})


def _keys(member: CheckedMember, revision: int) -> list[kv_pb2.KeyValue]:
    with Client(member.endpoint, timeout=10.0) as client:
        request = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=revision, serializable=True)
        return list(client.call(rpcs.SERIALIZABLE_RANGE, request).kvs)


def _positions(cluster: CheckedCluster) -> set[tuple[int, int]]:
    found = set()
    for member in cluster.members:
        try:
            with Client(member.endpoint, timeout=2.0) as client:
                leases = client.lease_ids()
                status = client.admin.status()
        except ClientError:
            return set()
        if leases or status.raft_index != status.raft_applied_index:
            return set()
        found.add((status.revision, status.raft_index))
    return found


def _compare_hashes(cluster: CheckedCluster, client: Client, revision: int) -> None:
    found: dict[str, tuple[int, int]] = {}
    for member in cluster.members:

        def asked(endpoint: str = member.endpoint, name: str = member.name) -> bool:
            with contextlib.suppress(ClientError):
                answer = client.admin.hash_keys(endpoint, revision=revision)
                found[name] = answer.hash, answer.compact_revision
                return True
            return False

        until(asked, f"{member.name} responds to HashKV")
    if len(set(found.values())) != 1:
        raise Violation(f"I19: members have different histories at revision {revision}: {found}")


def _compare_members(cluster: CheckedCluster) -> None:
    """Check that all members have the same member list, and that it contains exactly the current members."""
    lists: dict[str, list[Member]] = {}

    def lists_are_equal() -> bool:
        for member in cluster.members:
            with Client(member.endpoint, timeout=10.0) as client:
                lists[member.name] = sorted(client.admin.members(), key=lambda one: one.name)
            known = [one.name for one in lists[member.name]]
            if known != sorted(one.name for one in cluster.members):
                raise Violation(f"I22: {member.name} knows the members {known}")
        return all(one == other for one, other in itertools.pairwise(lists.values()))

    # Retry if the lists differ: an update or promotion that its client gave up may take effect between two calls.
    try:
        until(lists_are_equal, "every member responds with its member list")
    except TimeoutError as error:
        if isinstance(error.__cause__, ClientError):
            raise
        raise Violation(f"I22: the member lists differ: {lists}") from None


def check(
    cluster: CheckedCluster,
    recorder: Recorder,
    settled: Settled,
    summary: WorkloadSummary,
    compacted: Mapping[int, LoggedEntry] | None = None,
) -> None:
    """Check the recorded responses and the members' final keys against the committed log.

    Args:
        cluster: the cluster, whose members must have stopped.
        recorder: the stopped workload.
        settled: the result of `settle`.
        summary: receives the numbers of elections and of keys whose linearizability stayed undecided.
        compacted: committed entries by index that were read earlier, if the members' logs no longer have them.

    Raises:
        Violation: the workload recorded a problem, or a response or a member's state contradicts the log.
    """
    if recorder.problems:
        raise Violation(recorder.problems[0])
    entries = common_log(cluster, settled.index, compacted)
    # Every leader begins its term with an entry.
    summary.elections = len({term for term, *_ in entries if term}) - 1
    model = Model()
    for term, place, kind, data in entries:
        model.apply(place, term, data if kind == _NORMAL else b"")
        if kind != _NORMAL and (removed := log_pb2.ConfChange.FromString(data).remove):
            model.remove_member(removed)
        if place == settled.index and model.leases:
            raise Violation(f"I17: leases {[hex(lease) for lease in model.leases]} are in the log, but on no member")
    # The commit time of entries is unknown, so a response that shows uncommitted data (I8) may go unnoticed. All other
    # checks are exact.
    responses.check(recorder.history, model, [0] * len(entries))
    for number in recorder.definite:
        outcome = model.outcomes.get(number)
        if outcome is not None and outcome.wrote:
            raise Violation(f"I26: operation {number} was refused, but took effect at {outcome.revision}")
    for name, keys in settled.keys.items():
        if keys != model.range_at(_EVERYTHING, settled.revision).kvs:
            raise Violation(f"I5: {name} holds {len(keys)} keys, which differ from the log")
    known = known_committed_at(recorder.history, recorder.seen_at, model)
    guarantees.check_leases(recorder.history, model, known, fastest=1.0)
    check_left(recorder.history, model, known)
    check_fenced(recorder.history, model)
    # All watchers have reached the settled revision, but some may have received later events.
    guarantees.check_watches(recorder.history, model, caught_up=False)
    for key, accesses in sorted(recorder.accesses.items()):
        order = linearizable(accesses)
        if order is None:
            summary.undecided += 1
        elif not order:
            raise Violation(f"I11: the accesses to {key!r} are not linearizable")


def common_log(
    cluster: CheckedCluster, index: int, compacted: Mapping[int, LoggedEntry] | None = None
) -> list[LoggedEntry]:
    """Return all committed entries. Up to `index`, members must have the same ones (I3). Later ones need a majority.

    A member may have replaced its first entries with a snapshot. Each such entry must still be in the log files of
    some member, or in `compacted`, which holds committed entries that were read earlier, by index.

    Raises:
        Violation: an entry up to `index` differs between members, or is missing everywhere.
    """
    logs: list[dict[int, LoggedEntry]] = []
    for member in cluster.members:
        directory = log_directory(member.data)
        wal, contents = Wal.open(OsDisk(), str(directory))
        wal.close()
        logs.append(
            _compacted_entries(directory, contents.snapshot.index) | {one.index: one for one in contents.entries}
        )
    common: list[LoggedEntry] = []
    while True:
        found = [log.get(len(common) + 1) for log in logs]
        there = {*found, (compacted or {}).get(len(common) + 1)} - {None}
        if len(common) < index and len(there) != 1:
            raise Violation(f"I3: members have different entries at index {len(common) + 1}: {found}")
        entry = max(there, key=found.count, default=None)
        if entry is None or (len(common) >= index and found.count(entry) * 2 <= len(logs)):
            return common
        common.append(entry)


def _compacted_entries(directory: Path, last: int) -> dict[int, LoggedEntry]:
    """Return the committed entries up to an index that are still in the segments of a log, by index.

    A member that falls behind loses the start of its log to a snapshot, whatever its own --snapshot-count is.
    """
    found: dict[int, LoggedEntry] = {}
    log = WalContents(b"")
    for path in sorted(directory.glob("*.wal")) if last else ():
        with contextlib.closing(OsDisk().open(str(path), writable=False)) as file:
            reader = Reader(file)
            header, offset = fmt.decode_header(str(path), reader)
            for record in fmt.read_records(reader, offset, header.chain):
                if record.type is fmt.RecordType.MARKER:
                    # A commit index precedes the entries of its group, so it counts only at the group's end.
                    commit = log.hard_state.commit
                    found.update((one.index, one) for one in log.entries if one.index <= min(commit, last))
                    log.entries = [one for one in log.entries if one.index > commit]
                elif record.type is not fmt.RecordType.SNAPSHOT:
                    log.add(record)
    return found


def log_directory(data: Path) -> Path:
    """Return the directory of a member's log."""
    return next(data.rglob("wal/*.wal")).parent


def keep(cluster: CheckedCluster, recorder: Recorder, summary: WorkloadSummary, parent: Path) -> Path:
    """Save the evidence of a violation: the history, the faults and the members' logs. Return their directory.

    Args:
        cluster: the source of the faults, the members' output and their write-ahead logs.
        recorder: the source of the history.
        summary: the result, whose scenario names the new directory.
        parent: where that directory is created.
    """
    name = summary.scenario.replace(",", "").replace(" ", "-")
    directory = parent / f"{name}-{time.strftime('%Y%m%dT%H%M%S')}"
    directory.mkdir(parents=True)
    (directory / "summary.txt").write_text(f"{summary}\n")
    with (directory / "history.jsonl").open("w") as out:
        for time_ns, fault in cluster.history:
            out.write(json.dumps({"time": time_ns, "fault": fault}) + "\n")
        for operation in recorder.history.operations:
            out.write(json.dumps(_shown(operation, recorder)) + "\n")
        for watched in recorder.history.watches:
            for segment in watched.segments:
                line = {
                    "watcher": watched.client,
                    "from": segment.start,
                    "reached": segment.reached,
                    "responses": segment.responses,
                }
                out.write(json.dumps(line, default=one_line) + "\n")
    for member in cluster.members:
        (directory / f"{member.name}.log").write_text(member.log())
        with contextlib.suppress(OSError, StopIteration):
            shutil.copytree(log_directory(member.data), directory / member.name)
    return directory


def _shown(operation: ClientOperation, recorder: Recorder) -> dict[str, object]:
    return {
        "number": operation.number,
        "client": operation.client,
        "member": operation.member,
        "kind": operation.kind,
        "request": str(operation.request),
        "invoked": operation.invoked,
        "returned": operation.returned,
        "answer": one_line(operation.response) if operation.ok else None,
        "error": operation.error.message if operation.error is not None else None,
        "refused": operation.number in recorder.definite,
    }
