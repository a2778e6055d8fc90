"""--restore-from on real processes: one cluster comes of it, once, whatever crashes or is forgotten.

Tests of the protocol restore a file, because that has no timeline to watch.

Guarantees: separate-timelines.
"""

import asyncio
import os
import random
import re
import shutil
import signal
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from pyrage.x25519 import Identity

from raftkv.backup.archive import BlockDecoder, BlockEncoder, Bucket, Catalog, open_bucket
from raftkv.backup.archive.blocks import decode_changes
from raftkv.backup.archive.manifests import read_manifests
from raftkv.backup.archive.names import LABEL
from raftkv.client import ClientError, rpcs
from raftkv.pb import rpc_pb2
from raftkv.pb.log_pb2 import Ancestry
from raftkv.replica.runtime.background import WorkerThread
from raftkv.server.config import Config
from raftkv.server.config.flags import parse
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.restore.history import RestoreHistory
from raftkv.server.restore.offers import Offers
from raftkv.server.restore.prepared import PreparedRestore
from raftkv.server.restore.restorer import Restorer
from raftkv.server.restore.source import RestoreSource
from raftkv.store.engine import AUTH, LEASES, MANIFEST, META
from raftkv.store.mvcc import keyspace
from raftkv.store.mvcc.gaps import SKIPPED_REVISIONS
from raftkv.store.mvcc.records import REVISION_LIMIT
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from raftkv.testing import Program, until
from tests.integration.backup import operating
from tests.integration.cluster.archives import put, wait_archived, writing
from tests.integration.cluster.store_files import Failpoints, flip_bit, flush, store_of
from tests.support.builders.founders import create_initial_data
from tests.support.builders.lost_cluster import KEY, archive_of_a_lost_cluster, archived, shorten_silences
from tests.support.paths import ROOT
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.programs.zygote import raftctl
from tests.support.remedies import quoted, refusal, restore_all, run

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
def archive(lost: Path, tmp_path: Path) -> Path:
    return shutil.copytree(lost / "archive", tmp_path / "archive")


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
        assert (value, revision) == (b"bad", 3 + SKIPPED_REVISIONS)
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
        assert second_revision >= revision + SKIPPED_REVISIONS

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


def test_members_agree_on_a_timeline_that_has_stopped_growing(lost: Path, archive: Path, tmp_path: Path) -> None:
    config = Config(restore_from=f"file://{archive}")
    history = RestoreHistory(config, RestoreSource(config, open_bucket), open_bucket)
    token = history.live_token(history.listing())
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
        assert "has already been bootstrapped" in refusal(others[0])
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
        assert "With --auto-rejoin" in refusal(first)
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
        assert state(three.members)[:2] == (b"good", START + SKIPPED_REVISIONS)

        wipe(survivor)
        old_data.replace(survivor.data)
        survivor.start()
        wait_log(survivor, "refused messages from member")
        assert state([first, second])[0] == b"good"


def test_the_votes_of_an_interrupted_first_start_do_not_block(from_file: tuple[str, ...], tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *from_file) as one:
        wal = one.members[0].data / "member/wal"
        Wal.create(OsDisk(), str(wal), b"").close()
        next(wal.glob("*.wal")).unlink()
        check_restores(one, b"good")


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


def test_the_flags_that_export_prints_restore_the_same_point(archive: Path, tmp_path: Path) -> None:
    url = f"file://{archive}"
    printed = raftctl("backup", "export", url, str(tmp_path / "unused.db"), "--rev", "2").stdout.decode()
    (flags,) = re.findall(r"^  (--restore-from .*)", printed, re.MULTILINE)
    with Cluster(tmp_path, 1, *flags.split(), "--restore-rev=9") as one:
        refused(one, r"does not cover revision 9.*\(--restore-rev 3\)")
        one.members[0].arguments.remove("--restore-rev=9")
        one.start()
        assert state(one.members)[:2] == (b"good", 3 + SKIPPED_REVISIONS)


