"""After an operator's mistake, a member stops with the cause and the remedy, and without a traceback."""

import shutil
from pathlib import Path

import pytest

from raftkv.pb import log_pb2
from raftkv.raft import EntryKind
from raftkv.testing import until
from tests.integration.cluster.store_files import append_to_log, flush
from tests.support.builders.restoring import raftctl, restore_flags
from tests.support.programs.processes import START_SECONDS, Cluster, Process, cluster, wait_log
from tests.support.remedies import attempt, quoted, restore_all


def last_words(member: Process) -> str:
    """Wait until a member has failed, and return its last line."""
    assert member.wait() == 1, member.log()
    assert "Traceback" not in member.log()
    return member.log().splitlines()[-1]


def write(member: Process, count: int) -> None:
    with member.client() as client:
        for number in range(count):
            client.put("k", str(number))


def save(member: Process, path: Path) -> None:
    with member.client() as client:
        client.admin.save_snapshot(path)


def restore(running: Cluster, place: int, path: Path, *flags: str) -> None:
    """Restore a member with the token that it had before, and so with the same IDs."""
    shutil.rmtree(running.members[place].data, ignore_errors=True)
    done = raftctl("snapshot", "restore", str(path), *restore_flags(running, place, "etcd-cluster"), *flags)
    assert done.returncode == 0, done.stderr


def test_a_majority_that_was_rolled_back_is_told_to_delete_nothing(tmp_path: Path) -> None:
    """The copies share their history ID with the third member, so only the logs show the conflict."""
    with cluster(tmp_path, 3) as running:
        *restored, old = running.members
        running.kill()
        for member in restored:
            shutil.copytree(member.data, tmp_path / f"{member.name}.copy")
        running.start()
        write(old, 20)
        with old.client() as client:
            old_term = client.admin.status().raft_term
        # Otherwise its log might not say that the last write is committed.
        flush(old)
        running.kill()
        for member in restored:
            shutil.rmtree(member.data)
            shutil.copytree(tmp_path / f"{member.name}.copy", member.data)
            member.start()
        for member in restored:
            running.wait_ready(member)

        def has_later_term() -> bool:
            leader = running.leader()
            with leader.client() as client:
                if client.admin.status().raft_term > old_term:
                    return True
                other = next(member for member in restored if member is not leader)
                client.admin.move_leader(other.member_id)
            return False

        until(has_later_term, "the old member cannot lead", START_SECONDS)
        old.start()
        # Either the leader sees the old log first, or the old member sees that it differs.
        stopped = until(lambda: [one for one in running.members if not one.running()], "a member stops", START_SECONDS)
        assert "conflicting histories" in last_words(stopped[0])
        assert "Delete nothing yet" in last_words(stopped[0])

        command = quoted(last_words(stopped[0]), "raftctl snapshot salvage")
        running.kill()
        # No other member is there to show the conflict again.
        stopped[0].start()
        assert "conflicting histories: an earlier run" in last_words(stopped[0])
        # One stray member must not cost the others a restore.
        for member in restored:
            mark = member.data / "member/wal/conflicts"
            if mark.exists():
                member.start()
                assert last_words(member).endswith(f"and delete {mark}")
                mark.unlink()
            member.start()
        for member in restored:
            running.wait_ready(member)
        running.kill()
        for member in running.members:
            done = attempt(running, command.replace("DATA_DIR FILE", f"{member.data} {tmp_path}/{member.name}.db"))
            # The old member may first have found that its state differs.
            assert done.status == 0 or b"has differed" in done.stdout + done.stderr.encode(), done.stderr
        restore_all(running, tmp_path / f"{old.name}.db")
        with running.client() as client:
            assert client.get("k").value == b"19"


def test_members_restored_with_different_bumps_are_strangers(tmp_path: Path) -> None:
    (tmp_path / "old").mkdir()
    with cluster(tmp_path / "old", 1) as old:
        save(old.members[0], tmp_path / "s.db")
    running = Cluster(tmp_path, 3)
    *majority, bumped = running.members
    try:
        for place, member in enumerate(majority):
            restore(running, place, tmp_path / "s.db")
            member.start()
        restore(running, 2, tmp_path / "s.db", "--bump-revision", "1000", "--mark-compacted")
        for member in majority:
            running.wait_ready(member)
        bumped.start()
        wait_log(bumped, "restored from different snapshots or with different flags")
        restore_all(running, tmp_path / "s.db")
        write(bumped, 1)
    finally:
        running.close()


@pytest.mark.parametrize("kind", [EntryKind.NORMAL, EntryKind.CONF_CHANGE])
def test_a_member_with_the_log_of_a_newer_version_is_told_to_upgrade(tmp_path: Path, kind: EntryKind) -> None:
    # Field 100000, which no message has.
    unknown = b"\x82\xea\x30\x00"
    batch = log_pb2.Batch(proposals=[log_pb2.Proposal.FromString(unknown)]).SerializeToString()
    with cluster(tmp_path, 1) as running:
        member = running.members[0]
        member.stop()
        append_to_log(member, kind, batch if kind is EntryKind.NORMAL else unknown)
        member.start()
        assert "upgrade this member" in last_words(member)
