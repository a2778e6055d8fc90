"""The log of a member that is low on space raises no alarm, and still lets a follower catch up.

Guarantees: full-disks.
"""

import random
from collections.abc import Iterator
from dataclasses import replace

import pytest

from raftkv.pb import rpc_pb2
from raftkv.replica.state.alarms import NOSPACE
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import REPAIRS, Options
from raftkv.simulation.world.machine import Machine
from raftkv.simulation.world.network import Bottleneck
from raftkv.simulation.world.scheduler import SECOND
from tests.simulation.calls import call, put

pytestmark = pytest.mark.slow

RESERVE = 256 << 10
"""The least reserve, and as in a real member also the size of a segment of the log."""
TRANSFER_SECONDS = 10
OUTGROWN = "needs another snapshot, because the writes during the last one have outgrown the log"


class Absence:
    """A cluster of three, in which a stopped follower needs a snapshot."""

    def __init__(self) -> None:
        sizes = {"reserve_bytes": RESERVE, "segment_bytes": RESERVE, "snapshot_count": 10, "catch_up_entries": 1}
        self.cluster = cluster = SimulatedCluster(Options(seed=7, faults=REPAIRS, **sizes))
        for machine in cluster.machines:
            machine.config = replace(machine.config, corrupt_check_time_seconds=0.0, scrub_interval_seconds=0.0)
            machine.start()
        assert cluster.run_until(lambda: cluster.leader() is not None, 20.0)
        number = cluster.leader().number
        self.leader, self.follower = cluster.machines[number], cluster.machines[number - 1]
        self.replica = self.leader.process.replica
        cluster.run_for(2.0)
        cluster.kill(self.follower.number, power=False)
        rng = random.Random(1)
        for key in range(16):
            put(cluster, number, b"%d" % key, rng.randbytes(RESERVE // 16))
        cluster.run_for(3.0)

    def start_follower(self) -> None:
        """Start the follower behind a link over which its snapshot takes `TRANSFER_SECONDS`."""
        cluster = self.cluster
        link = Bottleneck(RESERVE // TRANSFER_SECONDS, SECOND // 50, cluster.scheduler.now + 1000 * SECOND)
        cluster.network.bottlenecks[self.leader.number, self.follower.number] = link
        cluster.start(self.follower.number)

    def log(self, seconds: int, bytes_per_second: int) -> None:
        """Add to the log but not to the store, by deleting missing keys. Check that there is no alarm meanwhile."""
        deletion = rpc_pb2.DeleteRangeRequest(key=random.Random(2).randbytes(bytes_per_second // 5))
        for _ in range(5 * seconds):
            call(self.cluster, self.leader.number, "/etcdserverpb.KV/DeleteRange", deletion.SerializeToString())
            assert not self.cluster.run_until(lambda: bool(self.replica.state.alarms.get(NOSPACE)), 0.2, step=0.01)


def last_index(machine: Machine) -> int:
    return machine.process.replica.node.log.last_index


@pytest.fixture
def absence() -> Iterator[Absence]:
    absence = Absence()
    yield absence
    absence.cluster.close()


@pytest.mark.parametrize(("keys", "spare"), [(0, 1.01), (0, 2.01), (4, 0.7), (4, 1.01)])
def test_a_new_segment_leaves_room_for_puts(absence: Absence, keys: int, spare: float) -> None:
    # Long keys raise the reserve, because their deletion would write more.
    for key in range(keys):
        put(absence.cluster, absence.leader.number, b"%d" % key * (RESERVE // 8), b"")
    absence.cluster.run_for(3.0)
    space = absence.replica.components.space
    absence.leader.disk.leave_free(space.needed_bytes() + int(spare * RESERVE))
    for _ in range(25):
        absence.log(1, RESERVE // 20)
        assert space.fits(RESERVE // 8)


@pytest.mark.parametrize("free", [1.6, 2.2, 3.01])
def test_a_busy_leader_sends_one_snapshot(absence: Absence, caplog: pytest.LogCaptureFixture, free: float) -> None:
    absence.leader.disk.leave_free(int(free * RESERVE))
    absence.start_follower()
    absence.log(3 * TRANSFER_SECONDS, RESERVE // 100)
    assert absence.follower.snapshots == 1
    assert last_index(absence.follower) >= last_index(absence.leader) - 1
    assert OUTGROWN not in caplog.text


@pytest.mark.parametrize("free", [1.5, 1.7])
def test_a_log_that_does_not_fit_is_dropped(absence: Absence, caplog: pytest.LogCaptureFixture, free: float) -> None:
    absence.leader.disk.leave_free(int(free * RESERVE))
    absence.start_follower()
    absence.log(2 * TRANSFER_SECONDS, RESERVE // 12)
    assert OUTGROWN in caplog.text
    assert absence.cluster.run_until(lambda: last_index(absence.follower) == last_index(absence.leader), 60.0)
