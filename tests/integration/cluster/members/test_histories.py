"""Members of different histories have the same IDs, but refuse each other and keep their data.

Guarantees: one-history.
"""

import shutil
from pathlib import Path

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.replica.state.membership import stored_history
from raftkv.server.datadir.identity import Identity
from raftkv.store.engine import MANIFEST, read_meta
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from raftkv.testing import until
from tests.integration.cluster.store_files import flush
from tests.support.builders.founders import create_initial_data
from tests.support.builders.restoring import raftctl, restore_flags
from tests.support.programs.processes import Cluster, Process, cluster, wait_log
from tests.support.remedies import add_and_start, advised, check_healthy, doctor, finding, run, wait_gone, write

REFUSES, IS_REFUSED = "refused a member of another history", "the members belong to different histories"


def logged_history(member: Process) -> str:
    wal, contents = Wal.open(OsDisk(), str(member.data / "member/wal"))
    wal.close()
    return Identity.decode(contents.identity).history


def term(member: Process) -> int:
    with member.client() as client:
        return client.admin.status().raft_term


def put(member: Process, value: str, times: int = 1) -> None:
    with member.client() as client:
        for _ in range(times):
            client.put("side", value)


def save(running: Cluster, file: Path) -> Path:
    write(running)
    with running.client() as client:
        client.admin.save_snapshot(file)
    return file


def restore(running: Cluster, member: Process, file: Path, *flags: str) -> None:
    """Restore a member with the token that it had before, and so with the same IDs."""
    shutil.rmtree(member.data, ignore_errors=True)
    own = restore_flags(running, running.members.index(member), "etcd-cluster")
    done = raftctl("snapshot", "restore", str(file), *own, *flags)
    assert done.returncode == 0, done.stderr


def start(running: Cluster, *members: Process) -> None:
    for member in members:
        member.start()
    for member in members:
        running.wait_ready(member)


def force(running: Cluster, member: Process) -> None:
    member.arguments.append("--force-new-cluster")
    start(running, member)
    member.arguments.remove("--force-new-cluster")


def raise_term(running: Cluster, above: int) -> None:
    while term(leader := running.leader()) <= above:
        with leader.client() as client:
            client.admin.move_leader(running.serving_members(leader)[0].member_id)


@pytest.mark.parametrize(("origin", "higher_term"), [("restored", "new"), ("founded", "old")])
def test_an_old_member_does_not_disturb_a_new_cluster(tmp_path: Path, origin: str, higher_term: str) -> None:
    with cluster(tmp_path, 3) as running:
        *new, old = running.members
        file = save(running, tmp_path / "s.db")
        raise_term(running, 8 if higher_term == "old" else 0)
        put(old, "old", 60)
        flush(old)
        old_term, old_revision = term(old), old.status().revision
        # Kill it first, or the leader's death could raise its term.
        old.kill()
        running.kill()
        (before,) = set(map(logged_history, running.members))
        for member in new:
            shutil.rmtree(member.data)
            if origin == "restored":
                restore(running, member, file)
            else:
                create_initial_data(member)
        start(running, *new)
        raise_term(running, old_term if higher_term == "new" else 0)
        old.start()
        wait_log(old, REFUSES)
        for member in new:
            wait_log(member, REFUSES)
            wait_log(member, IS_REFUSED)
            assert not member.connected(old.member_id)
            put(member, "new")
            assert (term(member) < old_term) == (higher_term == "old")
        assert term(old) == old_term
        # Without a quorum since its start, it serves no keys.
        assert old.status().revision == old_revision
        running.kill()
        (after,) = set(map(logged_history, new))
        assert after.startswith(origin)
        assert after != before == logged_history(old)


