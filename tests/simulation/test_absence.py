"""An absent member gets what it lacks from the log on disk, or else a snapshot."""

import contextlib
import errno
import random
from collections.abc import Iterator
from compression import zstd
from unittest.mock import Mock, patch

import pytest

from raftkv.pb import rpc_pb2
from raftkv.protocol import compression
from raftkv.raft import AppendEntries, Message
from raftkv.replica.driver import log_retention
from raftkv.replica.runtime.background import Done, Work
from raftkv.replica.state.alarms import NOSPACE
from raftkv.simulation.checks.failover import GAP_SECONDS
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import Options
from raftkv.simulation.world.machine import Machine
from raftkv.simulation.world.threads import SimulatedThread
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import PUT, begin, call, put, wait_serving
from tests.simulation.mutants import MUTANTS

VALUE_BYTES = 4000
SEGMENT_BYTES = 16 << 10
STEP_SECONDS = 0.0001
HELD, MISSED = 60, 20
"""Numbers of values."""


class Absence:
    """Three members with a store, of which one will be absent."""

    def __init__(self, random_bytes: int = VALUE_BYTES) -> None:
        """Each value has `random_bytes` that cannot be compressed, and then zeros."""
        self._random_bytes, self._rng = random_bytes, random.Random(1)
        options = Options(
            seed=1,
            snapshot_count=2,
            catch_up_entries=1,
            fetches_entries=True,
            segment_bytes=SEGMENT_BYTES,
            reserve_bytes=SEGMENT_BYTES,
            message_bytes=3 * VALUE_BYTES,
            inflight_messages=2,
        )
        self.sent_bytes = 0
        self.cluster = cluster = SimulatedCluster(options, self._count)
        for number in range(3):
            cluster.start(number)
        wait_serving(cluster)
        self.write(HELD)
        self.leader = cluster.leader().machine
        self.absent, self.other = (machine for machine in cluster.machines if machine is not self.leader)

    def _count(self, message: Message) -> None:
        if isinstance(message, AppendEntries):
            self.sent_bytes += sum(len(entry.data) for entry in message.entries)

    def write(self, count: int) -> None:
        """Put values, and wait until the logs are compacted."""
        for number in range(count):
            value = self._rng.randbytes(self._random_bytes).ljust(VALUE_BYTES, b"\0")
            put(self.cluster, self.cluster.leader().number, b"%d" % number, value)
        self.cluster.run_for(3.0)

    def leave(self) -> None:
        self.cluster.kill(self.absent.number, power=False)
        self.write(MISSED)
        assert retired(self.leader)
        assert retired(self.other)

    def come_back(self) -> int:
        """Let the absent member catch up, and return the number of snapshots that it has needed."""
        self.sent_bytes = 0
        self.cluster.start(self.absent.number)
        commit = self.cluster.leader().replica.node.log.commit
        assert self.cluster.run_until(lambda: self.absent.process.replica.state.index >= commit, 10.0)
        return self.absent.snapshots

    def alarmed(self) -> bool:
        return bool(self.leader.process.replica.state.alarms.get(NOSPACE))


def retired(machine: Machine) -> list[str]:
    directory = machine.data_dir.wal
    return [f"{directory}/{name}" for name in machine.disk.list(directory) if name.endswith(".retired")]


@pytest.fixture
def absence() -> Iterator[Absence]:
    staged = Absence()
    with contextlib.closing(staged.cluster):
        yield staged


@pytest.mark.slow
def test_it_gets_only_what_it_lacks_and_then_nothing_is_kept(absence: Absence) -> None:
    assert not any(map(retired, absence.cluster.machines))
    absence.leave()
    assert absence.come_back() == 0
    assert absence.sent_bytes < 1.2 * MISSED * VALUE_BYTES
    absence.cluster.run_for(3.0)
    assert not any(map(retired, absence.cluster.machines))


@pytest.mark.slow
@pytest.mark.parametrize(("ratio", "snapshots"), [(0.15, 1), (0.35, 0)])
def test_it_gets_what_is_smaller_after_compression(ratio: float, snapshots: int) -> None:
    """It lacks a quarter of the values, and no snapshot was sent before."""
    absence = Absence(int(ratio * VALUE_BYTES))
    with contextlib.closing(absence.cluster):
        absence.leave()
        assert absence.come_back() == snapshots


