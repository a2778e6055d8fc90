"""Real members that have lost the end of their logs (docs/design.md#a-shortened-log).

Guarantees: crash-safety.
"""

import shlex
import shutil
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from signal import SIGTERM

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.raft import EntryKind
from raftkv.store.wal import format as fmt
from raftkv.store.wal.reader import Reader
from raftkv.system.disk import OsDisk
from raftkv.system.signals import SIGCONT, SIGKILL
from raftkv.testing import Cluster, MemberProcess
from raftkv.testing.waiting import until
from tests.support.faults.crashes import reboot
from tests.support.programs import zygote
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import Process, wait_log
from tests.support.programs.raftctl import Result, environment
from tests.support.programs.zygote import raftctl
from tests.support.remedies import advised, refusal, wait_gone

VALUE = b"an acknowledged value"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with ForkingCluster(3) as three:
        yield three


def segment(member: MemberProcess) -> Path:
    return max((member.data / "member/wal").glob("*.wal"))


def zero_from(member: MemberProcess, text: bytes) -> None:
    """Zero the log of a stopped member from the middle of a record on, which is what a torn write leaves."""
    with segment(member).open("r+b") as file:
        file.seek(file.read(1 << 20).index(text))
        file.write(bytes(1 << 20))


def cut_writes(cluster: Cluster) -> list[MemberProcess]:
    """Kill all members, the followers in the middle of writing an entry. Return the followers."""
    leader = cluster.leader()
    followers = cluster.others(leader)
    faults = [cluster.failpoint(member, "wal-mid-write", "exit") for member in followers]
    with leader.client(timeout=60) as client, ThreadPoolExecutor() as pool:
        pool.submit(client.put, "large", b"x" * 500_000)
        assert [member.wait() for member in followers] == [-SIGKILL] * 2
        for member in cluster.members:
            cluster.kill(member)
        client.close()
    for fault in faults:
        fault.undo()
    return followers


def metric(member: MemberProcess, name: str) -> float:
    with urllib.request.urlopen(f"http://{member.direct_endpoint}/metrics", timeout=60) as page:
        return next(float(line.split()[1]) for line in page.read().decode().splitlines() if line.startswith(name))


def put(member: MemberProcess) -> None:
    with member.client() as client:
        until(lambda: client.put("key", VALUE), "the write is acknowledged")


def get(member: MemberProcess) -> bytes | None:
    member.wait_ready()
    with member.client() as client:
        found = client.get("key")
        return None if found is None else found.value


def wait_recovered(member: MemberProcess) -> None:
    until(lambda: "has recovered its log" in member.log(), f"{member} has recovered")
    assert "is recovering: it may have lost acknowledged entries" in member.log()
    assert (metric(member, "raftkv_log_recovering"), metric(member, "raftkv_log_losses_total")) == (0, 1)


def lose_write(cluster: Cluster, member: MemberProcess, also_killed: list[MemberProcess], copy: Path) -> None:
    """Write the key, and kill members. `member` loses it from its log before its store was flushed."""
    store = member.data / "member/store"
    member.pause()
    shutil.copytree(store, copy)
    member.signal(SIGCONT)
    put(member)
    for one in (*also_killed, member):
        cluster.kill(one)
    shutil.rmtree(store)
    shutil.copytree(copy, store)
    zero_from(member, VALUE)


def run_raftkv(command: list[str]) -> Result:
    return zygote.run(command, environment(), preload=Process.preload)


def test_two_members_that_were_killed_in_the_middle_of_a_write_serve_without_the_third(cluster: Cluster) -> None:
    put(cluster.leader())
    followers = cut_writes(cluster)
    for member in followers:
        member.start()
    assert [get(member) for member in followers] == [VALUE] * 2
    for member in followers:
        wait_log(member, "which was never acknowledged")
        assert metric(member, "raftkv_log_losses_total") == 0


