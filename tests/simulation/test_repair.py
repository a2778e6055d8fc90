"""Rules of a repair that random faults do not reach, in a simulated cluster of three.

Guarantees: self-repair.
"""

import asyncio
import contextlib
import errno
import inspect
import json
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.replica.integrity.consistency import ConsistencyChecker
from raftkv.replica.integrity.repairs import Repairs
from raftkv.replica.integrity.scrubber import RESULT_SECONDS, Scrubber
from raftkv.replica.integrity.value_fetcher import ValueFetcher
from raftkv.replica.state.alarms import CORRUPT
from raftkv.server.datadir import markers
from raftkv.server.datadir.known_peers import KnownPeers, write_known_peers
from raftkv.server.datadir.quarantine import DIFFERED, Quarantine
from raftkv.server.member.states import State
from raftkv.server.repair.log_voter import LogVoter
from raftkv.server.repair.store_repair import StoreRepair
from raftkv.simulation.checks.liveness import BeyondRepair, excuse
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.faults.rejoin import RejoinFaults
from raftkv.simulation.invariants.repairs import MARK
from raftkv.simulation.options import REJOINS, REPAIRS, Options
from raftkv.simulation.run import Simulation
from raftkv.simulation.world.disk import DiskOutage, FaultyDisk
from raftkv.simulation.world.machine import Machine, Process
from raftkv.simulation.world.threads import THREADS
from raftkv.store.engine import MANIFEST, META, unused_generation
from raftkv.store.wal import Wal
from raftkv.testing.checkers.violation import Violation
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import PeerClient
from tests.simulation.calls import begin, call, get, put
from tests.simulation.mutants import MUTANTS
from tests.simulation.searching import sim

VALUE = b"v" * 50_000
LAST_VALUE = b"the last acknowledged value"
replaces_methods = pytest.mark.plain_python("replaces methods")


def started(**settings: Any) -> Iterator[SimulatedCluster]:
    cluster = SimulatedCluster(Options(seed=7, heartbeat_ms=500, election_ticks=4, faults=REPAIRS))
    for machine in cluster.machines:
        machine.config = replace(machine.config, **settings)
        machine.start()
    assert cluster.run_until(lambda: cluster.leader() is not None, 20.0)
    put(cluster, 0, b"key", VALUE)
    cluster.run_for(3.0)
    yield cluster
    cluster.close()


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    yield from started()


@pytest.fixture
def quiet() -> Iterator[SimulatedCluster]:
    """A cluster that neither scrubs nor compares periodically."""
    yield from started(corrupt_check_time_seconds=0.0, scrub_interval_seconds=0.0)


def running(machine: Machine) -> Process:
    assert machine.process is not None
    return machine.process


def flip_value(machine: Machine) -> None:
    (segment,) = running(machine).replica.state.store.backend.durable.segments
    assert segment.file is not None
    machine.disk.flip(segment.file.path, 100, 0)
    machine.disk.damaged.add(segment.file.path)
    machine.needs_repair = True


def report_damage(machine: Machine) -> None:
    """Damage a value, and let the member notice it at once."""
    flip_value(machine)
    (segment,) = running(machine).replica.state.store.backend.durable.segments
    assert segment.file is not None
    segment.file.damaged("fails a checksum")


def restart_damaged(cluster: SimulatedCluster) -> dict[str, bytes]:
    """Restart member 0 with a damaged manifest, and return the files of its store."""
    machine = cluster.machines[0]
    cluster.kill(0, power=True)
    machine.disk.damage(f"{machine.data_dir.store}/{MANIFEST}", b"damaged")
    machine.needs_repair = True
    cluster.start(0)
    return machine.disk.synced_files(machine.data_dir.store)


def await_repairs(cluster: SimulatedCluster, count: int) -> None:
    assert cluster.run_until(lambda: len(cluster.processes()) == 3 and not cluster.unsound(), 90.0)
    assert cluster.repair_checks.repairs == count
    assert [get(cluster, number, b"key") for number in range(3)] == [VALUE] * 3


@pytest.mark.slow
def test_lasting_damage_is_repaired_and_every_check_passes() -> None:
    done = sim("--seeds", "3", "--seconds", "8", "--jobs", "1", "--faults", ",".join(sorted(REPAIRS)))
    assert done.returncode == 0, done.stdout
    summary = json.loads(done.stdout)
    assert summary["repairs"] > summary["differences"] > 0
    assert summary["beyond_repair"] <= 1