def test_restored_members_do_not_wait_for_an_old_one_that_runs(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin") as running:
        *new, old = running.members
        file = save(running, tmp_path / "s.db")
        for member in new:
            member.kill()
            restore(running, member, file)
        start(running, *new)
        check_healthy(running, new)
        wait_log(old, IS_REFUSED)
        assert old.running()
        for asked in (new[0], old):
            report = doctor(asked.endpoint)
            assert [one["state"] for one in report["members"]].count("strangers") == 1
            assert not {"isolated", "not-started"} & {one["code"] for one in report["findings"]}


def keys(member: Process) -> list[str]:
    with member.client() as client:
        return sorted({one.key.partition("/")[0] for one in client.range(prefix="") if "/" in one.key})


def fill(member: Process, prefix: str, count: int) -> None:
    with member.client() as client:
        for number in range(count):
            client.put(f"{prefix}/{number}", "")


def test_a_repeated_restore_is_another_history(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as running:
        *again, old = running.members
        file = save(running, tmp_path / "s.db")
        running.kill()
        for member in running.members:
            restore(running, member, file)
        running.start()
        fill(old, "first", 30)
        running.kill()
        for member in again:
            restore(running, member, file)
        # These two are a majority, and the restored one has not agreed on anything yet.
        for member in (old, again[0]):
            member.start()
        for member in (old, again[0]):
            wait_log(member, IS_REFUSED)
            wait_log(member, "was restored again")
        start(running, again[1])
        running.wait_ready(again[0])
        fill(again[0], "second", 10)
        for member in again:
            wait_log(member, REFUSES)
            assert keys(member) == ["second"]
        assert old.running()
        assert not old.responds("/readyz", 1)
        running.kill()
        (history,) = set(map(logged_history, again))
        assert history != logged_history(old)


def test_a_restored_member_that_starts_late_adopts_the_history_only_once(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as running:
        *early, late = running.members
        file = save(running, tmp_path / "s.db")
        running.kill()
        for member in running.members:
            restore(running, member, file)
        start(running, *early)
        fill(early[0], "first", 5)
        start(running, late)
        assert keys(late) == ["first"]
        assert not any(REFUSES in member.log() for member in running.members)
        late.kill()
        history = logged_history(late)
        # It would have forgotten its votes.
        restore(running, late, file)
        late.start()
        wait_log(late, "was restored again")
        check_healthy(running, early)
        running.kill()
        assert {*map(logged_history, early)} == {history} != {logged_history(late)}


def test_only_equal_restores_share_a_hash(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as running:
        (member,) = running.members
        early, late = save(running, tmp_path / "early.db"), save(running, tmp_path / "late.db")
        member.stop()

        def history(file: Path, *flags: str) -> str:
            restore(running, member, file, *flags)
            return logged_history(member)

        assert history(early) == history(shutil.copyfile(early, tmp_path / "copy.db"))
        different = [
            history(early),
            history(late),
            history(early, "--initial-cluster-token=other"),
            history(early, f"--initial-cluster={member.name}={member.peer_url},other=http://127.0.0.1:1"),
            history(early, "--bump-revision=10", "--mark-compacted"),
            history(early, "--bump-revision=11", "--mark-compacted"),
            history(early, "--bump-revision=11"),
            history(early, "--bump-revision=0"),
        ]
        assert len(set(different)) == len(different)


def test_a_restored_member_does_not_stop_the_others_and_the_doctor_reports_both_sides(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin") as running:
        restored, *others = running.members
        file = save(running, tmp_path / "s.db")
        restored.stop()
        put(others[0], "majority")
        running.kill()
        restore(running, restored, file, f"--initial-cluster={restored.name}={restored.peer_url}")
        start(running, restored, *others)
        assert finding(others[0].endpoint, "strangers")["members"] == [restored.name]
        report = doctor(others[0].endpoint)
        assert (report["health"], report["working_voters"], report["tolerated_failures"]) == ("critical", 2, 0)
        assert finding(running.endpoints, "strangers")["severity"] == "critical"
        (salvage,) = advised(restored.endpoint, "strangers", Remedy.STOP_STRANGERS, Remedy.ADD_STRANGERS)["commands"]
        check_healthy(running)
        for member in others:
            member.stop()
        wait_gone(restored.endpoint, "strangers")
        run(running, salvage.replace("DATA_DIR FILE", f"{others[0].data} {tmp_path}/saved.db"))
        assert "majority" in run(running, f"raftctl get --from {tmp_path}/saved.db side")
        add_and_start(running, others[0])
        check_healthy(running, [restored, others[0]])


def test_a_wiped_member_rejoins_the_new_history(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin") as running:
        wiped = running.members[0]
        file = save(running, tmp_path / "s.db")
        running.kill()
        for member in running.members:
            restore(running, member, file)
        running.start()
        wiped.kill()
        shutil.rmtree(wiped.data)
        wiped.start()
        until(lambda: wiped.responds("/readyz"), "the member has rejoined")
        check_healthy(running)
        running.kill()
        (history,) = set(map(logged_history, running.members))
        assert history.startswith("restored")


def test_a_member_without_its_log_follows_the_history_in_its_store(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, "--auto-rejoin") as running:
        forced, _, old = running.members
        write(running)
        old.stop()
        running.kill()
        force(running, forced)
        shutil.rmtree(old.data / "member/wal")
        old.start()
        wait_log(old, "has another history")
        assert not (old.data / "member/quarantine").exists()
        forced.stop()
        tables = read_meta(OsDisk(), str(forced.data / "member/store" / MANIFEST))
        assert stored_history(tables) == logged_history(forced)