@pytest.mark.parametrize("is_file", [True, False])
async def test_a_restore_builds_one_index(
    from_file: tuple[str, ...],
    archive: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    request: pytest.FixtureRequest,
    is_file: bool,
) -> None:
    """The import of a file builds it step by step. A replay loads it from the base backup."""
    caplog.set_level("INFO")
    monkeypatch.setattr(keyspace, "load_index", load_index := Mock(wraps=keyspace.load_index))
    config = parse(from_file if is_file else [f"--restore-from=file://{archive}"], {})
    request.addfinalizer((thread := WorkerThread("restore")).stop)
    host = SimpleNamespace(store_disk=OsDisk(), rng=random.Random(0), open_bucket=open_bucket)
    host.blocking, host.repair_thread = asyncio.to_thread, lambda: thread.run
    prepared = PreparedRestore(OsDisk(), DataDir(str(tmp_path / "data")))
    OsDisk().make_directory(prepared.path)
    assert await Restorer(config, prepared, None, host, print).restore("", lambda: asyncio.sleep(0, Offers()))
    assert "restored 1 keys" in caplog.text
    assert load_index.call_count == (0 if is_file else 1)
    assert prepared.index is None


# The remedies of the other refusals


def check_restores(group: Cluster, value: bytes) -> None:
    group.start()
    assert state(group.members)[0] == value


@pytest.mark.soak
def test_the_flags_for_a_file_are_corrected(from_file: tuple[str, ...], tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, "--restore-from", f"file://{from_file[1]}") as one:
        (member,) = one.members
        member.arguments.append("--restore-rev=2")
        follow(refused(one, "is a file, but a URL names an archive"), one)
        refused(one, "remove --restore-rev")
        member.arguments.remove("--restore-rev=2")
        margin = int(refused(one, "set --restore-start-revision above all of them").split()[-1])
        member.set_flag("--restore-start-revision", str(REVISION_LIMIT))
        refused(one, r"choose one below 10\^14")
        member.set_flag("--restore-start-revision", str(3 + margin))
        check_restores(one, b"good")


@pytest.mark.soak
def test_the_flags_for_an_archive_are_corrected(archive: Path, tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, "--restore-from", f"file://{tmp_path}/other") as one:
        (member,) = one.members
        refused(one, "check that this is the cluster's --backup-url")
        member.set_flag("--restore-from", str(archive))
        member.set_flag("--restore-time", "0s ago")
        follow(refused(one, "would be another moment on each member"), one)
        url = follow(refused(one, "is a directory: if it is an archive"), one)
        (nearest,) = re.findall(r"\(--restore-rev (\d+)\)", refused(one, "the nearest restore point"))
        member.set_flag("--restore-rev", nearest)
        refused(one, "cannot be used together: remove one")
        member.set_flag("--restore-time", "")
        member.set_flag("--restore-timeline", "0" * 16)
        listed = run(one, f"{quoted(refused(one, 'has no timeline'), 'raftctl backup list')} {url}")
        timeline = archived(url, 3).timeline
        assert timeline in listed
        member.set_flag("--restore-timeline", timeline)
        check_restores(one, b"bad")


@pytest.mark.soak
@pytest.mark.parametrize("problem", ["unrelated timelines: choose", "several timelines .* choose with"])
def test_one_of_two_timelines_is_chosen(tmp_path: Path, problem: str) -> None:
    url, copy = f"file://{tmp_path}/archive", tmp_path / "copy"
    with cluster(tmp_path / "old", 1, "--backup-url", url) as old:
        (member,) = old.members
        archived(url, 1)
        flush(member)
        old.stop()
        shutil.copytree(store_of(member), copy)
        old.start()
        first = archived(url, put(old, KEY, b"first")).timeline
        if problem.startswith("several"):
            # Without --bump-revision, the restored cluster uses revision 2 again.
            restore_all(old, copy)
        else:
            wipe(member)
            create_initial_data(member)
            old.start()
        wait_archived(open_bucket(url), put(old, KEY, b"second"), other_than=first)
    shorten_silences(url)
    with Cluster(tmp_path, 1, "--restore-from", url, "--restore-rev=2") as one:
        assert first in refused(one, f"{problem} --restore-timeline").partition("choose")[2]
        one.members[0].set_flag("--restore-timeline", first)
        check_restores(one, b"first")


