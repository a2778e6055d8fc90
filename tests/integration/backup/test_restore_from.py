"""--restore-from on real processes: one cluster comes of it, once, whatever crashes or is forgotten.

Tests of the protocol restore a file, because that has no timeline to watch.
"""

import os
import re
import shutil
import signal
from collections.abc import Iterable
from pathlib import Path

import pytest

from raftkv.backup.archive import Bucket, Catalog, open_bucket
from raftkv.backup.archive.manifests import read_manifests
from raftkv.backup.archive.names import LABEL
from raftkv.backup.archive.revisions import REVISION_MARGIN
from raftkv.client import ClientError, rpcs
from raftkv.pb import rpc_pb2
from raftkv.pb.log_pb2 import Ancestry
from raftkv.server.config import Config
from raftkv.server.restore.history import RestoreHistory
from raftkv.server.restore.source import RestoreSource
from raftkv.testing import until
from tests.integration.cluster.archives import writing
from tests.integration.cluster.store_files import Failpoints
from tests.support.lost_cluster import KEY, archive_of_a_lost_cluster, archived, shorten_silences
from tests.support.processes import Cluster, Process, cluster, wait_log
from tests.support.remedies import refusal
from tests.support.zygote import raftctl

START = 5_000_000_000
INSTALLING = ("restore-decided", "restore-recorded", "restore-moving", "restore-installed")


@pytest.fixture(scope="module")
def lost(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("lost")
    archive_of_a_lost_cluster(directory, f"file://{directory}/archive")
    return directory


@pytest.fixture
def from_file(lost: Path, tmp_path: Path) -> tuple[str, ...]:
    return "--restore-from", str(shutil.copy(lost / "good.db", tmp_path)), "--restore-start-revision", str(START)


@pytest.fixture
def url(bucket: Bucket, lost: Path) -> str:
    for path in (lost / "archive" / LABEL, *(lost / "archive").glob("[!.]*")):
        bucket.put(path.name, path.read_bytes())
    return bucket.url


def state(members: Iterable[Process]) -> tuple[bytes, int, int]:
    """Return the value of `KEY`, the revision and the cluster ID, on which the members must agree."""
    found = set()
    for member in members:
        with member.client() as client:
            read = until(lambda: client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=KEY.encode())), f"{member} serves")
        found.add((read.kvs[0].value, read.header.revision, read.header.cluster_id))
    (only,) = found
    return only


def wipe(*members: Process) -> None:
    for member in members:
        member.kill()
        shutil.rmtree(member.data, ignore_errors=True)
        member.log_file.unlink()


def has_log(member: Process) -> bool:
    return any(member.data.glob("member/wal/*.wal"))


def start(*members: Process) -> None:
    for member in members:
        member.start()


def refused(group: Cluster, problem: str) -> str:
    """Start all members, which must create no data, and return the last line of the first one that exits."""
    start(*group.members)
    until(lambda: any(has_log(one) or not one.running() for one in group.members), "a member refuses the restore")
    group.kill()
    assert not any(map(has_log, group.members))
    line = next(one for one in group.members if one.exit_status == 1).log().splitlines()[-1]
    assert re.search(problem, line), line
    return line


def follow(advice: str, group: Cluster) -> str:
    """Give every member the flag with which a refusal ends, and return its value."""
    flag, value = advice.split()[-2:]
    for member in group.members:
        member.set_flag(flag, value)
    return value


def test_an_archive_is_restored_once_for_each_token(url: str, tmp_path: Path) -> None:
    parent = archived(url, 3).timeline
    with cluster(tmp_path, 3, "--restore-from", url, "--backup-url", url) as three:
        value, revision, first_id = state(three.members)
        assert (value, revision) == (b"bad", 3 + REVISION_MARGIN)
        with three.client() as client:
            with pytest.raises(ClientError, match="compacted"):
                client.range(KEY, revision=revision - 1)
            revision = until(lambda: client.put(KEY, "later"), "a write succeeds")
        child = archived(url, revision).timeline
        manifest = read_manifests(open_bucket(url), [child])[child]
        assert manifest.ancestry == Ancestry(root=parent, parent=parent, revision=3, restored=True)

        three.stop()
        wipe(*three.members)
        shorten_silences(url)
        advice = refused(three, f"already founded cluster {first_id:x}")
        token = follow(advice, three)
        three.start()
        value, second_revision, second_id = state(three.members)
        assert (value, second_id != first_id) == (b"later", True)
        assert second_revision >= revision + REVISION_MARGIN

        archived(url, second_revision)
        wipe(*three.members)
        advice = refused(three, "token is used up")
        assert follow(advice, three) != token
        assert len(Catalog.read(open_bucket(url)).restores) == 2


