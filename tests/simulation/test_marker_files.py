"""A marker file still counts if the data that it belongs to is damaged later."""

import contextlib

import pytest

from raftkv.raft import ConflictingHistories
from raftkv.server.datadir import markers
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.options import REJOINS, Options
from raftkv.testing.checkers.violation import Violation
from tests.simulation.calls import put


@pytest.mark.parametrize("log", ["damaged", "missing"])
def test_a_member_with_a_conflicting_history_does_not_rejoin(log: str) -> None:
    with contextlib.closing(SimulatedCluster(Options(seed=1, faults=REJOINS))) as cluster:
        for number in range(3):
            cluster.start(number)
        put(cluster, 2, b"key", b"value")
        cluster.kill(2, power=False)
        disk, data_dir = cluster.machines[2].disk, cluster.machines[2].data_dir
        markers.write_marker(disk, data_dir, ConflictingHistories("two leaders"))
        for path in [path for path in disk.synced_files(data_dir.wal) if path.endswith(".wal")]:
            if log == "damaged":
                disk.flip(path, 20, 0)
            else:
                disk.lose(path)

        cluster.start(2)

        with pytest.raises(Violation, match="refused to start: the members have conflicting histories"):
            cluster.run_for(10.0)