@pytest.mark.soak
@pytest.mark.parametrize(
    ("table", "key"), [(LEASES, bytes(8)), (AUTH, b"user/ann"), (META, b"members")], ids=["lease", "user", "members"]
)
def test_a_point_before_foreign_metadata_is_restored(archive: Path, tmp_path: Path, table: bytes, key: bytes) -> None:
    url, bucket = f"file://{archive}", open_bucket(f"file://{archive}")
    (timeline,) = Catalog.read(bucket).timelines.values()
    for segment in timeline.changes:
        blocks = [*decode_changes(segment, BlockDecoder().decode(segment.name, bucket.get(segment.name)))]
        for entry in (entry for block in blocks for entry in block.entries):
            if any(kv.value == b"bad" for kv in entry.kvs):
                entry.items.add(table=table, key=key, value=b"\xff", place=1)
        bucket.put(
            segment.name, BlockEncoder().encode_object(segment.name, [one.SerializeToString() for one in blocks])
        )
    with Cluster(tmp_path, 1, "--restore-from", url) as one:
        refused(one, "metadata that raftkv did not write.* earlier restore point")
        one.members[0].set_flag("--restore-rev", "2")
        check_restores(one, b"good")


def test_a_state_that_differs_from_its_hash_is_refused(tmp_path: Path) -> None:
    url, file = f"file://{tmp_path}/archive", tmp_path / "wrong.db"
    bucket = open_bucket(url)
    with cluster(tmp_path / "old", 1, *operating.flags(bucket, key=None)) as old, old.client() as client:
        client.put(KEY, "good")
        archived(url, 2)
        operating.wait_checked(old.members[0], client.put(KEY, "right"), "verified")
    shorten_silences(url)
    (timeline,) = Catalog.read(bucket).timelines.values()
    for segment in timeline.changes:
        blocks = [*decode_changes(segment, BlockDecoder().decode(segment.name, bucket.get(segment.name)))]
        for kv in (kv for block in blocks for entry in block.entries for kv in entry.kvs if kv.value == b"right"):
            kv.value = b"wrong"
        bucket.put(
            segment.name, BlockEncoder().encode_object(segment.name, [one.SerializeToString() for one in blocks])
        )
    assert raftctl("backup", "verify", url).status == 1

    with Cluster(tmp_path, 1, "--restore-from", url) as one:
        (member,) = one.members
        refused(one, "differs from the hash that the cluster recorded.*`raftctl backup export`")
        member.set_flag("--restore-rev", "2")
        one.start()
        assert state([member])[0] == b"good"
        revert = "revert", KEY, "--yes", "--endpoints", member.endpoint, "--from"
        done = raftctl(*revert, url, "--timeline", timeline.id, "--rev", "3")
        assert (done.status, "differs from the hash" in done.stderr, state([member])[0]) == (1, True, b"good")
        assert raftctl("backup", "export", url, str(file)).status == 8
        assert raftctl(*revert, str(file)).status == 0
        assert state([member])[0] == b"wrong"


@pytest.mark.soak
def test_an_encrypted_archive_gets_its_private_key_and_an_intact_object(tmp_path: Path) -> None:
    url, file = f"file://{tmp_path}/archive", tmp_path / "key"
    archive_of_a_lost_cluster(tmp_path / "old", url, "--backup-recipient", operating.recipient(operating.KEY))
    (base,) = tmp_path.glob("archive/*-base-*")
    with Cluster(tmp_path, 1, "--restore-from", url) as one:
        (member,) = one.members
        refused(one, "pass the file with the private key as --restore-identity")
        member.set_flag("--restore-identity", str(Identity.generate()))
        refused(one, "put the key into a file, and pass that")
        member.set_flag("--restore-identity", str(file))
        refused(one, "cannot read the private key .*: check the path")
        file.write_text(operating.recipient(operating.KEY))
        refused(one, "pass the file that age-keygen wrote")
        file.write_text(str(Identity.generate()))
        refused(one, "pass the private key of the cluster's --backup-recipient as --restore-identity")
        file.write_text(str(operating.KEY))
        flip_bit(base, -1)
        refused(one, "replace it with an intact copy")
        flip_bit(base, -1)
        check_restores(one, b"bad")


def with_next(module: str, version: str) -> Program:
    """Return a raftkv in which the version of one format is higher by one."""
    script = f"import sys, raftkv.main, {module}; {module}.{version} += 1; sys.exit(raftkv.main.main())"
    return Program([sys.executable, "-c", script], {"PYTHONPATH": str(ROOT), "RAFTKV_PURE": "1"})