@replaces_methods
def test_damage_that_nobody_reads_is_repaired_only_thanks_to_the_scrub(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Scrubber, "_read", Scrubber._read)
    MUTANTS["does-not-scrub"]()
    flip_value(cluster.machines[0])
    cluster.run_for(10.0)
    assert (cluster.unsound(), cluster.stops) == ([0], 0)
    monkeypatch.undo()
    await_repairs(cluster, 1)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_a_late_store_for_a_repair_is_not_taken_for_a_snapshot_of_a_leader(quiet: SimulatedCluster, role: str) -> None:
    """The member that asked a follower for it may have restarted since, or have given up and serve again."""
    leader = quiet.leader()
    assert leader is not None
    source, follower = (process for process in quiet.processes() if process is not leader)
    receiver = (leader if role == "leader" else follower).replica.node
    components, expected = source.replica.components, receiver.leader
    source.loop.run_in(
        lambda: source.loop.create_task(components.repairs.send_store(receiver.id, only_as_leader=False))
    )
    assert not quiet.run_until(lambda: receiver.leader != expected, 3.0, step=0.001)
    assert (quiet.stops, components.outgoing.sent[receiver.id].failures) == (0, 1)


def fail_reads(machine: Machine, *, passing: bool) -> None:
    machine.disk.outage = DiskOutage(machine.data_dir.store, ("read",), errno.EIO, 1.0, passing)


@pytest.mark.parametrize("needs_value", ["an entry", "a response", "a range"])
def test_a_short_outage_of_the_disk_causes_no_repair(quiet: SimulatedCluster, needs_value: str) -> None:
    process = running(quiet.machines[0])
    backend = process.replica.state.store.backend
    compare = rpc_pb2.Compare(key=b"key", target=rpc_pb2.Compare.VALUE, value=VALUE)
    write = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"result", value=b"equal"))
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"key"))
    request = {
        "an entry": rpc_pb2.TxnRequest(compare=[compare], success=[write]),
        "a response": rpc_pb2.TxnRequest(success=[read, write]),
        "a range": rpc_pb2.TxnRequest(success=[read]),
    }[needs_value]
    fail_reads(process.machine, passing=True)
    task = begin(quiet, 0, "/etcdserverpb.KV/Txn", request.SerializeToString(), 10.0)
    quiet.run_for(2.0)
    assert backend.damage is not None
    process.machine.disk.outage = None
    quiet.run_for(10.0)
    assert (quiet.stops, backend.damage) == (0, None)
    assert (task.exception() is None) == (needs_value == "an entry")
    assert needs_value == "a range" or get(quiet, 0, b"result") == b"equal"


def test_a_lasting_read_error_causes_a_repair(quiet: SimulatedCluster) -> None:
    machine = quiet.machines[0]
    fail_reads(machine, passing=False)
    with pytest.raises(StatusError, match="cannot be read"):
        get(quiet, 0, b"key")
    assert quiet.run_until(lambda: quiet.stops == 1, 10.0)
    machine.disk.outage = None
    await_repairs(quiet, 1)


def test_a_long_outage_of_all_disks_leaves_no_member_damaged(quiet: SimulatedCluster) -> None:
    for machine in quiet.machines:
        fail_reads(machine, passing=False)
        with pytest.raises(StatusError, match="cannot be read"):
            get(quiet, machine.number, b"key")
    quiet.run_for(20.0)
    for machine in quiet.machines:
        machine.disk.outage = None
    quiet.run_for(35.0)
    assert [process.replica.state.store.backend.damage for process in quiet.processes()] == [None] * 3
    assert quiet.stops == 0


@pytest.mark.slow
@pytest.mark.parametrize("successes", range(8))
def test_one_failed_read_at_a_start_costs_no_file(
    quiet: SimulatedCluster, caplog: pytest.LogCaptureFixture, successes: int
) -> None:
    """A segment of the log that cannot be read only refuses this start."""
    quiet.kill(0, power=False)
    quiet.machines[0].disk.fail("read", errno.EIO, after=successes)
    quiet.start(0)
    quiet.run_for(1.0)
    quiet.machines[0].disk.calm()
    quiet.start(0)
    await_repairs(quiet, 0)
    assert "rewriting it" not in caplog.text


@pytest.mark.slow
def test_a_damaged_member_stays_until_the_others_are_a_majority(cluster: SimulatedCluster) -> None:
    cluster.kill(2, power=True)
    process = running(cluster.machines[0])
    flip_value(process.machine)
    cluster.run_for(20.0)
    assert process.replica.state.store.backend.damage is not None
    assert cluster.process(0) is process
    put(cluster, 0, b"other", b"1")
    cluster.start(2)
    await_repairs(cluster, 1)