def test_a_growing_timeline_needs_a_token(bucket: Bucket, tmp_path: Path) -> None:
    url = bucket.url
    (tmp_path / "old").mkdir()
    with cluster(tmp_path / "old", 1, "--backup-url", url) as old, Cluster(tmp_path, 3, "--restore-from", url) as three:
        with old.client() as client:
            archived(url, client.put(KEY, "live"))
        with writing(old):
            advice = refused(three, "still grows")
            follow(advice, three)
            # The last member reads a later end of the timeline than the others.
            first, _, last = three.members
            points = Failpoints(last)
            points.set("restore-prepared=delay(600)")
            start(*three.members)
            until(lambda: all((one.data / "member/prepared/offer").exists() for one in (first, last)), "both offer")
            last.kill()
            points.set("")
            archived(url, archived(url, 1).last.revision + 1)
            three.start()
        assert state(three.members)[0] == b"live"
        wipe(*three.members)
        refused(three, "token is used up")


def test_members_agree_on_a_timeline_that_has_stopped_growing(lost: Path, tmp_path: Path) -> None:
    archive = shutil.copytree(lost / "archive", tmp_path / "archive")
    config = Config(restore_from=f"file://{archive}")
    history = RestoreHistory(config, RestoreSource(config))
    token = history.live_token(history.survey())
    (timeline,) = Catalog.read(open_bucket(config.restore_from)).timelines.values()
    with Cluster(tmp_path, 2, "--restore-from", config.restore_from, "--restore-token", token) as two:
        for name in timeline.sizes.keys() - {*timeline.base_backups[0].names}:
            (archive / name).unlink()
        coordinator, other = two.members
        points = Failpoints(coordinator)
        points.set("restore-prepared=delay(600)")
        start(*two.members)
        until((other.data / "member/prepared/offer").exists, "the early end is offered")
        coordinator.kill()
        points.set("")
        shutil.copytree(lost / "archive", archive, dirs_exist_ok=True, ignore=lambda *_: os.listdir(archive))
        two.start()
        assert state(two.members)[0] == b"bad"


@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.soak)])
def test_members_may_crash_at_every_step(from_file: tuple[str, ...], tmp_path: Path, size: int) -> None:
    def crash(member: Process, step: str) -> None:
        points[member].set(f"{step}=exit")
        member.start()
        assert member.wait() == -signal.SIGKILL, member.log()
        points[member].set("")

    with Cluster(tmp_path, size, *from_file) as group:
        points = {member: Failpoints(member) for member in group.members}
        coordinator, *others = group.members
        start(*others)
        for step in ("restore-rebuilding", "restore-prepared", *INSTALLING):
            crash(coordinator, step)
        # Only the coordinator knows the decision, so the others must keep their offers while it is down.
        group.kill()
        others[0].set_flag("--restore-from", "")
        assert "unfinished restore" in refusal(others[0])
        others[0].set_flag(*from_file[:2])
        for member in others:
            member.log_file.unlink()
            member.start()
            wait_log(member, f"no answer from member {coordinator}")
        group.kill()
        early_copy = shutil.copytree(others[0].data, tmp_path / "copy")

        coordinator.start()
        for step in INSTALLING:
            crash(others[0], step)
        # Any member that has its data passes the decision on.
        coordinator.kill()
        start(*others)
        assert state(others)[:2] == (b"good", START)
        group.start()
        assert state(group.members)[:2] == (b"good", START)
        assert not any(tmp_path.glob("m*/member/prepared"))
        assert len(Catalog.read(open_bucket(f"file://{tmp_path}/good.db.restores")).restores) == 1

        # A copy of the offer must not let a member vote twice.
        wipe(others[0])
        early_copy.replace(others[0].data)
        others[0].start()
        wait_log(others[0], "has data of cluster")
        assert not has_log(others[0])


