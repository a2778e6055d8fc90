"""Runs with a backup restore what the log says, reach the rare paths of the archiver, and are deterministic."""

import json

from raftkv.backup.archive import Catalog
from raftkv.tools.simulation.cluster import SimulatedCluster
from raftkv.tools.simulation.faults import KINDS
from raftkv.tools.simulation.options import BACKUP, SEEDS_WITHOUT_BACKUP, Options, draw
from tests.simulation.calls import put
from tests.simulation.searching import sim

FAULTS = ("--faults", "failing-archive,crash,crash-all", "--seconds", "8", "--jobs", "1")


def test_restores_equal_the_model_after_crashes_and_failures_of_the_archive() -> None:
    done = sim("--seeds", "6", *FAULTS)
    assert done.returncode == 0, done.stderr
    summary = json.loads(done.stdout)
    for count in ("elections", "restores", "archived_hashes", "base_backups"):
        assert summary[count] > 6, count
    assert summary["archive_failures"] > 0
    assert summary["archive_gaps"] > 0


def test_a_seed_with_a_backup_has_the_same_events_under_any_hash_seed() -> None:
    first, second = (json.loads(sim("--seed", "2", *FAULTS, hash_seed=one).stdout) for one in ("1", "4711"))
    assert first["restores"] > 0
    assert first == second


def test_the_last_upload_of_a_former_leader_is_not_taken_for_a_rollback() -> None:
    cluster = SimulatedCluster(Options(seed=1, faults=frozenset({BACKUP})))
    for number in range(3):
        cluster.start(number)
    put(cluster, 0, b"a", b"1")
    cluster.run_for(2.0)
    old, archivers = cluster.leader(), cluster.archivers
    assert old is not None
    assert archivers is not None
    new = cluster.processes()[old.number - 1]
    archivers.bucket._failing["list"] = 1.0
    old.loop.run_in(old.replica.node.transfer_leader, new.replica.node.id)
    cluster.run_for(1.0)
    assert cluster.leader() is new
    old.loop.run_in(lambda: old.loop.create_task(archivers.archivers[old.replica].close()))
    cluster.run_for(1.0)
    archivers.bucket.calm()
    index = new.replica.state.index
    cluster.run_for(10.0)
    cluster.close()
    catalog = Catalog.read(archivers.bucket)
    assert len(catalog.timelines) == 1
    assert catalog.spans[-1].last.index > index


def test_only_later_seeds_draw_a_backup() -> None:
    def drawn(first: int) -> int:
        return sum(BACKUP in draw(seed, kinds=KINDS).faults for seed in range(first, first + 40))

    assert drawn(1) == 0 < drawn(SEEDS_WITHOUT_BACKUP + 1) < 20