@pytest.mark.soak
@pytest.mark.parametrize(
    ("newer", "advice"),
    [
        (with_next("raftkv.backup.archive.block_codec", "_VERSION"), "reads format .*: upgrade raftkv"),
        (with_next("raftkv.store.engine.manifest", "FORMAT_VERSION"), "Use the version that wrote it"),
        (Program.python("tests.integration.upgrade.newer", PYTHONPATH=str(ROOT)), "cluster version.*: upgrade raftkv"),
    ],
    ids=["objects", "store", "cluster version"],
)
def test_an_archive_of_a_newer_release_is_restored_after_an_upgrade(
    tmp_path: Path, newer: Program, advice: str
) -> None:
    url = f"file://{tmp_path}/archive"
    with cluster(tmp_path / "old", 1, "--backup-url", url, "--backup-verify=false", program=newer) as old:
        archived(url, put(old, KEY, b"newer"))
    with Cluster(tmp_path, 1, "--restore-from", url) as one:
        (member,) = one.members
        refused(one, advice)
        member.start(newer)
        wait_log(member, "skips this")
        member.kill()
        member.set_flag(*re.findall(r"(--\S+) (\S+) skips this", member.log())[0])
        member.start(newer)
        check_restores(one, b"newer")


@pytest.mark.soak
@pytest.mark.parametrize("accepts", [False, True], ids=["restore from there", "accept the loss"])
def test_an_old_copy_of_the_archive_is_not_used_by_mistake(tmp_path: Path, accepts: bool) -> None:
    url, copy = f"file://{tmp_path}/archive", f"file://{tmp_path}/copy"
    with cluster(tmp_path / "old", 1, "--backup-url", url) as old:
        archived(url, put(old, KEY, b"copied"))
        old.stop()
        shutil.copytree(tmp_path / "archive", tmp_path / "copy")
        old.start()
        archived(url, put(old, KEY, b"later"))
    shorten_silences(url)
    with Cluster(tmp_path, 1, "--restore-from", copy, "--backup-url", url) as one:
        advice = refused(one, "restore from there, or accept the loss with --restore-rev")
        follow(advice if accepts else f"--restore-from {url}", one)
        check_restores(one, b"copied" if accepts else b"later")


@pytest.mark.soak
def test_a_time_is_restored_after_the_next_upload(tmp_path: Path) -> None:
    url = f"file://{tmp_path}/archive"
    with cluster(tmp_path / "old", 1, "--backup-url", url, "--backup-interval", "10m") as old:
        archived(url, 1)
        put(old, KEY, b"then")
        with Cluster(tmp_path, 1, "--restore-from", url, "--restore-time", datetime.now(UTC).isoformat()) as one:
            put(old, KEY, b"later")
            refused(one, "try again after its next upload")
            # A member uploads when it stops.
            old.stop()
            shorten_silences(url)
            check_restores(one, b"then")


@pytest.mark.soak
def test_a_cluster_that_still_runs_is_stopped(tmp_path: Path) -> None:
    url = f"file://{tmp_path}/archive"
    with cluster(tmp_path / "old", 1, "--backup-url", url) as old, Cluster(tmp_path, 1, "--restore-from", url) as one:
        archived(url, put(old, KEY, b"live"))
        with writing(old):
            refused(one, "Stop the old one, and start again")
        old.stop()
        shorten_silences(url)
        check_restores(one, b"live")


@pytest.mark.soak
def test_data_that_was_not_mounted_is_put_back_and_its_token_expires(archive: Path, tmp_path: Path) -> None:
    url = f"file://{archive}"
    with cluster(tmp_path, 1, "--restore-from", url, "--backup-url", url) as one:
        (member,) = one.members
        archived(url, put(one, KEY, b"before"))
        member.stop()
        member.data.rename(tmp_path / "volume")
        # The operator sets the token first, and only then notices the missing mount.
        follow(refused(one, "If its data was only moved or not mounted, put it back"), one)
        shutil.rmtree(member.data, ignore_errors=True)
        (tmp_path / "volume").rename(member.data)
        check_restores(one, b"before")

        archived(url, put(one, KEY, b"after"))
        wipe(member)
        refused(one, "Stop the old one, and remove the token")
        del member.arguments[-2:]
        shorten_silences(url)
        follow(refused(one, "already founded"), one)
        check_restores(one, b"after")