@replaces_methods
def test_a_member_that_finds_damage_does_not_count_on_one_that_is_leaving(
    quiet: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The member with the lower ID usually goes first, but here the other has already decided to go."""
    low, high, _ = (quiet.machines[quiet.members[member]] for member in sorted(quiet.members))

    async def slow_prepare_to_leave() -> None:
        report_damage(low)
        await asyncio.sleep(2.0)

    monkeypatch.setattr(running(high).replica.components.repairs, "prepare_to_leave", slow_prepare_to_leave)
    report_damage(high)
    await_repairs(quiet, 2)


@replaces_methods
def test_a_member_asks_again_before_it_leaves(quiet: SimulatedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The member with the lower ID finds damage after its answer, and leaves while the other still waits."""
    low, high, _ = (quiet.machines[quiet.members[member]] for member in sorted(quiet.members))
    checker = running(high).replica.components.consistency_checker
    compare = checker.compare

    async def slow_compare(*arguments: Any) -> Any:
        found = await compare(*arguments)
        leaving = "leave_when_damaged" in repr(asyncio.current_task())
        if leaving and not low.needs_repair and not quiet.repair_checks.repairs:
            report_damage(low)
            while low.process is not None:
                await asyncio.sleep(0.001)
        return found

    monkeypatch.setattr(checker, "compare", slow_compare)
    report_damage(high)
    await_repairs(quiet, 2)


def change_members(cluster: SimulatedCluster, number: int, method: str, request: Any) -> bytes:
    return call(cluster, number, f"/etcdserverpb.Cluster/{method}", request.SerializeToString())


@replaces_methods
def test_a_member_stays_if_a_voter_that_it_counted_on_is_removed_while_it_transfers_leadership(
    quiet: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    move_leader(quiet, 1)
    process, removed = running(quiet.machines[0]), running(quiet.machines[2]).identity.member_id
    repairs = process.replica.components.repairs
    prepare_to_leave = repairs.prepare_to_leave

    async def slow_prepare_to_leave() -> None:
        await prepare_to_leave()
        await asyncio.sleep(3.0)

    monkeypatch.setattr(repairs, "prepare_to_leave", slow_prepare_to_leave)
    report_damage(process.machine)
    assert quiet.run_until(lambda: process.has_chosen_to_leave, 10.0)
    change_members(quiet, 1, "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=removed))
    quiet.run_for(10.0)
    assert (quiet.process(0), process.state) == (process, State.SERVING)
    put(quiet, 0, b"other", b"1")


@pytest.mark.slow
@pytest.mark.parametrize("unreadable_seconds", [0, 1, 20])
def test_a_new_voter_starts_while_a_repair_needs_it(quiet: SimulatedCluster, unreadable_seconds: int) -> None:
    """Its first start needs an answer from both other voters, and the repair needs it for a majority."""
    move_leader(quiet, 1)
    removed = running(quiet.machines[2]).identity.member_id
    change_members(quiet, 1, "MemberRemove", rpc_pb2.MemberRemoveRequest(ID=removed))
    answer = change_members(quiet, 1, "MemberAdd", rpc_pb2.MemberAddRequest(peerURLs=["http://m3:2380"]))
    quiet.run_for(3.0)
    machine = quiet.machines[0]
    if unreadable_seconds:
        machine.disk.outage = DiskOutage(
            f"{machine.data_dir.path}/known-peers", ("read",), errno.EIO, 1.0, passing=True
        )
    restart_damaged(quiet)
    quiet.run_for(unreadable_seconds)
    machine.disk.outage = None
    quiet.run_for(10.0)
    number = quiet.join(
        rpc_pb2.MemberAddResponse.FromString(answer).member.ID, running(quiet.machines[1]).known_members()
    )
    assert quiet.run_until(lambda: quiet.repair_checks.repairs == 1, 60.0)
    assert get(quiet, number, b"key") == VALUE


def describe(cluster: SimulatedCluster) -> peer_pb2.Description:
    """Return what member 0 answers to a survey."""
    machine = cluster.machines[0]
    peers = PeerClient(machine.call_url(cluster.caller(-1)))
    asking = cluster.client_loop.create_task(
        peers.call_at(machine.url, rpcs.DESCRIBE, peer_pb2.DescribeRequest(), timeout=1.0)
    )
    cluster.run_for(2.0)
    return asking.result()


@pytest.mark.parametrize("damaged_list", [False, True])
def test_a_member_in_repair_does_not_vouch_for_a_wiped_one(quiet: SimulatedCluster, damaged_list: bool) -> None:
    move_leader(quiet, 1)
    put(quiet, 0, b"other", b"1")
    machine = quiet.machines[0]
    wiped = running(quiet.machines[1]).identity
    quiet.kill(1, power=False)
    if damaged_list:
        machine.disk.damage(f"{machine.data_dir.path}/known-peers", b"damaged")
    restart_damaged(quiet)
    quiet.run_for(1.0)
    assert quiet.repairing(0)
    answer = describe(quiet)
    assert (wiped.member_id in answer.known_peers, answer.unsure) == (not damaged_list, damaged_list)


def test_a_member_in_repair_does_not_guess_who_took_part_while_its_list_is_unreadable(quiet: SimulatedCluster) -> None:
    machine = quiet.machines[0]
    quiet.kill(1, power=False)
    quiet.kill(2, power=False)
    machine.disk.outage = DiskOutage(f"{machine.data_dir.path}/known-peers", ("read",), errno.EIO, 1.0, passing=True)
    restart_damaged(quiet)
    quiet.run_for(1.0)
    assert quiet.repairing(0)
    answer = describe(quiet)
    assert answer.unsure
    assert not answer.known_peers


def test_the_operator_returns_a_volume_although_the_vote_of_a_member_in_repair_elects_leaders() -> None:
    """These leaders commit nothing, so neither the repair nor the rejoin can end."""
    simulation = Simulation(Options(seed=7, faults=REPAIRS | REJOINS), plan=[])
    with contextlib.closing(simulation.cluster) as cluster:
        for machine in cluster.machines:
            machine.start()
        put(cluster, 0, b"key", VALUE)
        cluster.run_for(3.0)
        assert RejoinFaults(cluster, simulation.clients)._mount(cluster.machines[1], None)
        restart_damaged(cluster)
        elections = cluster.invariants.elections
        cluster.run_for(10.0)
        assert cluster.invariants.elections > elections + 1
        simulation.nemesis.heal()
        await_repairs(cluster, 1)


@pytest.mark.slow
@replaces_methods
def test_a_store_without_the_confirmed_hash_is_refused(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    send_store = Repairs.send_store

    async def with_other_hash(self: Repairs, to: int, *, only_as_leader: bool) -> peer_pb2.ConfirmedStore:
        confirmed = await send_store(self, to, only_as_leader=only_as_leader)
        confirmed.hash.digest = bytes(32)
        return confirmed

    monkeypatch.setattr(Repairs, "send_store", with_other_hash)
    check_refused_until_undone(cluster, monkeypatch)


@replaces_methods
def test_a_repair_reads_the_manifest_on_a_thread(cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """In the event loop, a stalled disk would block the member."""
    in_job = []

    def read(disk: FaultyDisk, directory: str) -> int:
        in_job.append(any(frame.function == "_finish" for frame in inspect.stack(0)))
        return unused_generation(disk, directory)

    monkeypatch.setattr("raftkv.server.repair.store_repair.unused_generation", read)
    restart_damaged(cluster)
    await_repairs(cluster, 1)
    assert set(in_job) == {True}


@replaces_methods
def test_a_store_that_is_older_than_the_log_is_refused(
    cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The others may have been restored from a backup with the same IDs."""
    original = StoreRepair._inspect

    def further_ahead(self: StoreRepair) -> None:
        original(self)
        self._contents = replace(self._contents, hard_state=self._contents.hard_state._replace(commit=1000))

    monkeypatch.setattr(StoreRepair, "_inspect", further_ahead)
    machine, files = cluster.machines[0], restart_damaged(cluster)
    with pytest.raises(Violation, match="refused to start: the members have conflicting histories"):
        cluster.run_for(10.0)
    assert cluster.repair_checks.repairs == 0
    assert files.items() <= machine.disk.synced_files(machine.data_dir.store).items()
    # Otherwise a later start would accept a store, once the others have passed this log's commit index.
    assert markers.CONFLICTS in machine.disk.list(machine.data_dir.wal)


@pytest.mark.slow
def test_a_store_that_no_majority_confirms_is_not_installed(
    quiet: SimulatedCluster, caplog: pytest.LogCaptureFixture
) -> None:
    """The other two are a quorum, but one of them differs, and nothing shows which."""
    machine, files = quiet.machines[0], restart_damaged(quiet)
    running(quiet.machines[1]).replica.state.store.backend.put(META, MARK, b"differs")
    quiet.run_for(20.0)
    assert quiet.repair_checks.repairs == 0
    assert files.items() <= machine.disk.synced_files(machine.data_dir.store).items()
    assert "nothing was deleted" in caplog.text
    assert "start those that are down" in caplog.text


def check_refused_until_undone(cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    machine, files = cluster.machines[0], restart_damaged(cluster)
    cluster.run_for(10.0)
    assert machine.jobs["repair"] > 10
    assert cluster.repair_checks.repairs == 0
    assert files.items() <= machine.disk.synced_files(machine.data_dir.store).items()
    monkeypatch.undo()
    await_repairs(cluster, 1)


@pytest.mark.slow
@replaces_methods
def test_hashes_of_another_version_are_not_compared(cluster: SimulatedCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    old, answer = running(cluster.machines[0]), ConsistencyChecker.answer

    async def upgraded(self: ConsistencyChecker, index: int) -> peer_pb2.StateHash:
        found = await answer(self, index)
        if self is not old.replica.components.consistency_checker:
            found.version, found.digest = found.version + 1, found.digest[::-1]
        return found

    monkeypatch.setattr(ConsistencyChecker, "answer", upgraded)
    before = old.replica.state.index
    cluster.run_for(45.0)
    assert cluster.process(0) is old
    assert old.replica.state.index > before + 5
    assert not old.replica.state.alarms.get(CORRUPT)


def test_a_store_that_differed_is_quarantined_and_a_second_one_stops_the_member(cluster: SimulatedCluster) -> None:
    machine = cluster.machines[0]
    running(machine).replica.state.store.backend.put(META, MARK, b"first")
    cluster.run_for(1.0)
    await_repairs(cluster, 1)
    assert len(Quarantine(machine.disk, machine.data_dir.path).directories(DIFFERED)) == 1
    running(machine).replica.state.store.backend.put(META, MARK, b"second")
    cluster.run_for(1.0)
    # The simulated operator moves the directories away, but only when the member has refused to continue.
    await_repairs(cluster, 2)
    assert Quarantine(machine.disk, machine.data_dir.path).directories(DIFFERED) == []


def test_the_scrub_keeps_to_its_rate_and_renews_the_manifest(quiet: SimulatedCluster) -> None:
    machine = quiet.machines[0]
    process = running(machine)
    scrubber = process.replica.components.scrubber
    machine.disk.damage(f"{machine.data_dir.store}/{MANIFEST}", b"damaged")
    machine.needs_repair = True
    scrubbing = process.loop.create_task(scrubber.run(interval_seconds=1.0, bytes_per_second=len(VALUE) / 10))
    quiet.run_for(10.9)
    assert scrubber.scrubs == 0
    assert not machine.is_sound()
    quiet.run_for(3.0)
    assert scrubber.scrubs == 1
    assert machine.is_sound()
    assert not scrubbing.done()


@pytest.mark.slow
@pytest.mark.parametrize(("pause_seconds", "scrubs"), [(0.0, 1), (RESULT_SECONDS + 10, 2)])
def test_a_second_voter_is_added_only_after_a_recent_scrub_of_the_store(pause_seconds: float, scrubs: int) -> None:
    with contextlib.closing(SimulatedCluster(Options(seed=7, nodes=1))) as cluster:
        cluster.start(0)
        put(cluster, 0, b"key", VALUE)
        cluster.run_for(10.0)
        request = rpc_pb2.MemberAddRequest(peerURLs=["http://m1:2380"]).SerializeToString()
        cluster.machines[0].stall(5.0)
        with pytest.raises(StatusError, match=r"still verifying the store.*try again"):
            call(cluster, 0, "/etcdserverpb.Cluster/MemberAdd", request)
        cluster.run_for(pause_seconds)
        call(cluster, 0, "/etcdserverpb.Cluster/MemberAdd", request)
        assert running(cluster.machines[0]).replica.components.scrubber.scrubs == scrubs


def move_leader(cluster: SimulatedCluster, number: int) -> None:
    leader = cluster.leader()
    assert leader is not None
    request = rpc_pb2.MoveLeaderRequest(targetID=running(cluster.machines[number]).replica.node.id)
    call(cluster, leader.number, "/etcdserverpb.Maintenance/MoveLeader", request.SerializeToString())


@pytest.fixture
def simulation() -> Iterator[Simulation]:
    """Member 0 leads, and no other compacts its log. No member scrubs or compares periodically."""
    simulation = Simulation(Options(seed=7, faults=REPAIRS, segment_bytes=1 << 17), plan=[])
    cluster = simulation.cluster
    for machine in cluster.machines:
        machine.config = replace(machine.config, corrupt_check_time_seconds=0.0, scrub_interval_seconds=0.0)
        if machine.number == 0:
            machine.config = replace(machine.config, snapshot_count=1, snapshot_catchup_entries=0)
        machine.start()
    put(cluster, 0, b"key", VALUE)
    move_leader(cluster, 0)
    cluster.run_for(3.0)
    yield simulation
    cluster.close()


def commit_last_value(cluster: SimulatedCluster, *, lose_tail: bool, stop_member_2: bool = True) -> None:
    """Let members 0 and 1 commit a write, and stop member 1 before it flushes. Its log may then lose the write."""
    machine = cluster.machines[1]
    if stop_member_2:
        cluster.kill(2, power=False)
    running(machine).hold_flushes(60.0)
    before = {path: data for path, data in machine.disk.synced_files(machine.data_dir.wal).items() if ".wal" in path}
    put(cluster, 0, b"acknowledged", LAST_VALUE)
    cluster.run_for(3.0)
    # Otherwise the kill might complete the flush.
    running(machine)._threads[list(THREADS).index("flush")].jobs.clear()
    cluster.kill(1, power=False)
    if lose_tail:
        for path, image in before.items():
            machine.disk.restore(path, image)


def erase_value(machine: Machine, value: bytes = VALUE) -> Callable[[], None]:
    """Damage the store of a member. Return a function that undoes this."""
    files = machine.disk.synced_files(machine.data_dir.store)
    (path,) = (path for path, image in files.items() if value in image)
    machine.needs_repair = True
    return machine.disk.damage(path, files[path].replace(value, bytes(len(value))))


@pytest.fixture
def mutant(request: pytest.FixtureRequest) -> Iterator[str | None]:
    """Installs the mutant that the parameter names, if any. It must precede the cluster among the arguments."""
    name = request.param
    with restoring(LogVoter, ValueFetcher, Repairs):
        if name is not None:
            MUTANTS[name]()
        yield name


@contextlib.contextmanager
def restoring(*classes: type) -> Iterator[None]:
    """Restore the methods of some classes at the end."""
    with pytest.MonkeyPatch.context() as patch:
        for one in classes:
            for name, method in inspect.getmembers(one, inspect.isfunction):
                patch.setattr(one, name, method)
        yield


def with_and_without(name: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("mutant", [None, pytest.param(name, marks=replaces_methods)], indirect=True)


def check_heals(simulation: Simulation, mutant: str | None, repairs: int = 1) -> None:
    """Check that the cluster repairs itself with all its writes, or with a mutant that it waits for ever."""
    cluster = simulation.cluster
    if mutant is not None:
        cluster.run_for(40.0)
        assert cluster.repair_checks.repairs == 0
        return
    await_repairs(cluster, repairs)
    assert [get(cluster, number, b"acknowledged") for number in range(3)] == [LAST_VALUE] * 3
    simulation.recover()
    simulation._check()


# A voter needs a snapshot from a damaged store


@pytest.mark.slow
@with_and_without("does-not-fetch-values")
def test_entries_that_only_a_damaged_store_holds_reach_the_others(mutant: str | None, simulation: Simulation) -> None:
    """No entry can be committed before member 0 has sent a snapshot, and its repair needs an entry."""
    cluster = simulation.cluster
    commit_last_value(cluster, lose_tail=True)
    erase_value(cluster.machines[0])
    cluster.start(1)
    cluster.start(2)
    check_heals(simulation, mutant)


@pytest.mark.slow
@replaces_methods
def test_a_fetched_value_without_the_right_checksum_is_not_sent(
    simulation: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, read_value = simulation.cluster, Repairs.read_value

    async def other_value(self: Repairs, to: int, wanted: peer_pb2.ValueRequest) -> peer_pb2.StoredValue:
        stored = await read_value(self, to, wanted)
        return peer_pb2.StoredValue(value=stored.value[:-1] + b"?") if alters else stored

    # A member binds its handlers when it starts, so undoing the patch would not reach it.
    alters = True
    monkeypatch.setattr(Repairs, "read_value", other_value)
    commit_last_value(cluster, lose_tail=True)
    erase_value(cluster.machines[0])
    cluster.start(1)
    cluster.start(2)
    before = [machine.snapshots for machine in cluster.machines]
    cluster.run_for(10.0)
    assert [machine.snapshots for machine in cluster.machines] == before
    alters = False
    check_heals(simulation, None)


@pytest.mark.slow
def test_a_write_without_any_intact_copy_is_beyond_repair_and_is_not_dropped(simulation: Simulation) -> None:
    """No rule can bring the value back. One that let writes resume would have to lose an acknowledged write."""
    cluster = simulation.cluster
    commit_last_value(cluster, lose_tail=True)
    undo = erase_value(cluster.machines[0], LAST_VALUE)
    cluster.start(1)
    cluster.start(2)
    with pytest.raises(BeyondRepair):
        simulation.recover()
    assert [process.replica.node.recovering for process in cluster.processes()] == [False, True, False]
    assert cluster.repair_checks.repairs == 0
    for machine in cluster.machines:
        assert not any(LAST_VALUE in image for image in machine.disk.synced_files(machine.data_dir.store).values())
        logged = Wal.open(machine.disk.copy(machine.data_dir.wal), machine.data_dir.wal)[1].entries
        assert not any(LAST_VALUE in data for *_, data in logged)

    # The operator puts the file back.
    cluster.kill(0, power=False)
    undo()
    cluster.start(0)
    cluster.run_for(10.0)
    assert [get(cluster, number, b"acknowledged") for number in range(3)] == [LAST_VALUE] * 3


@pytest.mark.slow
@with_and_without("does-not-fetch-values")
def test_a_damaged_leader_transfers_leadership_to_an_intact_voter(mutant: str | None, simulation: Simulation) -> None:
    """Member 2 needs a snapshot. The leader could fetch the damaged value, but does not depend on that."""
    cluster = simulation.cluster
    commit_last_value(cluster, lose_tail=False)
    erase_value(cluster.machines[0])
    cluster.start(1)
    cluster.start(2)
    assert not excuse(cluster)
    check_heals(simulation, None)


def leave_member_2_behind(cluster: SimulatedCluster) -> None:
    """Let members 0 and 1 commit two writes, and drop them from their logs."""
    machine = cluster.machines[1]
    cluster.kill(1, power=False)
    machine.config = replace(machine.config, snapshot_count=1, snapshot_catchup_entries=0)
    cluster.start(1)
    cluster.kill(2, power=False)
    put(cluster, 0, b"other", b"another value")
    put(cluster, 0, b"acknowledged", LAST_VALUE)
    cluster.run_for(5.0)


@pytest.mark.slow
@with_and_without("does-not-fetch-values")
def test_two_damaged_members_together_send_a_snapshot_to_the_third(mutant: str | None, simulation: Simulation) -> None:
    """Member 2 has neither of the damaged values, and each of the others has one."""
    cluster = simulation.cluster
    leave_member_2_behind(cluster)
    erase_value(cluster.machines[0], LAST_VALUE)
    erase_value(cluster.machines[1], b"another value")
    for machine in cluster.machines[:2]:
        scrub(machine)
    cluster.start(2)
    check_heals(simulation, mutant, repairs=2)


def scrub(machine: Machine) -> None:
    process = running(machine)
    process.loop.create_task(process.replica.components.scrubber.run(interval_seconds=0.5, bytes_per_second=1e9))


@pytest.mark.slow
@with_and_without("damaged-leaders-take-turns")
def test_two_members_with_the_same_damaged_value_keep_their_leader(mutant: str | None, simulation: Simulation) -> None:
    """They keep serving. Member 2 gets its snapshot once a client has overwritten the value, and has compacted."""
    cluster = simulation.cluster
    leave_member_2_behind(cluster)
    for machine in cluster.machines[:2]:
        erase_value(machine, LAST_VALUE)
        scrub(machine)
    cluster.start(2)
    elections = cluster.invariants.elections
    cluster.run_for(20.0)
    assert (cluster.invariants.elections > elections) == (mutant is not None)
    if mutant is None:
        put(cluster, 0, b"acknowledged", b"new")
        # A compaction keeps the previous values of its own revision.
        request = rpc_pb2.CompactionRequest(revision=put(cluster, 0, b"later", b""))
        call(cluster, 0, "/etcdserverpb.KV/Compact", request.SerializeToString())
        assert cluster.run_until(lambda: cluster.machines[2].snapshots > 0, 90.0)
        assert get(cluster, 2, b"acknowledged") == b"new"


# An election needs the vote of the member in repair


def tear_log(cluster: SimulatedCluster, *, only_on_member_0: bool) -> None:
    """Commit a write. Restart member 0 without a store, and member 1 recovering and without that write."""
    machine = cluster.machines[0]
    cluster.kill(0, power=False)
    machine.config = replace(machine.config, snapshot_count=10_000)
    cluster.start(0)
    put(cluster, 0, b"key", VALUE)
    cluster.run_for(3.0)
    commit_last_value(cluster, lose_tail=True, stop_member_2=only_on_member_0)
    cluster.kill(2, power=True)
    restart_damaged(cluster)
    cluster.start(1)
    cluster.start(2)
    assert running(cluster.machines[1]).replica.node.recovering


@pytest.mark.slow
@with_and_without("members-in-repair-do-not-vote")
def test_a_member_in_repair_votes(mutant: str | None, simulation: Simulation) -> None:
    tear_log(simulation.cluster, only_on_member_0=False)
    check_heals(simulation, mutant)


@pytest.mark.slow
def test_a_member_in_repair_votes_once_its_unreadable_list_is_deleted(
    simulation: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    cluster, machine = simulation.cluster, simulation.cluster.machines[0]
    path = f"{machine.data_dir.path}/known-peers"
    tear_log(cluster, only_on_member_0=False)
    cluster.kill(0, power=False)
    machine.disk.outage = DiskOutage(path, ("read",), errno.EIO, 1.0, passing=False)
    cluster.start(0)
    assert not cluster.run_until(lambda: cluster.leader() is not None, 10.0)
    assert f"{path} cannot be read. If the error persists, delete the file" in caplog.text
    # The bad sector goes with its file.
    machine.disk.lose(path)
    machine.disk.outage = None
    check_heals(simulation, None)


@pytest.mark.slow
@with_and_without("members-in-repair-keep-their-entries")
def test_a_member_in_repair_gives_a_candidate_the_entries_that_only_its_log_holds(
    mutant: str | None, simulation: Simulation
) -> None:
    tear_log(simulation.cluster, only_on_member_0=True)
    check_heals(simulation, mutant)


@pytest.mark.slow
@with_and_without("members-in-repair-forget-votes")
def test_a_vote_during_a_repair_is_durable_when_it_counts(mutant: str | None, simulation: Simulation) -> None:
    cluster, machine = simulation.cluster, simulation.cluster.machines[0]
    tear_log(cluster, only_on_member_0=False)
    assert cluster.run_until(lambda: cluster.leader() is not None, 20.0, step=0.001)
    cluster.kill(0, power=True)
    leader = cluster.leader()
    assert leader is not None
    voted = Wal.open(machine.disk.copy(machine.data_dir.wal), machine.data_dir.wal)[1].hard_state[:2]
    assert (voted == (leader.replica.node.term, leader.replica.node.id)) == (mutant is None)


@pytest.mark.slow
@pytest.mark.parametrize("damaged", [False, True])
def test_a_member_in_repair_records_the_candidate_as_a_known_peer(simulation: Simulation, damaged: bool) -> None:
    """A damaged list must stay damaged, so that the next start replaces it with all members."""
    cluster, machine = simulation.cluster, simulation.cluster.machines[0]
    tear_log(cluster, only_on_member_0=False)
    cluster.kill(0, power=False)
    write_known_peers(machine.disk, machine.data_dir.path, ())
    if damaged:
        machine.disk.damage(f"{machine.data_dir.path}/known-peers", b"damaged")
    cluster.start(0)
    assert cluster.run_until(lambda: cluster.leader() is not None, 20.0, step=0.001)
    leader = cluster.leader()
    assert leader is not None
    assert (leader.replica.node.id in KnownPeers(machine.disk, machine.data_dir.path)) != damaged


def test_a_list_that_was_briefly_unreadable_does_not_forget_a_candidate() -> None:
    disk = FaultyDisk()
    disk.make_directory("/member")
    write_known_peers(disk, "/member", [1])
    disk.outage = DiskOutage("/member", ("read",), errno.EIO, 1.0, passing=True)
    known_peers = KnownPeers(disk, "/member")
    assert not known_peers.remember_now(3)
    disk.outage = None
    assert known_peers.remember_now(2)
    disk.crash()
    assert [member in KnownPeers(disk, "/member") for member in (1, 2, 3)] == [True, True, False]


@pytest.mark.slow
def test_a_member_in_repair_elects_nobody_who_lacks_entries_that_only_its_store_holds(simulation: Simulation) -> None:
    """Its log no longer has the write, and its store cannot be opened. Any leader would lose that write."""
    cluster = simulation.cluster
    commit_last_value(cluster, lose_tail=True)
    files = restart_damaged(cluster)
    cluster.start(1)
    cluster.start(2)
    with pytest.raises(BeyondRepair):
        simulation.recover()
    assert cluster.leader() is None
    assert files.items() <= cluster.machines[0].disk.synced_files(cluster.machines[0].data_dir.store).items()


@pytest.mark.slow
@pytest.mark.parametrize("rolled_back", [0, 1], ids=["voter", "candidate"])
def test_an_unnoticed_rollback_also_silences_the_votes_of_a_repair(quiet: SimulatedCluster, rolled_back: int) -> None:
    """These votes do not travel with the other Raft messages."""
    move_leader(quiet, 2)
    quiet.run_for(1.0)
    machine, candidate = quiet.machines[rolled_back], running(quiet.machines[1]).replica.node
    machine.rolled_back, term = running(machine).identity.member_id, candidate.term
    quiet.kill(2, power=True)
    restart_damaged(quiet)
    assert not quiet.run_until(lambda: candidate.term > term, 10.0)
    machine.rolled_back = 0
    assert quiet.run_until(lambda: candidate.term > term, 10.0)
