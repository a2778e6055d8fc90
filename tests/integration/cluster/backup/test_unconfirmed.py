"""No command replaces a backup with an unconfirmed snapshot, or passes old data as current."""

import asyncio
import http.client
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from raftctl.failure import INCOMPLETE, NOT_SAVED
from raftkv import testing
from raftkv.admin.doctor.remedies import Remedy
from raftkv.client import AsyncClient, Client, Snapshot, Unavailable
from raftkv.testing import MemberProcess, until
from tests.integration.cluster.store_files import Failpoints, flush, store_of
from tests.support.builders.restoring import history_of
from tests.support.programs.processes import CALL_SECONDS, Cluster, cluster, wait_log
from tests.support.programs.raftctl import Result
from tests.support.programs.zygote import raftctl
from tests.support.remedies import advised, check_healthy, quoted, restore_all, run, write

NOT_CAUGHT_UP = "has not caught up with its cluster since its start"


def save(endpoints: str, file: Path | str, *flags: str) -> Result:
    return raftctl("--endpoints", endpoints, "snapshot", "save", str(file), *flags)


def save_patiently(endpoints: str, file: Path | str) -> Result:
    return save(endpoints, file, "--command-timeout=60s")


def post_snapshot(member: MemberProcess) -> tuple[int, bytes]:
    with closing(http.client.HTTPConnection(member.endpoint, timeout=CALL_SECONDS)) as connection:
        connection.request("POST", "/v3/maintenance/snapshot", "{}")
        response = connection.getresponse()
        return response.status, response.read()


def restart(member: MemberProcess) -> None:
    member.kill()
    member.start()
    with member.client(timeout=CALL_SECONDS) as client:
        until(client.admin.members, f"{member} has opened its data")


def test_a_snapshot_without_a_quorum_replaces_no_file(tmp_path: Path) -> None:
    (out := tmp_path / "out").mkdir()
    good = out / "good.db"
    (out / "link").symlink_to(good)
    (out / "dangling").symlink_to(out / "nothing")
    with cluster(tmp_path, 2) as two, two.members[0].client(timeout=CALL_SECONDS) as client:
        survivor, lost = two.members
        older = client.put("k", "older")
        good.write_bytes(b"a confirmed snapshot replaces this")
        assert save_patiently(survivor.endpoint, good)[::2] == (0, "")
        newer = client.put("k", "newer")
        lost.stop()

        async def save_async(file: Path) -> Snapshot:
            async with AsyncClient(survivor.endpoint, timeout=CALL_SECONDS) as other:
                return await other.admin.save_snapshot(file)

        def save_too_late(file: Path) -> Snapshot:
            return client.admin.save_snapshot(file, progress=lambda *_: file.write_bytes(b"another job was faster"))

        # At the same time, because each waits for a quorum first.
        with ThreadPoolExecutor(12) as pool:
            refused = [pool.submit(save_patiently, survivor.endpoint, out / n) for n in ("good.db", "link", "dangling")]
            written = [pool.submit(save_patiently, survivor.endpoint, file) for file in (out / "new.db", "-")]
            raising = [
                pool.submit(client.admin.save_snapshot, good),
                pool.submit(asyncio.run, save_async(good)),
                pool.submit(save_too_late, out / "late.db"),
            ]
            marked = [
                pool.submit(client.admin.save_snapshot, out / "sync.db"),
                pool.submit(asyncio.run, save_async(out / "async.db")),
            ]
            posted = pool.submit(post_snapshot, survivor)
        wait_log(survivor, "may lack acknowledged writes")

    for done in (one.result() for one in refused):
        assert (done.status, done.stdout, "or under a new name" in done.stderr) == (NOT_SAVED, b"", True)
    for one in raising:
        with pytest.raises(FileExistsError, match="the existing file was kept"):
            one.result()
    assert (history_of(out / "link")[1], (out / "late.db").read_bytes()) == (older, b"another job was faster")

    for done in (one.result() for one in written):
        assert (done.status, "may lack acknowledged writes" in done.stderr) == (INCOMPLETE, True)
    assert [one.result().may_be_stale for one in marked] == [True, True]
    assert "header" in json.loads(posted.result()[1].splitlines()[0])["result"]
    (out / "piped.db").write_bytes(written[1].result().stdout)
    new = {"new.db", "piped.db", "sync.db", "async.db"}
    assert {history_of(out / name)[1] for name in new} == {newer}
    assert {one.name for one in out.iterdir()} == new | {"good.db", "link", "dangling", "late.db"}

    salvage = quoted(written[0].result().stderr, "raftctl snapshot salvage")
    run(two, salvage.replace("DATA_DIR FILE", f"{survivor.data} {out}/salvaged.db"))
    assert history_of(out / "salvaged.db")[1] == newer


