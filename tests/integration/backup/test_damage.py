"""Objects are damaged or deleted. The leader reports that, takes a new base backup, and verifies it.

Guarantees: exact-restores.
"""

from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.backup.archive import Bucket, Catalog
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archiver import Problem
from raftkv.testing import until
from tests.integration.backup.operating import (
    ExportRefused,
    check_backup_works,
    export,
    flags,
    key_file,
    logged,
    reported,
    timeline_of,
    wait_checked,
)
from tests.integration.cluster.archives import metric, put, wait_archived
from tests.support.programs.processes import cluster, wait_log
from tests.support.remedies import attempt, quoted, run

DAMAGES: dict[str, Callable[[bytes], bytes]] = {
    "emptied": lambda data: b"",
    "truncated": lambda data: data[: len(data) // 2],
    "flipped": lambda data: data[:20] + bytes([data[20] ^ 1]) + data[21:],
}


def in_ci(chosen: str) -> list[object]:
    """Return all damages as parameters, of which the others are soak tests."""
    return [pytest.param(one, marks=() if one == chosen else pytest.mark.soak) for one in DAMAGES]


def segments_with(bucket: Bucket, revision: int) -> list[str]:
    """Return the log segments that may hold a revision. An interrupted merge leaves several."""
    (timeline,) = Catalog.read(bucket).timelines.values()
    return [one.name for one in timeline.changes if one.last.revision >= revision]


@pytest.mark.parametrize("damage", in_ci("emptied"))
def test_the_only_base_backup_is_damaged(damage: str, bucket: Bucket, tmp_path: Path) -> None:
    """The archive is not encrypted, so the cluster verifies it without help."""
    with cluster(tmp_path, 1, *flags(bucket, key=None)) as running:
        (member,) = running.members
        wait_checked(member, put(running, "before"))
        (name,) = (name for name in bucket.list() if "-base-" in name)
        bucket.put(name, DAMAGES[damage](bucket.get(name)))
        during = put(running, "during")

        line = reported(member, Problem.DAMAGED, name)
        wait_log(member, "archived a base backup", 2)
        wait_archived(bucket, during)
        assert export(bucket).keys() == {b"before", b"during"}
        run(running, quoted(line, "raftctl backup list"))
        assert "or delete it" in line
        bucket.delete([name])
        wait_checked(member, during, "verified")
        check_backup_works(running, bucket)


@pytest.mark.parametrize("damage", in_ci("flipped"))
def test_a_log_segment_is_damaged(damage: str, bucket: Bucket, tmp_path: Path) -> None:
    """The archive is encrypted, so the cluster finds the damage without a key, and the operator verifies."""
    with cluster(tmp_path, 1, *flags(bucket)) as running, key_file() as identity:
        (member,) = running.members
        wait_archived(bucket, 1)
        lost = put(running, "k", "lost")
        last = put(running, "k", "last")
        wait_archived(bucket, last)
        # A running leader could replace the segments with a merged one meanwhile.
        member.stop()
        intact = {name: bucket.get(name) for name in segments_with(bucket, lost)}
        for name, data in intact.items():
            bucket.put(name, DAMAGES[damage](data))
        running.start()

        reported(member, Problem.DAMAGED, "Replace the object with an intact copy")
        wait_checked(member, last)
        assert export(bucket) == {b"k": b"last"}
        with pytest.raises(ExportRefused, match="is damaged"):
            export(bucket, "--rev", str(lost))
        assert metric(member, "verified_revision") == 0

        for name, data in intact.items():
            bucket.put(name, data)
        check_backup_works(running, bucket)
        assert export(bucket, "--rev", str(lost)) == {b"k": b"lost"}

        def verified() -> bool:
            attempt(running, f"raftctl backup verify {bucket.url} --identity {identity}")
            return metric(member, "verified_revision") >= last

        until(verified, "the cluster learns of the operator's verification", pause=1)


@pytest.mark.parametrize("kind", ["base", pytest.param("changes", marks=pytest.mark.soak)])
def test_objects_are_deleted(kind: str, bucket: Bucket, tmp_path: Path) -> None:
    """A lifecycle rule of the bucket, or a job that removes old files, would do this."""
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        (member,) = running.members
        wait_checked(member, 1)
        wait_checked(member, put(running, "before"))
        if kind == "changes":
            member.stop()
        bucket.delete([name for name in bucket.list() if f"-{kind}-" in name or name.endswith("-manifest")])
        running.start()
        wait_log(member, "archived a base backup", 2)
        check_backup_works(running, bucket)
        assert metric(member, "oldest_revision") == 2
        assert f"{timeline_of(member)}-manifest" in bucket.list()
        if kind == "base":
            wait_log(member, "the backup has a gap")
            assert metric(member, "gaps_total") == 1


@pytest.mark.soak
@pytest.mark.parametrize("storage", ["directory"], indirect=True)
def test_deleted_objects_are_put_back(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        (member,) = running.members
        wait_checked(member, 1)
        first = put(running, "k", "first")
        wait_checked(member, put(running, "k", "second"))
        copies = {name: bucket.get(name) for name in bucket.list() if "-base-" in name}
        bucket.delete([*copies])
        wait_log(member, "Put them back if you have copies")
        with pytest.raises(ExportRefused):
            export(bucket, "--rev", str(first))
        for name, data in copies.items():
            bucket.put(name, data)
        check_backup_works(running, bucket)
        assert export(bucket, "--rev", str(first)) == {b"k": b"first"}


@pytest.mark.soak
def test_the_label_is_damaged(bucket: Bucket, tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *flags(bucket)) as running:
        wait_archived(bucket, 1)
        bucket.put(LABEL, DAMAGES["truncated"](bucket.get(LABEL)))
        line = logged(running.members[0], Problem.MISSING, "has a damaged label")
        put(running, "during")
        run(running, quoted(line, "raftctl backup init"))
        check_backup_works(running, bucket)
