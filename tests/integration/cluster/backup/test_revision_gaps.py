"""Revisions do not go back: a restore and a forced start leave a gap, and keep the history before it.

Guarantees: unique-revisions.
"""

import json
import re
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.client import Client, WatchCompacted
from raftkv.client.rpcs import TXN
from raftkv.pb.rpc_pb2 import TxnRequest
from raftkv.testing import until
from tests.support.builders.restoring import all_keys, changes, restore_flags, restored
from tests.support.membership import add
from tests.support.programs.processes import CALL_SECONDS, Cluster, cluster, wait_log
from tests.support.programs.zygote import raftctl

SAVED, LOST = 11, 31
"""The last revision that survives, and the last one that clients have seen."""
END = SAVED + 10**9


def write(client: Client, last: int) -> None:
    """Put the number of each revision up to `last`."""
    for revision in range(client.admin.status().revision + 1, last + 1):
        assert client.put("key", str(revision)) == revision


def refusal(client: Client, first: int) -> int:
    """Return the compacted revision with which a watch from a revision is canceled."""
    with pytest.raises(WatchCompacted) as error, client.watch("key", start_revision=first) as watch:
        watch.next_batch(CALL_SECONDS)
    return error.value.compact_revision


def check_gap(client: Client) -> None:
    """Check the history on both sides of the gap, and put one more key."""
    revision = client.put("key", "new")
    assert revision > END
    for kept in (2, SAVED):
        assert client.get("key", revision=kept).value == b"%d" % kept
    assert all_keys(client, END) == all_keys(client, SAVED)
    for skipped in (SAVED + 1, LOST, END - 1):
        with pytest.raises(errors.Compacted):
            client.get("key", revision=skipped)
        with pytest.raises(errors.Compacted):
            client.call(TXN, TxnRequest(success=[{"request_range": {"key": b"key", "revision": skipped}}]))
        with pytest.raises(errors.Compacted):
            client.admin.hash_keys(revision=skipped)
    for first in (SAVED + 2, LOST + 1, END - 1):
        assert refusal(client, first) == END
    since = list(range(END + 1, revision + 1))
    for first in (2, SAVED, SAVED + 1, END, END + 1):
        assert [one.revision for one in changes(client, first, revision)] == [*range(first, SAVED + 1), *since]


@pytest.fixture(scope="module")
def file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("old")
    with cluster(directory, 1) as running, running.client() as client:
        write(client, SAVED)
        client.admin.save_snapshot(directory / "saved.db")
    return directory / "saved.db"


def test_the_gap_survives_a_crash_and_reaches_a_new_member(file: Path, tmp_path: Path) -> None:
    with restored(tmp_path, 1, file) as running, running.client() as client:
        assert client.admin.status().revision == END
        check_gap(client)
        running.kill()
        running.start()
        check_gap(client)
        added, _ = add(running, client, "m1")
        running.wait_ready(added)
        wait_log(added, "continues from a snapshot")
        with added.client() as other:
            check_gap(other)


@pytest.mark.parametrize("writes", [0, 1])
def test_the_gap_survives_a_snapshot_file(file: Path, tmp_path: Path, writes: int) -> None:
    again = tmp_path / "again.db"
    with restored(tmp_path / "first", 1, file) as running, running.client() as client:
        write(client, END + writes)
        client.admin.save_snapshot(again)
    status = json.loads(raftctl("snapshot", "status", str(again), "-w", "json").stdout)
    assert (status["revision"], status["totalKey"]) == (END + writes, 1)
    skipped = raftctl("get", "key", "--from", str(again), "--rev", str(LOST))
    assert (skipped.status, f"use --rev {SAVED}," in skipped.stderr) == (1, True), skipped.stderr
    with restored(tmp_path / "second", 1, again, "--bump-revision", "0") as running, running.client() as client:
        check_gap(client)
    with restored(tmp_path / "third", 1, again) as running, running.client() as client:
        revision = client.put("key", "new")
        assert revision == END + writes + 10**9 + 1
        assert (refusal(client, LOST), refusal(client, END + writes + 2)) == (END, revision - 1)
        assert [one.revision for one in changes(client, END + writes + 1, revision)] == [revision]