def test_a_restarted_member_sends_no_old_data_and_is_salvaged(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three:
        write(three)
        stale, *others = three.members
        stale.stop()
        with three.client(stale) as client:
            until(lambda: client.put("missed", ""), "the others accept a write")
        for command in ("user add root:s3cret", "user grant-role root root", "auth enable"):
            run(three, f"raftctl {command}")
        for member in others:
            member.kill()
        restart(stale)

        with ThreadPoolExecutor(3) as pool, Client(stale.endpoint) as client:
            posted = pool.submit(post_snapshot, stale)
            called = pool.submit(client.admin.save_snapshot, tmp_path / "old.db")
            found = pool.submit(lambda: advised(three.endpoints, "no-quorum", Remedy.SALVAGE_NEWEST))
            # Even without --command-timeout, the command ends.
            done = save(stale.endpoint, "-")
            with pytest.raises(Unavailable, match=NOT_CAUGHT_UP):
                called.result()
        assert (done.status, done.stdout, NOT_CAUGHT_UP in done.stderr) == (NOT_SAVED, b"", True), done.stderr
        assert (posted.result()[0], NOT_CAUGHT_UP.encode() in posted.result()[1]) == (503, True)
        assert not list(tmp_path.glob("old.db*"))

        salvage = quoted(done.stderr, "raftctl snapshot salvage").replace("FILE", "rescue.db")
        assert found.result()["commands"][0] == salvage
        stale.stop()
        run(three, salvage.replace("DATA_DIR ", f"{stale.data} {tmp_path}/"))
        restore_all(three, tmp_path / "rescue.db")
        check_healthy(three)


@pytest.mark.soak
def test_of_several_endpoints_one_that_refuses_is_passed_over(tmp_path: Path) -> None:
    with testing.Cluster(3, network="proxies") as three:
        write(three)
        first, second, lost = three.members
        with three.isolate(second):
            with first.client(timeout=CALL_SECONDS) as client:
                until(lambda: client.put("later", ""), "the others accept a write")
            flush(first)
            lost.kill()
            restart(first)
            done = save(f"{second.endpoint},{first.endpoint}", tmp_path / "s.db")
        assert done.status == INCOMPLETE, done.stderr
        assert f"Warning: {first.name} sent no snapshot: raftkv: this member {NOT_CAUGHT_UP}" in done.stderr
        assert f"Using the member {second.name}" in done.stderr


def test_commands_for_the_directory_of_a_crashed_member_drop_no_writes(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as one:
        (member,) = one.members
        points = Failpoints(member)
        one.start()
        with member.client() as client:
            client.put("in the store", "")
            stored = client.admin.hash_keys()
            flush(member)
            points.set("store-sync=delay(600)")
            client.put("only in the log", "")
            logged = client.admin.hash_keys()
        member.kill()
        points.set("")

        def hashed(*arguments: object) -> list[int]:
            done = raftctl("hashkv", *map(str, arguments))
            assert done.status == 0, done.stderr
            return [int(number) for number in done.stdout.split(b",")[:2]]

        for flags in ((), ("--rev", str(logged.revision))):
            refused = raftctl("hashkv", str(member.data), *flags)
            assert (refused.status, refused.stdout) == (1, b"")
            assert f"its log has later entries: use --rev {stored.revision}," in refused.stderr
        assert hashed(member.data, "--rev", stored.revision) == [stored.hash, stored.revision]
        salvage = quoted(refused.stderr, "raftctl snapshot salvage")
        run(one, salvage.replace("DATA_DIR FILE", f"{member.data} {tmp_path}/s.db"))
        assert hashed(tmp_path / "s.db") == [logged.hash, logged.revision]

        for directory in (member.data, store_of(member)):
            for command in (("snapshot", "status"), ("get", "k", "--from"), ("export", "", "--from")):
                assert raftctl(*command, str(directory))[:2] == (1, b"")

        run(one, f"raftctl defrag --data-dir {member.data}")
        one.start()
        member.stop()
        assert hashed(member.data) == [logged.hash, logged.revision]