@pytest.mark.slow
def test_it_gets_the_log_if_the_smaller_snapshot_does_not_fit_on_its_disk() -> None:
    absence = Absence(VALUE_BYTES // 10)
    with contextlib.closing(absence.cluster):
        absence.leave()
        absence.absent.disk.leave_free((HELD + MISSED) * VALUE_BYTES)
        assert absence.come_back() == 0


@pytest.mark.slow
@pytest.mark.plain_python("replaces a constant")
def test_the_writes_during_a_snapshot_do_not_cause_another(monkeypatch: pytest.MonkeyPatch) -> None:
    """They are larger than the compressed store, and the leader compacts them before the transfer ends."""
    monkeypatch.setattr(log_retention, "HELD_BYTES", 3 * VALUE_BYTES)
    absence = Absence(VALUE_BYTES // 20)
    with contextlib.closing(absence.cluster) as cluster:
        absence.leave()
        cluster.start(absence.absent.number)
        outgoing = absence.leader.process.replica.components.outgoing
        assert cluster.run_until(
            lambda: outgoing.is_sending(absence.absent.process.replica.node.id), 10.0, STEP_SECONDS
        )
        absence.absent.stall(5.0)
        absence.write(MISSED)
        commit = absence.leader.process.replica.node.log.commit
        assert cluster.run_until(lambda: absence.absent.process.replica.state.index >= commit, 10.0)
        assert absence.absent.snapshots == 1


@pytest.mark.plain_python("replaces a method")
def test_zstd_never_runs_in_the_event_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader compresses for its estimate and for the snapshot, and the follower decompresses."""
    run, in_threads, in_loop = SimulatedThread.run, Mock(wraps=zstd), Mock(wraps=zstd)
    monkeypatch.setattr(compression, "zstd", in_loop)

    def run_and_record(thread: SimulatedThread, work: Work, done: Done) -> None:
        run(thread, patch.object(compression, "zstd", in_threads)(work), done)

    monkeypatch.setattr(SimulatedThread, "run", run_and_record)
    absence = Absence(VALUE_BYTES // 10)
    with contextlib.closing(absence.cluster):
        absence.leave()
        assert absence.come_back() == 1
    assert not in_loop.method_calls
    assert in_threads.compress.called
    assert in_threads.ZstdDecompressor.called


@pytest.mark.slow
def test_an_unreadable_store_does_not_keep_it_from_the_log(absence: Absence) -> None:
    absence.leave()
    segments = absence.leader.process.replica.state.store.backend.durable.segments
    with contextlib.ExitStack() as stack:
        for segment in segments:
            stack.enter_context(patch.object(segment.file.file, "read", side_effect=OSError(errno.EIO, "unreadable")))
        assert absence.come_back() == 0


@pytest.mark.slow
def test_another_leader_serves_it_after_a_power_failure(absence: Absence) -> None:
    cluster = absence.cluster
    absence.leave()
    for machine in (absence.leader, absence.other):
        cluster.kill(machine.number, power=True)
    cluster.start(absence.other.number)
    cluster.run_for(1.0)
    log = absence.other.process.replica.node.log
    assert log.last_index - log.snapshot_index < 5, "a start loads no retired entries"
    cluster.start(absence.absent.number)
    assert cluster.run_until(lambda: cluster.leader() is not None, 10.0)
    assert absence.come_back() == 0


def write_in_vain(absence: Absence) -> None:
    """Let the leader append entries that nobody receives, and stop it. The others elect a successor."""
    cluster, leader = absence.cluster, absence.leader.number
    cluster.network.cuts.update((leader, other) for other in range(3))
    for _ in range(8):
        lost = begin(
            cluster, leader, PUT, rpc_pb2.PutRequest(key=b"lost", value=bytes(VALUE_BYTES)).SerializeToString(), 1.0
        )
        lost.add_done_callback(lambda task: task.exception())
        cluster.run_for(0.05)
    cluster.kill(leader, power=False)
    cluster.run_for(0.1)
    cluster.network.cuts.clear()
    # Return before the successor's first entry reaches anyone.
    assert cluster.run_until(lambda: cluster.leader() is not None, 10.0, step=0.0002)


@pytest.mark.slow
def test_a_former_leader_with_uncommitted_entries_needs_no_snapshot(absence: Absence) -> None:
    write_in_vain(absence)
    absence.absent = absence.leader
    absence.write(MISSED)
    assert absence.come_back() == 0


@pytest.mark.slow
@pytest.mark.parametrize("mutated", [False, pytest.param(True, marks=pytest.mark.plain_python("replaces a method"))])
def test_replaced_entries_are_not_sent(absence: Absence, mutated: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = absence.cluster
    write_in_vain(absence)
    successor = cluster.leader().machine
    (absence.absent,) = {absence.absent, absence.other} - {successor}
    cluster.kill(absence.absent.number, power=False)
    cluster.start(absence.leader.number)
    absence.write(MISSED)
    request = rpc_pb2.MoveLeaderRequest(targetID=absence.leader.process.replica.node.id)
    call(cluster, successor.number, "/etcdserverpb.Maintenance/MoveLeader", request.SerializeToString())
    if mutated:
        MUTANTS["sends-replaced-entries"](monkeypatch.setattr)
    with pytest.raises(Violation) if mutated else contextlib.nullcontext():
        assert absence.come_back() == 0


@pytest.mark.slow
def test_a_damaged_segment_costs_only_a_snapshot(absence: Absence) -> None:
    absence.leave()
    absence.leader.disk.flip(retired(absence.leader)[2], VALUE_BYTES, 0)
    assert absence.come_back() == 1
    assert absence.cluster.stops == 0


@pytest.mark.slow
def test_no_more_than_the_size_of_the_store_is_kept(absence: Absence) -> None:
    absence.leave()
    request = rpc_pb2.DeleteRangeRequest(key=b"k" * VALUE_BYTES).SerializeToString()
    for _ in range(2 * HELD):
        call(absence.cluster, absence.leader.number, "/etcdserverpb.KV/DeleteRange", request)
    absence.write(1)
    store_bytes = absence.leader.process.replica.state.store.backend.size_bytes
    assert (len(retired(absence.leader)) - 1) * SEGMENT_BYTES < store_bytes
    assert absence.come_back() == 1


@pytest.mark.slow
@pytest.mark.parametrize("free_bytes", [0, HELD * VALUE_BYTES])
def test_the_kept_log_gives_way_without_an_alarm(absence: Absence, free_bytes: int) -> None:
    absence.leave()
    absence.leader.disk.leave_free(free_bytes)
    assert not absence.cluster.run_until(absence.alarmed, 3.0, step=0.005)
    assert not retired(absence.leader)
    assert absence.come_back() == 1


@pytest.mark.slow
def test_entries_that_do_not_fit_are_not_sent(absence: Absence) -> None:
    absence.leave()
    absence.absent.disk.leave_free(MISSED * VALUE_BYTES)
    absence.cluster.start(absence.absent.number)
    assert not absence.cluster.run_until(absence.alarmed, 2.0, step=0.005)
    assert absence.absent.process.replica.components.space.problem("snapshot")
    absence.absent.disk.size_bytes = None
    assert absence.come_back() == 0


def test_a_full_member_raises_no_alarm_before_it_has_caught_up(absence: Absence) -> None:
    absence.leave()
    cluster, log = absence.cluster, absence.leader.process.replica.node.log
    last_index = log.last_index
    cluster.start(absence.absent.number)
    absence.sent_bytes = 0
    assert cluster.run_until(lambda: absence.sent_bytes > 0, 10.0, STEP_SECONDS)
    replica = absence.absent.process.replica
    replica.api.quota.bytes = 1
    assert replica.node.log.last_index < last_index - MISSED // 2
    assert cluster.run_until(lambda: replica.node.log.last_index >= log.snapshot_index, 10.0, STEP_SECONDS)
    assert (absence.alarmed(), absence.absent.snapshots) == (False, 0)
    assert cluster.run_until(absence.alarmed, 10.0)


def test_a_read_of_the_log_counts_as_memory(absence: Absence) -> None:
    absence.leave()
    cluster, memory = absence.cluster, absence.leader.process.replica.api.memory
    limit = memory.own_bytes + 3 * VALUE_BYTES
    cluster.start(absence.absent.number)
    assert cluster.run_until(lambda: memory.own_bytes > limit, 10.0, STEP_SECONDS)
    cluster.run_for(10.0)
    assert memory.own_bytes < limit


@pytest.mark.slow
def test_a_new_leader_waits_for_no_heartbeat_to_send_compacted_entries(absence: Absence) -> None:
    cluster, link = absence.cluster, (absence.leader.number, absence.absent.number)
    cluster.network.cuts.update([link])
    absence.write(MISSED)
    log = absence.absent.process.replica.node.log
    held = log.last_index
    cluster.kill(absence.leader.number, power=False)
    assert cluster.run_until(lambda: cluster.leader() is not None, 10.0, step=STEP_SECONDS)
    assert cluster.leader().replica.node.log.snapshot_index > held
    assert cluster.run_until(lambda: log.last_index > held, GAP_SECONDS, step=STEP_SECONDS)