def test_the_gap_survives_an_archive(file: Path, tmp_path: Path) -> None:
    url, exported = f"file://{tmp_path}/archive", tmp_path / "exported.db"
    with Cluster(tmp_path / "first", 1, "--backup-url", url) as running:
        assert raftctl("snapshot", "restore", str(file), *restore_flags(running, 0)).status == 0
        running.start()
        with running.client() as client:
            write(client, END + 3)
        export = ("backup", "export", url, str(exported), "--rev", str(END + 3))
        until(lambda: raftctl(*export).status == 0, "the writes are archived")
    with restored(tmp_path / "second", 1, exported, "--bump-revision", "0") as running, running.client() as client:
        check_gap(client)


def test_a_compaction_within_the_gap_is_accepted(file: Path, tmp_path: Path) -> None:
    with restored(tmp_path, 1, file) as running, running.client() as client:
        for revision in (SAVED + 1, LOST):
            client.admin.compact(revision, physical=True)
            assert refusal(client, SAVED) == refusal(client, revision + 1) == END
            with pytest.raises(errors.Compacted):
                client.get("key", revision=revision)
        assert client.get("key", revision=END).value == b"%d" % SAVED
        client.admin.save_snapshot(tmp_path / "compacted.db")
    assert f"use --rev {END}," in raftctl("get", "key", "--from", str(tmp_path / "compacted.db"), "--rev", "2").stderr


def test_the_suggested_bump_keeps_a_second_restore_above_the_first(file: Path, tmp_path: Path) -> None:
    note = raftctl("snapshot", "restore", str(file), "--data-dir", str(tmp_path / "first")).stderr
    (bump,) = re.findall(r"needs a larger bump.*(--bump-revision \d+)", note)
    with restored(tmp_path, 1, file, *bump.split()) as running, running.client() as client:
        assert refusal(client, END + 100) == END + 10**9


def test_raftctl_tells_a_gap_from_a_compaction(file: Path, tmp_path: Path) -> None:
    with restored(tmp_path, 1, file) as running, running.client() as client:
        write(client, END + 1)

        def run(*arguments: str) -> str:
            done = raftctl("--endpoints", running.endpoints, *arguments)
            return done.stdout.decode() + done.stderr

        assert "never been compacted" not in run("doctor")
        history = run("history", "key")
        assert all(f"revision {one}" in history.lower() for one in (2, SAVED, END + 1)), history
        assert f"has skipped revision {LOST}" in run("revert", "key", "--rev", str(LOST), "--yes")
        client.admin.compact(5)
        assert f"has skipped revision {LOST}" in run("revert", "key", "--rev", str(LOST), "--yes")
        assert "the oldest one left is 5:" in run("revert", "key", "--rev", "3", "--yes")


def test_running_clients_notice_a_restore(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running, running.client() as client, client.mirror(prefix="key") as mirror:
        (member,), saved = running.members, tmp_path / "saved.db"
        write(client, SAVED)
        client.admin.save_snapshot(saved)
        write(client, LOST)
        with client.lock("lock") as held:
            token = held.token
        until(lambda: list(mirror.values()) == [b"%d" % LOST], "the mirror has the last value")
        member.kill()
        member.set_flag("--data-dir", f"{member.data}-restored")
        assert raftctl("snapshot", "restore", str(saved), *restore_flags(running, 0)).status == 0
        running.start()
        until(lambda: list(mirror.values()) == [b"%d" % SAVED], "the mirror has dropped the lost value")
        with client.lock("lock") as held:
            assert held.token > token


def test_a_forced_start_of_a_lagging_member_leaves_a_gap(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as running:
        lagging, other, _ = running.members
        with lagging.client() as client:
            write(client, SAVED)
        lagging.stop()
        with other.client() as client:
            running.wait_ready(other)
            write(client, LOST)
        running.kill()
        lagging.arguments.append("--force-new-cluster")
        for _ in range(2):
            # The second start replays the log, and ignores the flag.
            lagging.start()
            running.wait_ready(lagging)
            with lagging.client() as client:
                check_gap(client)
            lagging.kill()
        salvaged = tmp_path / "salvaged.db"
        assert raftctl("snapshot", "salvage", str(lagging.data), str(salvaged)).status == 0
    with restored(tmp_path / "new", 1, salvaged, "--bump-revision", "0") as running, running.client() as client:
        check_gap(client)