def test_members_that_differ_wait_until_they_agree(from_file: tuple[str, ...], lost: Path, tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as three:
        first, second, third = three.members
        first.arguments += from_file
        first.start()
        wait_log(first, "no answer from member")
        start(second, third)
        for member in (second, third):
            wait_log(member, "has --restore-from: give it to all members")
        wait_log(first, "was started without --restore-from")
        for member in (second, third):
            member.stop()
            member.arguments += from_file

        third.set_flag("--restore-start-revision", "1000")
        start(second, third)
        wait_log(first, "has --restore-start-revision '1000'")
        third.stop()
        third.set_flag(*from_file[2:])
        third.set_flag("--restore-from", str(shutil.copy(lost / "bad.db", tmp_path)))
        third.start()
        wait_log(first, f"member {third} has rebuilt revision 3")
        assert not any(map(has_log, three.members))

        third.stop()
        third.set_flag("--restore-from", str(shutil.copy(lost / "good.db", tmp_path / "own copy.db")))
        three.start()
        assert state(three.members)[:2] == (b"good", START)


def test_a_forgotten_flag_never_rewinds_or_splits(from_file: tuple[str, ...], tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *from_file) as three:
        first, second, survivor = three.members
        with three.client() as client:
            until(lambda: client.put(KEY, "later"), "a write succeeds")
        cluster_id = state(three.members)[2]

        added = three.add_member()
        assert state(three.members)[::2] == (b"later", cluster_id)
        three.remove_member(added)

        wipe(first)
        first.start()
        wait_log(first, "use --auto-rejoin")
        first.stop()
        first.set_flag("--auto-rejoin", "true")
        three.start()
        assert state(three.members)[::2] == (b"later", cluster_id)

        survivor.kill()
        wipe(first, second)
        start(first, second)
        for member in (first, second):
            wait_log(member, f"waiting to restore: no answer from member {survivor}")
        # None of the flags is read on a member that has data.
        arguments = list(survivor.arguments)
        survivor.arguments += ["--restore-from=ftp://x", "--restore-time=never", "--restore-identity=/missing"]
        survivor.start()
        for member in (first, second):
            wait_log(member, f"has data of cluster {cluster_id:x}")
            assert not has_log(member)

        # Without the flag, a member derives other IDs than the cluster has, and must still be recognised.
        second.stop()
        second.arguments = [word for word in second.arguments if word not in from_file]
        assert "knows that it took part" in refusal(second)
        # That also holds while the only member with data waits for a repair.
        survivor.kill()
        old_data = shutil.copytree(survivor.data, tmp_path / "old")
        shutil.rmtree(survivor.data / "member/store")
        survivor.start()
        wait_log(survivor, "fetching a store from another member")
        wipe(second)
        assert "knows that it took part" in refusal(second)

        three.kill()
        wipe(survivor)
        survivor.arguments, second.arguments = arguments, [*second.arguments, *from_file]
        for problem in ("already founded", f"cannot start at revision {START}"):
            advice = refused(three, problem)
            follow(advice, three)
        three.start()
        assert state(three.members)[:2] == (b"good", START + REVISION_MARGIN)

        wipe(survivor)
        old_data.replace(survivor.data)
        survivor.start()
        wait_log(survivor, "refused messages from member")
        assert state([first, second])[0] == b"good"


def test_a_forgotten_flag_lets_a_single_member_get_a_second_voter(from_file: tuple[str, ...], tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, *from_file) as two:
        first, second = two.members
        first.set_flag("--initial-cluster", f"{first.name}={first.peer_url}")
        first.start()
        before = state([first])
        with first.client() as client:
            client.admin.add_member(second.peer_url)
        # Now there is no leader until the new member votes.
        first.kill()
        second.set_flag("--initial-cluster-state", "existing")
        start(first, second)
        assert state(two.members) == before


def test_a_read_only_source_needs_another_place_for_the_record(from_file: tuple[str, ...], tmp_path: Path) -> None:
    # Unlike permissions, a dangling link also keeps root from writing.
    (tmp_path / "good.db.restores").symlink_to(tmp_path / "missing/records")
    url = f"file://{tmp_path}/archive"
    with Cluster(tmp_path, 1, *from_file, "--backup-url", url) as one:
        refused(one, "cannot be recorded.*raftctl backup init")
        assert raftctl("backup", "init", url).status == 0
        one.start()
        wipe(*one.members)
        refused(one, "already founded")


def test_sigterm_ends_a_replay(from_file: tuple[str, ...], tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *from_file) as one:
        (member,) = one.members
        points = Failpoints(member)
        points.set("restore-rebuilding=delay(600)")
        member.start()
        until((member.data / "member/prepared/store").exists, "the replay has begun")
        until(lambda: member.responds("/livez"), "the member is alive")
        member.stop()
        points.set("")
        one.start()
        assert state(one.members)[0] == b"good"


def test_the_flags_that_export_prints_restore_the_same_point(lost: Path, tmp_path: Path) -> None:
    url = f"file://{shutil.copytree(lost / 'archive', tmp_path / 'archive')}"
    printed = raftctl("backup", "export", url, str(tmp_path / "unused.db"), "--rev", "2").stdout.decode()
    (flags,) = re.findall(r"^  (--restore-from .*)", printed, re.MULTILINE)
    with Cluster(tmp_path, 1, *flags.split(), "--restore-rev=9") as one:
        refused(one, r"does not cover revision 9.*\(--restore-rev 3\)")
        one.members[0].arguments.remove("--restore-rev=9")
        one.start()
        assert state(one.members)[:2] == (b"good", 3 + REVISION_MARGIN)
