"""Snapshots, repairs and the log reach a member whose connections break after a few kilobytes."""

import contextlib
import random
from collections.abc import Callable, Iterator
from unittest.mock import patch

import pytest

from raftkv.server.repair.store_repair import StoreRepair
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import REPAIRS, LinkConditions, Options
from raftkv.simulation.world import transport
from raftkv.simulation.world.machine import Machine
from raftkv.store.engine import MANIFEST
from raftkv.store.engine.files import generations
from raftkv.system.timeouts import SILENCE_SECONDS
from tests.simulation.calls import get, put, wait_serving

pytestmark = pytest.mark.slow

VALUES = 60
CONNECTION_BYTES = 5000


def value_of(key: bytes) -> bytes:
    """Return a value that compresses to 2,000 bytes, which is four fifths of its size."""
    return random.Random(key).randbytes(2000) + bytes(500)


class Outage:
    """Three members, of which one has missed `VALUES` puts, and is still down."""

    def __init__(self, *, held: int = 0, **options: object) -> None:
        """`held` is the number of values that the absent member has."""
        slow = LinkConditions(latency=0.005)
        self.cluster = cluster = SimulatedCluster(Options(seed=1, conditions=slow, **options))
        for number in range(3):
            cluster.start(number)
        wait_serving(cluster)
        self.write(held)
        self.leader = cluster.leader().machine
        self.absent, self.other = (machine for machine in cluster.machines if machine is not self.leader)
        cluster.kill(self.absent.number, power=False)
        self.write(VALUES, b"missed/")
        cluster.network.fragile.update({(one, self.absent.number): CONNECTION_BYTES for one in range(3)})

    def write(self, count: int, prefix: bytes = b"") -> None:
        for number in range(count):
            key = prefix + b"%d" % number
            put(self.cluster, self.cluster.leader().number, key, value_of(key))
        self.cluster.run_for(3.0)

    def catch_up(self, seconds: float = 20.0) -> None:
        """Require the absent member to get all values within a time."""
        self.cluster.start(self.absent.number)
        commit, absent = self.cluster.leader().replica.node.log.commit, self.absent
        assert self.cluster.run_until(
            lambda: bool(absent.process) and absent.process.replica.state.index >= commit, seconds
        )
        for key in (b"missed/%d" % number for number in range(VALUES)):
            assert get(self.cluster, absent.number, key) == value_of(key)

    def begin_transfer(self) -> None:
        """Start the absent member, and wait until it has a part of a store on its disk."""
        self.cluster.start(self.absent.number)
        assert self.cluster.run_until(self.has_partial_store, 10.0, step=0.01)

    def has_partial_store(self) -> bool:
        backend = self.absent.process.replica.state.store.backend if self.absent.process else None
        own = {backend.files.generation} if backend else {1}
        return bool({*generations(self.absent.disk.list(self.absent.data_dir.store))} - own)

    def damage(self) -> None:
        self.absent.disk.damage(f"{self.absent.data_dir.store}/{MANIFEST}", b"damaged")
        self.absent.needs_repair = True


def transfers(machine: Machine) -> tuple[int, int, int]:
    """Return the number of snapshots that a member has sent, has failed to send, and is sending."""
    times = machine.process.replica.components.outgoing.sent.values()
    return sum(one.successes for one in times), sum(one.failures for one in times), sum(one.under_way for one in times)


@pytest.fixture
def stage() -> Iterator[Callable[..., Outage]]:
    with contextlib.ExitStack() as stack:

        def create(**options: object) -> Outage:
            outage = Outage(**options)
            stack.callback(outage.cluster.close)
            return outage

        yield create


@pytest.fixture
def compacted(stage: Callable[..., Outage]) -> Outage:
    return stage(snapshot_count=2, catch_up_entries=1)


def test_a_snapshot_arrives_in_one_transfer(compacted: Outage) -> None:
    compacted.catch_up()
    assert (compacted.absent.snapshots, transfers(compacted.leader)) == (1, (1, 0, 0))