@pytest.mark.soak
def test_revisions_near_the_limit_are_restored_through_a_file(archive: Path, tmp_path: Path) -> None:
    url, high = f"file://{archive}", str(REVISION_LIMIT - 1000)
    with cluster(tmp_path, 1, "--restore-from", url, "--backup-url", url, "--restore-start-revision", high) as one:
        archived(url, put(one, KEY, b"high"))
        wipe(*one.members)
        del one.members[0].arguments[-2:]
        follow(refused(one, "already founded"), one)
        refused(one, "restore an exported file with `raftctl snapshot restore`")
        run(one, f"raftctl backup export {url} {tmp_path}/exported.db")
        restore_all(one, tmp_path / "exported.db")
        check_restores(one, b"high")


@pytest.mark.soak
def test_the_files_of_an_interrupted_restore_are_deleted(from_file: tuple[str, ...], tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *from_file) as one:
        (member,) = one.members
        prepared = member.data / "member/prepared"

        def interrupt() -> None:
            member.set_variable("RAFTKV_FAILPOINTS", "restore-decided=exit")
            member.start()
            assert member.wait() == -signal.SIGKILL
            member.set_variable("RAFTKV_FAILPOINTS", "")

        interrupt()
        member.set_flag("--restore-from", "")
        assert refusal(member).endswith(f"or delete {prepared}")
        shutil.rmtree(prepared)
        member.arguments = member.arguments[: -len(from_file)]
        one.start()
        member.stop()

        member.arguments += from_file
        for segment in member.data.glob("member/wal/*.wal"):
            segment.unlink()
        shutil.rmtree(member.data / "member/store")
        assert f"to restore, move {member.data}/member away" in refusal(member)
        (member.data / "member").rename(tmp_path / "away")

        interrupt()
        flip_bit(prepared / "store" / MANIFEST, 30)
        assert refusal(member).endswith(f"check the disk, and delete {prepared}")
        shutil.rmtree(prepared)
        # The decision was recorded before the damage was found.
        follow(refused(one, "already founded"), one)
        follow(refused(one, "cannot start at revision"), one)
        check_restores(one, b"good")


@pytest.mark.soak
def test_members_whose_urls_are_swapped_get_the_right_list(from_file: tuple[str, ...], tmp_path: Path) -> None:
    with Cluster(tmp_path, 3, *from_file) as three:
        first, second, third = three.members
        right = first.flag("--initial-cluster")
        first.set_flag("--initial-cluster", f"m0={first.peer_url},m1={third.peer_url},m2={second.peer_url}")
        start(*three.members)
        wait_log(first, "member m2 answers at the URL of m1: correct --initial-cluster")
        first.stop()
        first.set_flag("--initial-cluster", right)
        check_restores(three, b"good")


@pytest.mark.soak
def test_a_member_that_finds_a_cluster_returns_joins_or_replaces_it(from_file: tuple[str, ...], tmp_path: Path) -> None:
    def advised(member: Process, advice: str) -> None:
        member.start()
        wait_log(member, advice)
        wipe(member)

    with cluster(tmp_path, 3) as running:
        put(running, KEY, b"running")
        for member in running.members:
            member.arguments += from_file
        first = running.members[0]
        running.kill()
        running.members[1].start()
        first.data.rename(tmp_path / "volume")
        advised(first, "To return to that cluster, put this member's data back")
        (tmp_path / "volume").rename(first.data)
        check_restores(running, b"running")

        added = running.new_member("new")
        added.arguments += from_file
        added.set_flag("--initial-cluster-state", "new")
        member_id = run(running, f"raftctl member add new --peer-urls {added.peer_url}").split()[1]
        added.id = int(member_id, 16)
        check_restores(running, b"running")
        running.remove_member(added)

        running.kill()
        running.members[1].start()
        wipe(first)
        advised(first, "To restore, stop all members and move `member` out of each data directory")
        running.stop()
        for member in running.members[1:]:
            (member.data / "member").rename(tmp_path / f"{member}.away")
        check_restores(running, b"good")
