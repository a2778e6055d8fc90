"""What runbooks and installers do to a data directory has the effect that it has with etcd, or is refused."""

import contextlib
import resource
import shutil
from pathlib import Path

import pytest

from raftkv.client import ClientError
from tests.integration.cluster.store_files import contents
from tests.support.builders.restoring import raftctl, restore_flags
from tests.support.programs.processes import Cluster, Process, wait_log

ETCD_SEGMENT = "0000000000000000-0000000000000000.wal"


def exchange(new_one: Cluster, value: str) -> bytes | None:
    """Start the member, replace the value of a key, and stop it. Return the previous value."""
    new_one.start()
    with new_one.client() as client:
        found = client.get("key")
        client.put("key", value)
    new_one.members[0].stop()
    return found.value if found else None


def refusal(member: Process) -> str:
    before = contents(member.data)
    member.start()
    assert member.wait() == 1
    assert contents(member.data) == before
    return member.log().splitlines()[-1]


def create(directory: Path, *names: str) -> None:
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text("of another program")


def test_moving_member_away_resets_a_member_and_moving_it_back_restores_it(new_one: Cluster, tmp_path: Path) -> None:
    data = new_one.members[0].data
    exchange(new_one, "first")
    (data / "member").rename(tmp_path / "kept")
    assert exchange(new_one, "second") is None
    (tmp_path / "kept").rename(data / "member/member")
    assert "contains another directory `member`" in refusal(new_one.members[0])
    (data / "member/member").rename(tmp_path / "kept")
    shutil.rmtree(data / "member")
    (tmp_path / "kept").rename(data / "member")
    assert exchange(new_one, "third") == b"first"


def test_the_directory_member_is_refused_as_a_data_directory(new_one: Cluster) -> None:
    member = new_one.members[0]
    data = member.data
    exchange(new_one, "first")
    member.set_flag("--data-dir", str(data / "member"))
    assert "give its parent as --data-dir" in refusal(member)
    member.set_flag("--data-dir", str(data))
    assert exchange(new_one, "second") == b"first"

    for path in list((data / "member").iterdir()):
        path.rename(data / path.name)
    assert f"they belong in {data}/member: move them there" in refusal(member)
    for path in set(data.iterdir()) - {data / "member"}:
        path.rename(data / "member" / path.name)
    assert exchange(new_one, "") == b"second"


def test_a_restored_member_directory_replaces_the_data(new_one: Cluster, tmp_path: Path) -> None:
    data, copy = new_one.members[0].data, tmp_path / "copy"
    exchange(new_one, "good")
    assert raftctl("snapshot", "salvage", str(data), str(copy)).returncode == 0
    exchange(new_one, "bad")
    flags = (*restore_flags(new_one, 0), "--data-dir", str(tmp_path / "restored"))
    assert raftctl("snapshot", "restore", str(copy), *flags).returncode == 0
    shutil.rmtree(data / "member")
    (tmp_path / "restored/member").rename(data / "member")
    assert exchange(new_one, "") == b"good"


def test_files_of_other_programs_cause_a_warning_and_are_kept(new_one: Cluster) -> None:
    member = new_one.members[0]
    create(member.data, "config", "member_id", f"wal/{ETCD_SEGMENT}")
    exchange(new_one, "value")
    wait_log(member, f"ignoring other files in {member.data}: config, member_id, wal")
    assert exchange(new_one, "") == b"value"
    assert (member.data / "config").exists()


@pytest.mark.parametrize("log", ["member/wal", "wal"])
def test_the_data_of_etcd_is_refused_wherever_its_log_is(new_one: Cluster, log: str) -> None:
    member = new_one.members[0]
    create(member.data, "member/snap/db", f"{log}/{ETCD_SEGMENT}")
    assert f"`raftctl snapshot restore {member.data}/member/snap/db" in refusal(member)


@pytest.mark.parametrize("inner", ["", "member", "member/store"])
def test_a_restore_from_a_data_directory_names_salvage(new_one: Cluster, tmp_path: Path, inner: str) -> None:
    member, old = new_one.members[0], tmp_path / "old"
    create(old, "member/store/manifest")
    member.set_flag("--restore-from", str(old / inner))
    assert f"`raftctl snapshot salvage {old} salvaged.db`" in refusal(member)


def test_the_data_of_etcd_is_refused_beside_that_of_raftkv(new_one: Cluster) -> None:
    member = new_one.members[0]
    exchange(new_one, "value")
    create(member.data, "member/snap/db", f"member/wal/{ETCD_SEGMENT}")
    line = refusal(member)
    assert "holds etcd's data as well as that of raftkv" in line
    assert "`raftctl snapshot restore " in line


def test_a_member_without_file_descriptors_names_the_limit_and_restarts_intact(new_one: Cluster) -> None:
    member = new_one.members[0]
    new_one.start()
    with new_one.client() as client:
        client.put("key", "value")
        resource.prlimit(member.pid, resource.RLIMIT_NOFILE, (3, 3))
        with contextlib.suppress(ClientError):
            client.admin.defragment(timeout=5)
    assert member.wait() == 1
    line = member.log().splitlines()[-1]
    assert "raise the limit on open files" in line
    assert "Check the disk" not in line
    assert exchange(new_one, "") == b"value"
