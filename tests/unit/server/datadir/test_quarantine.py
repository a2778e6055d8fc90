"""Quarantined files: few of those that were damaged, and all of those that differed, also across power failures."""

import contextlib

from raftkv.server.datadir.quarantine import DAMAGED, DIFFERED, LIMIT, LOST, REASON, Quarantine
from raftkv.simulation.world.disk import FaultyDisk, PowerCut


def store(disk: FaultyDisk, *names: str) -> list[str]:
    paths = [f"/m/store/{name}" for name in names]
    for path in paths:
        file = disk.create(path, 0)
        file.write(0, path.encode())
        file.sync()
    disk.sync_directory("/m/store")
    return paths


def test_only_the_newest_damaged_files_stay_but_every_store_that_differed() -> None:
    disk = FaultyDisk()
    quarantine = Quarantine(disk, "/m")
    differed = [quarantine.add(DIFFERED, store(disk, "manifest", "a.seg"), "differs") for _ in range(LIMIT + 1)]
    damaged = [quarantine.add(DAMAGED, store(disk, "manifest"), "damaged") for _ in range(LIMIT + 2)]
    assert quarantine.directories(DAMAGED) == damaged[-LIMIT:]
    assert quarantine.directories(DIFFERED) == differed
    assert all(disk.list(path) == ["a.seg", "manifest", REASON] for path in differed)
    assert disk.read(f"{differed[0]}/{REASON}") == b"differs\n"
    assert disk.list("/m/store") == []


def test_an_interrupted_move_loses_nothing_and_continues_in_the_same_directory() -> None:
    interrupted = 0
    for seed in range(60):
        disk = FaultyDisk(seed)
        quarantine, paths = Quarantine(disk, "/m"), store(disk, "manifest", "a.seg", "b.seg")
        disk.cut_power(after=seed % 15)
        with contextlib.suppress(PowerCut):
            quarantine.add(DIFFERED, paths, "differs")
        disk.crash()
        if left := disk.list("/m/store"):
            interrupted += quarantine.unfinished(DIFFERED) is not None
            quarantine.add(DIFFERED, [f"/m/store/{name}" for name in left], "differs")
        (directory,) = quarantine.directories(DIFFERED)
        assert [disk.read(path.replace("/m/store", directory)).decode() for path in paths] == paths
    assert interrupted


def test_a_directory_that_is_half_removed_does_not_count_as_an_interrupted_move() -> None:
    """A member would take its data for lost."""
    for seed in range(120):
        disk = FaultyDisk(seed)
        quarantine = Quarantine(disk, "/m")
        for kind in (LOST, *[DAMAGED] * (LIMIT - 1)):
            quarantine.add(kind, store(disk, "manifest", "z.wal"), "reason")
        paths = store(disk, "manifest")
        disk.cut_power(after=seed % 20)
        with contextlib.suppress(PowerCut):
            quarantine.add(DAMAGED, paths, "damaged")
        disk.crash()
        assert quarantine.unfinished(LOST) is None