def test_doctor_names_the_wait_after_a_power_failure_and_its_commands_end_it(cluster: Cluster) -> None:
    put(cluster.leader())
    torn, intact = cut_writes(cluster)
    (gone,) = (member for member in cluster.members if member not in (torn, intact))
    reboot(torn)
    for member in (torn, intact):
        cluster.restart(member)
    endpoints = ("--endpoints", f"{torn.direct_endpoint},{intact.direct_endpoint}")
    finding = advised(endpoints[1], "recovering", Remedy.ACCEPT_LOSS, Remedy.REMOVE_SILENT)
    assert (finding["severity"], finding["members"]) == ("critical", [torn.name])
    assert finding["summary"].startswith(f"No leader can be elected without {gone.name}")
    accept, remove = (shlex.split(command.replace("DATA_DIR", str(torn.data))) for command in finding["commands"])
    assert "is in use" in run_raftkv(accept).stderr
    cluster.kill(torn)
    accepted = run_raftkv(accept)
    assert (accepted.status, b"are lost, unless the new leader holds them" in accepted.stdout) == (0, True), accepted
    assert b"is not recovering" in run_raftkv(accept).stdout
    cluster.restart(torn)
    assert [get(member) for member in (torn, intact)] == [VALUE] * 2
    until(lambda: raftctl(*remove[1:], *endpoints).status == 0, "the missing voter is removed")
    put(intact)


@pytest.mark.soak
@pytest.mark.parametrize("remedy", [Remedy.BRING_BACK_VOTERS, Remedy.WAIT_FOR_RECOVERY])
def test_a_member_recovers_after_a_power_failure_once_all_voters_run(cluster: Cluster, remedy: Remedy) -> None:
    put(cluster.leader())
    torn, intact = cut_writes(cluster)
    reboot(torn)
    for member in (torn, intact) if remedy is Remedy.BRING_BACK_VOTERS else (torn,):
        cluster.restart(member)
    advised(torn.direct_endpoint, "recovering", remedy)
    cluster.start()
    wait_gone(cluster.endpoints, "recovering")
    assert [get(member) for member in cluster.members] == [VALUE] * 3


def test_a_write_on_two_members_survives_damage_to_one(cluster: Cluster, tmp_path: Path) -> None:
    holder = cluster.leader()
    damaged, behind = cluster.others(holder)
    cluster.kill(behind)
    lose_write(cluster, damaged, [holder], tmp_path / "store")
    cluster.restart(behind)
    cluster.restart(damaged)
    until(lambda: "`raftkv wal accept-loss DATA_DIR`" in damaged.log(), "the two wait, and the log says why")
    assert [metric(member, "raftkv_log_recovering") for member in (damaged, behind)] == [1, 0]
    assert [metric(member, "etcd_server_has_leader") for member in (damaged, behind)] == [0, 0]
    cluster.restart(holder)
    assert [get(member) for member in cluster.members] == [VALUE] * 3
    wait_recovered(damaged)
    assert metric(holder, "raftkv_log_losses_total") == 0, "a SIGKILL has left an ambiguous tail"