def test_a_transfer_outlasts_the_time_limit_while_it_makes_progress(compacted: Outage) -> None:
    """The leader keeps its log meanwhile, so one snapshot is enough."""
    cluster = compacted.cluster
    cluster.network.conditions.latency = 0.17
    compacted.begin_transfer()
    began = cluster.leader().loop.time()
    compacted.write(10)
    assert cluster.run_until(lambda: compacted.absent.snapshots > 0, 10 * SILENCE_SECONDS)
    assert cluster.leader().loop.time() - began > SILENCE_SECONDS
    compacted.catch_up()
    assert (compacted.absent.snapshots, transfers(compacted.leader)) == (1, (1, 0, 0))


def test_a_new_leader_replaces_the_partial_snapshot_at_once(compacted: Outage) -> None:
    cluster = compacted.cluster
    compacted.begin_transfer()
    cluster.kill(compacted.leader.number, power=True)
    assert cluster.run_until(lambda: cluster.leader() is not None, 10.0)
    compacted.catch_up(SILENCE_SECONDS / 2)


def test_both_sides_release_a_transfer_that_cannot_continue(compacted: Outage) -> None:
    cluster, absent = compacted.cluster, compacted.absent.number
    compacted.begin_transfer()
    cluster.network.cuts.update(link for one in range(3) for link in ((one, absent), (absent, one)))
    cluster.run_for(SILENCE_SECONDS / 2)
    assert (compacted.has_partial_store(), transfers(compacted.leader)) == (True, (0, 0, 1))
    cluster.run_for(2 * SILENCE_SECONDS)
    assert (compacted.has_partial_store(), transfers(compacted.leader)) == (False, (0, 1, 0))
    assert not compacted.leader.process.replica.components.outgoing.holding(1 << 30)
    cluster.network.cuts.clear()
    compacted.catch_up()


def test_a_restarted_receiver_gets_a_new_transfer(compacted: Outage) -> None:
    compacted.begin_transfer()
    compacted.cluster.run_for(0.3)
    compacted.cluster.kill(compacted.absent.number, power=False)
    compacted.catch_up()
    assert transfers(compacted.leader) == (1, 1, 0)


def test_a_repair_arrives_in_one_transfer(stage: Callable[..., Outage]) -> None:
    outage = stage(held=1, faults=REPAIRS)
    outage.damage()
    outage.catch_up()
    assert outage.cluster.repair_checks.repairs == 1
    assert (transfers(outage.leader), transfers(outage.other)) == ((1, 0, 0), (0, 0, 0))


def test_a_repair_does_not_wait_long_for_a_sender_that_has_died(stage: Callable[..., Outage]) -> None:
    outage = stage(held=1, faults=REPAIRS)
    outage.damage()
    outage.begin_transfer()
    outage.cluster.kill(outage.leader.number, power=False)
    outage.cluster.start(outage.leader.number)
    assert outage.cluster.run_until(lambda: outage.cluster.repair_checks.repairs == 1, SILENCE_SECONDS - 5)


@pytest.mark.plain_python("replaces methods")
def test_a_repair_that_has_discarded_a_transfer_ends_it_at_the_sender(stage: Callable[..., Outage]) -> None:
    """Until then, the sender refuses to send its store to this member again."""
    outage = stage(held=1, faults=REPAIRS)
    outage.damage()
    outage.begin_transfer()
    outage.cluster.run_for(0.3)
    # The member asks nobody for a store when the sender calls again.
    with patch.object(StoreRepair, "_sources", return_value=[]):
        with patch.object(transport, "SnapshotCall", side_effect=ConnectionRefusedError):
            assert outage.cluster.run_until(lambda: not outage.has_partial_store(), SILENCE_SECONDS / 2)
        assert outage.cluster.run_until(lambda: transfers(outage.leader)[1] == 1, 2.0)
    outage.catch_up()


@pytest.mark.parametrize("on_disk", [False, True])
def test_the_log_arrives_although_a_full_append_would_not(stage: Callable[..., Outage], on_disk: bool) -> None:
    retired = {"held": 2 * VALUES, "snapshot_count": 2, "catch_up_entries": 1, "fetches_entries": True}
    outage = stage(**retired if on_disk else {})
    outage.catch_up()
    assert outage.absent.snapshots == 0
