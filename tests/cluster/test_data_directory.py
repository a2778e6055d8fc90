"""What runbooks and installers do to a data directory has the effect that it has with etcd, or is refused."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.processes import Cluster, Process
from tests.support.restoring import raftctl, restore_flags

ETCD_SEGMENT = "0000000000000000-0000000000000000.wal"


@pytest.fixture
def one(tmp_path: Path) -> Iterator[Cluster]:
    members = Cluster(tmp_path, 1)
    try:
        yield members
    finally:
        members.kill()


def exchange(one: Cluster, value: str) -> bytes | None:
    """Start the member, replace the value of a key, and stop it. Return the previous value."""
    one.start()
    with one.client() as client:
        found = client.get("key")
        client.put("key", value)
    one.members[0].stop()
    return found.value if found else None


def refusal(member: Process) -> str:
    before = sorted(member.data.rglob("*"))
    member.start()
    assert member.wait() == 1
    assert sorted(member.data.rglob("*")) == before
    return member.log().splitlines()[-1]


def create(directory: Path, *names: str) -> None:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("of another program")


def test_moving_member_away_resets_a_member_and_moving_it_back_restores_it(one: Cluster, tmp_path: Path) -> None:
    data = one.members[0].data
    exchange(one, "first")
    (data / "member").rename(tmp_path / "kept")
    assert exchange(one, "second") is None
    (tmp_path / "kept").rename(data / "member/member")
    assert "contains another directory `member`" in refusal(one.members[0])
    (data / "member/member").rename(tmp_path / "kept")
    shutil.rmtree(data / "member")
    (tmp_path / "kept").rename(data / "member")
    assert exchange(one, "third") == b"first"


def test_a_restored_member_directory_replaces_the_data(one: Cluster, tmp_path: Path) -> None:
    data, copy = one.members[0].data, tmp_path / "copy.mdb"
    exchange(one, "good")
    shutil.copy(data / "member/store/data.mdb", copy)
    exchange(one, "bad")
    flags = (*restore_flags(one, 0), "--data-dir", str(tmp_path / "restored"), "--skip-hash-check")
    assert raftctl("snapshot", "restore", str(copy), *flags).returncode == 0
    shutil.rmtree(data / "member")
    (tmp_path / "restored/member").rename(data / "member")
    assert exchange(one, "") == b"good"


def test_files_of_other_programs_cause_a_warning_and_are_kept(one: Cluster) -> None:
    member = one.members[0]
    create(member.data, "config", "member_id", f"wal/{ETCD_SEGMENT}")
    exchange(one, "value")
    assert f"ignoring other files in {member.data}: config, member_id, wal" in member.log()
    assert exchange(one, "") == b"value"
    assert (member.data / "config").exists()


@pytest.mark.parametrize("log", ["member/wal", "wal"])
def test_the_data_of_etcd_is_refused_wherever_its_log_is(one: Cluster, log: str) -> None:
    member = one.members[0]
    create(member.data, "member/snap/db", f"{log}/{ETCD_SEGMENT}")
    assert f"`raftctl snapshot restore {member.data}/member/snap/db" in refusal(member)


def test_the_data_of_etcd_is_refused_beside_that_of_raftkv(one: Cluster) -> None:
    member = one.members[0]
    exchange(one, "value")
    create(member.data, "member/snap/db", f"member/wal/{ETCD_SEGMENT}")
    line = refusal(member)
    assert "holds etcd's data as well as that of raftkv" in line
    assert "`raftctl snapshot restore " in line


def test_the_layout_of_older_versions_is_used_unless_there_is_a_member_directory(one: Cluster) -> None:
    member = one.members[0]
    exchange(one, "value")
    for part in list((member.data / "member").iterdir()):
        part.rename(member.data / part.name)
    assert "contains another directory `member`" in refusal(member)
    create(member.data, "member/snap/db")
    assert "holds etcd's data as well as that of raftkv" in refusal(member)
    shutil.rmtree(member.data / "member")
    assert exchange(one, "") == b"value"
    assert not (member.data / "member").exists()
    assert "has the layout of an older version" in member.log()