def test_a_member_whose_store_cannot_be_opened_votes_while_another_is_recovering(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Its repair needs a leader, and the election its vote. Its log is also the only one with the write."""
    holder = cluster.leader()
    recovering, behind = cluster.others(holder)
    cluster.kill(behind)
    lose_write(cluster, recovering, [holder], tmp_path / "store")
    (holder.data / "member/store/manifest").write_bytes(b"damaged")
    for member in cluster.members:
        member.start()
    assert [get(member) for member in cluster.members] == [VALUE] * 3
    wait_log(holder, "repaired the store")
    wait_log(holder, "so that it can be elected")


def zero_after_last_change(member: MemberProcess) -> None:
    """Zero the log of a stopped member after the group with its last membership change, as a stale block would."""
    path = str(segment(member))
    with closing(OsDisk().open(path, writable=False)) as file:
        reader = Reader(file)
        header, start = fmt.decode_header(path, reader)
        records = list(fmt.read_records(reader, start, header.chain))
    entries = (one for one in records if one.type is fmt.RecordType.ENTRY)
    change = max(one.end for one in entries if fmt.ENTRY.unpack(one.fields)[2] == EntryKind.CONF_CHANGE)
    with segment(member).open("r+b") as log:
        log.seek(min(one.end for one in records if one.type is fmt.RecordType.MARKER and one.end > change))
        log.write(bytes(1 << 20))


def test_an_election_waits_for_a_promoted_member_that_holds_the_last_copy(tmp_path: Path) -> None:
    with ForkingCluster(2) as cluster:
        promoted = cluster.add_member(learner=True)
        damaged = cluster.leader()
        (behind,) = (member for member in cluster.others(damaged) if member is not promoted)
        store = damaged.data / "member/store"
        damaged.pause()
        shutil.copytree(store, tmp_path / "store")
        damaged.signal(SIGCONT)
        cluster.promote(promoted)
        cluster.kill(behind)
        put(damaged)
        cluster.kill(damaged)
        cluster.kill(promoted)
        # Without a flush since the promotion, only the lost tail has recorded that the promotion is committed.
        shutil.rmtree(store)
        shutil.copytree(tmp_path / "store", store)
        zero_after_last_change(damaged)
        # If this member campaigned, its requests could reveal that too.
        behind.set_flag("--election-timeout", "50000")
        behind.start()
        behind.wait_listening()
        damaged.start()
        until(lambda: "start all voters" in damaged.log() or "has recovered" in damaged.log(), "there is an outcome")
        assert f"{promoted.id:x}" in damaged.log().partition("start all voters")[2]
        assert promoted.name in advised(damaged.direct_endpoint, "recovering", Remedy.START_LEARNERS)["advice"]
        promoted.start()
        assert [get(damaged), get(promoted)] == [VALUE] * 2
        wait_recovered(damaged)


def test_the_last_voter_leads_after_force_new_cluster_although_it_is_recovering(tmp_path: Path) -> None:
    with ForkingCluster(2) as cluster:
        last, gone = cluster.members
        lose_write(cluster, last, [gone], tmp_path / "store")
        last.arguments.append("--force-new-cluster")
        last.start()
        assert get(last) is None
        put(last)
        assert metric(last, "raftkv_log_recovering") == 0


def test_a_follower_whose_store_is_ahead_of_its_log_recovers_from_the_same_leader(cluster: Cluster) -> None:
    leader = cluster.leader()
    follower, _ = cluster.others(leader)
    put(follower)
    with follower.client() as client:
        # It flushes the store.
        client.admin.defragment()
    cluster.kill(follower)
    zero_from(follower, VALUE)
    (follower.data / "member/known-peers").unlink()
    cluster.restart(follower)
    wait_recovered(follower)
    assert "the log continues from the store" in follower.log()
    assert f"{leader.id:016x}" in (follower.data / "member/known-peers").read_text()
    cluster.restart(follower)
    assert get(follower) == VALUE


def test_a_cluster_recovers_by_itself_when_all_members_have_a_torn_write(cluster: Cluster) -> None:
    put(cluster.leader())
    for member in cluster.members:
        cluster.kill(member)
        with segment(member).open("r+b") as file:
            file.seek(len(file.read(1 << 20).rstrip(b"\0")) + 512)
            file.write(b"a sector of the next group")
        reboot(member)
    for member in cluster.members:
        member.start()
    assert [get(member) for member in cluster.members] == [VALUE] * 3
    for member in cluster.members:
        wait_recovered(member)


@pytest.mark.parametrize("has_learner", [False, True])
def test_a_sole_voter_does_not_serve_without_a_synced_write(tmp_path: Path, has_learner: bool) -> None:
    with ForkingCluster(1) as cluster:
        member = cluster.leader()
        with member.client(timeout=60) as client:
            client.put("earlier", "kept")
            if has_learner:
                client.admin.add_member(["http://127.0.0.1:1"], learner=True)
        member.signal(SIGTERM)
        member.wait()
        member.start()
        member.wait_ready()
        lose_write(cluster, member, [], tmp_path / "store")
        # Twice, because a refused start must not erase the evidence.
        for _ in range(2):
            assert refusal(member).endswith("start once with --force-new-cluster")
        member.arguments.append("--force-new-cluster")
        member.start()
        assert get(member) is None
        with member.client() as client:
            assert [(item.key, item.value) for item in client.scan()] == [("earlier", b"kept")]


def test_a_sole_member_continues_after_a_torn_write() -> None:
    with ForkingCluster(1) as cluster:
        member = cluster.leader()
        put(member)
        member.signal(SIGTERM)
        member.wait()
        with segment(member).open("r+b") as file:
            file.seek(len(file.read(1 << 20).rstrip(b"\0")) + 512)
            file.write(b"a sector of the next group")
        reboot(member)
        member.start()
        assert get(member) == VALUE
        wait_log(member, "It is the only voter, so it continues without them")
        assert metric(member, "raftkv_log_recovering") == 0
