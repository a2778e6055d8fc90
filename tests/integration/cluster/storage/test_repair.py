"""A member whose store is damaged, or differs from a majority, fetches another one and returns.

Guarantees: self-repair.
"""

import os
import shutil
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from raftkv.client import Alarm, Client, ClientError, Key, Put, rpcs
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from raftkv.store.engine import LEASES, MANIFEST, Backend
from raftkv.testing import until
from tests.integration.cluster.store_files import (
    VALUE,
    Failpoints,
    change,
    contents,
    damage_value,
    file_with_value,
    flip_bit,
    flush,
    segments,
    store_of,
)
from tests.support.builders.restoring import raftctl
from tests.support.membership import FAST, add
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, Cluster, Process, cluster, wait_log

REPAIRED = "repaired the store from member"
SCRUB = ("--scrub-interval=200ms",)
PERIODIC_CHECK = ("--corrupt-check-time=500ms", "--initial-corrupt-check=false")


def page(member: Process, path: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"http://{member.endpoint}{path}", timeout=30) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


def quarantined(member: Process) -> dict[str, list[str]]:
    return {path.name: sorted(os.listdir(path)) for path in sorted(member.data.glob("member/quarantine/*"))}


def fill(members: Cluster) -> None:
    """Write `VALUE` and another value, and let every member flush them."""
    with members.client() as client:
        client.txn(then=[Put("bad", VALUE), Put("good", "value")])
    for member in members.members:
        flush(member)


def check_returned(members: Cluster, member: Process, repairs: int = 1) -> None:
    wait_log(member, REPAIRED, repairs)
    until(lambda: member.responds("/readyz"), "the member is ready")
    with member.client() as client:
        client.put("after", "the repair")
        assert [item.value for item in client.range(prefix="bad").items] == [VALUE]
        assert not client.admin.alarms()
    assert "Traceback" not in member.log()
    assert all(one.running() for one in members.members)


def follower_of(members: Cluster) -> Process:
    return members.serving_members(members.leader())[0]


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster that does not scrub, and that each test leaves healthy."""
    with cluster(tmp_path_factory.mktemp("three"), 3, "--scrub-interval=0") as members:
        fill(members)
        yield members


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_a_member_that_reads_a_damaged_value_is_repaired(three: Cluster, role: str) -> None:
    victim = three.leader() if role == "leader" else follower_of(three)
    before, pid, repairs = victim.status(), victim.pid, victim.log().count(REPAIRED)
    logged, path = len(victim.log()), damage_value(victim)
    with victim.client() as client, pytest.raises(ClientError) as error:
        client.get("bad")
    assert error.value.code == Code.DATA_LOSS
    check_returned(three, victim, repairs + 1)
    assert (victim.pid, victim.status().member_id) == (pid, before.member_id)
    assert three.leader() is not victim
    assert role == "follower" or "transferring leadership" in victim.log()[logged:]
    assert list(quarantined(victim).values())[-1] == [path.name, MANIFEST, "reason.txt"]
    assert "raftkv_store_repairs_total 0" not in page(victim, "/metrics")[1]


def test_damage_in_an_entry_does_not_become_its_result(three: Cluster) -> None:
    victim = follower_of(three)
    repairs = victim.log().count(REPAIRED)
    damage_value(victim)
    with three.leader().client() as client:
        assert client.txn(when=[Key("bad").value == VALUE], then=[Put("result", "equal")]).succeeded
    check_returned(three, victim, repairs + 1)
    with victim.client() as client:
        assert [item.value for item in client.range(prefix="result").items] == [b"equal"]


AT_START: dict[str, Callable[[Process], object]] = {
    "flipped manifest": lambda member: flip_bit(store_of(member) / MANIFEST, -1),
    "missing segment": lambda member: segments(member)[0].unlink(),
    "flipped index": lambda member: flip_bit(segments(member)[0], -1),
    "missing store": lambda member: shutil.rmtree(store_of(member)),
}


def test_a_store_that_cannot_be_opened_is_repaired_and_few_files_are_kept(three: Cluster) -> None:
    victim = follower_of(three)
    for damage in (*AT_START.values(), AT_START["flipped index"]):
        repairs = victim.log().count(REPAIRED)
        victim.stop()
        damage(victim)
        victim.start()
        check_returned(three, victim, repairs + 1)
    assert len(quarantined(victim)) == 3


@pytest.mark.parametrize("step", ["snapshot-received", "repair-confirmed", "repair-recorded", "repair-quarantined"])
def test_a_crash_during_a_repair_loses_nothing(three: Cluster, step: str) -> None:
    victim = follower_of(three)
    victim.stop()
    AT_START["flipped index"](victim)
    repairs = victim.log().count(REPAIRED)
    victim.set_variable("RAFTKV_FAILPOINTS", f"{step}=exit")
    victim.start()
    assert victim.wait() != 0
    victim.set_variable("RAFTKV_FAILPOINTS", "")
    victim.start()
    # After the log has recorded the new store, a start installs it, if the old manifest is still there.
    check_returned(three, victim, repairs + (step != "repair-recorded"))


def test_no_probe_is_dropped_when_a_repair_begins_or_ends(three: Cluster) -> None:
    victim = follower_of(three)
    repairs, returned = victim.log().count(REPAIRED), threading.Event()

    def probe() -> None:
        while not returned.is_set():
            began = time.monotonic()
            try:
                assert page(victim, "/livez")[0] == 200
            except OSError:
                # A stopping server waits a second for a request, and a busy machine may hold this thread for longer.
                if time.monotonic() - began < 1.0:
                    raise

    with ThreadPoolExecutor(4) as threads:
        probes = [threads.submit(probe) for _ in range(4)]
        try:
            damage_value(victim)
            with victim.client() as client, pytest.raises(ClientError):
                client.get("bad")
            check_returned(three, victim, repairs + 1)
        finally:
            returned.set()
    for one in probes:
        one.result()


def test_livez_succeeds_while_the_new_store_is_opened(three: Cluster) -> None:
    """That takes many seconds for a large store, and a failed liveness probe would restart the member."""
    victim = follower_of(three)
    repairs, armed = victim.log().count(REPAIRED), victim.directory / "failpoints"
    victim.stop()
    victim.set_variable("RAFTKV_FAILPOINTS", f"@{armed}")
    victim.start()
    victim.wait_ready()
    armed.write_text("store-open=delay(600)")
    try:
        damage_value(victim)
        with victim.client() as client, pytest.raises(ClientError):
            client.get("bad")
        wait_log(victim, REPAIRED, repairs + 1)
        # No event shows that the failpoint has been reached, which takes a few milliseconds.
        for _ in range(10):
            time.sleep(0.05)
            assert (page(victim, "/livez")[0], page(victim, "/readyz")[0]) == (200, 503)
    finally:
        victim.kill()
        victim.set_variable("RAFTKV_FAILPOINTS", "")
        victim.start()
    check_returned(three, victim, repairs + 1)


def test_the_scrub_finds_damage_that_nobody_reads_and_two_members_are_repaired_in_turn(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *SCRUB, *STABLE_LEADER) as members:
        fill(members)
        leader = members.leader()
        victims, term = members.serving_members(leader), leader.status().raft_term
        damage_value(victims[0])
        segments(victims[1])[0].unlink()
        for victim in victims:
            check_returned(members, victim)
        assert leader.status().raft_term == term


def test_the_client_reads_and_watches_elsewhere_if_a_value_is_damaged(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as members:
        fill(members)
        leader = members.leader()
        victim, down = members.serving_members(leader)
        # Without this member, the victim cannot leave for a repair.
        down.kill()
        damage_value(victim)
        with Client([victim.endpoint, leader.endpoint], timeout=CALL_SECONDS) as client:
            assert [item.value for item in client.range(prefix="bad").items] == [VALUE]
        wait_log(victim, "the store is damaged")
        with Client([victim.endpoint, leader.endpoint]) as client, client.watch("bad", start_revision=1) as watch:
            assert [event.item and event.item.value for event in watch.next_batch().events] == [VALUE]


def test_one_of_two_voters_is_repaired_after_following_its_advice(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *SCRUB, *FAST, "--snapshot-count=5", "--snapshot-catchup-entries=1") as members:
        fill(members)
        victim = members.leader()
        with members.client() as client:
            for number in range(20):
                client.put("key", str(number))
        wait_log(victim, "compacted the log")
        damage_value(victim)
        wait_log(victim, "Keep the second one running, and add a third")
        with members.client() as client:
            add(members, client, "third")
        check_returned(members, victim)


@pytest.mark.soak
def test_a_damaged_member_is_repaired_once_the_voter_that_was_down_is_started(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *SCRUB, *STABLE_LEADER) as members:
        fill(members)
        victim, down = members.serving_members(members.leader())
        down.kill()
        damage_value(victim)
        wait_log(victim, "Start those that are down")
        down.start()
        check_returned(members, victim)


def test_probes_do_not_reveal_the_key_of_a_damaged_value(tmp_path: Path) -> None:
    with cluster(tmp_path, 2, *FAST) as members:
        fill(members)
        victim = members.members[0]
        damage_value(victim)
        with victim.client(timeout=5.0) as client, pytest.raises(ClientError) as error:
            client.txn(when=[Key("bad").value == VALUE], then=[Put("result", "equal")])
        wait_log(victim, "in a value of key 'bad'")
        until(lambda: "the store is damaged" in page(victim, "/readyz")[1], "the member has left")
        for text in (error.value.message, *(page(victim, path)[1] for path in ("/readyz", "/health", "/metrics"))):
            assert "'bad'" not in text


def test_without_a_healthy_majority_nothing_is_deleted(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *SCRUB, *STABLE_LEADER) as members:
        fill(members)
        victim, down = members.serving_members(members.leader())
        down.kill()
        damage_value(victim)
        wait_log(victim, "keeps serving its undamaged data")
        with victim.client() as client:
            client.put("still", "a quorum")
        assert "raftkv_store_damaged 1" in page(victim, "/metrics")[1]

        victim.stop()
        AT_START["flipped manifest"](victim)
        before = contents(store_of(victim))
        victim.start()
        wait_log(victim, "fetching a store")
        assert page(victim, "/livez")[0] == 200
        status, text = page(victim, "/readyz")
        assert (status, "this member is being repaired" in text) == (503, True)
        assert 'raftkv_member_state{state="repairing"} 1' in page(victim, "/metrics")[1]
        victim.stop()
        assert (contents(store_of(victim)), quarantined(victim)) == (before, {})

        victim.start()
        down.start()
        check_returned(members, victim)
        with victim.client() as client:
            assert client.get("still") is not None


# Members that differ


def test_a_member_that_differs_is_repaired_once_and_then_stops(tmp_path: Path) -> None:
    """The check at its start finds the difference. The periodic check is tested with a learner."""
    with cluster(tmp_path, 3, "--corrupt-check-time=0", "--auto-rejoin", *STABLE_LEADER) as members:
        fill(members)
        victim = follower_of(members)
        former = victim.member_id
        victim.stop()
        change(victim)
        with members.leader().client() as client:
            client.put("missed", "while it was down")
        victim.start()
        check_returned(members, victim)
        with victim.client() as client:
            assert [item.value for item in client.range(prefix="good").items] == [b"value"]
        assert list(quarantined(victim)) == ["0001-differed"]
        with closing(Backend(str(victim.data / "member/quarantine/0001-differed"))) as old:
            assert any(b"vaLue" in record for *_, record in old.view().records())
            assert b"missed" in [key for _, _, key, _ in old.view().records()], "it lacks the unflushed writes"

        def check_refused() -> None:
            victim.start()
            assert victim.wait() == 1
            assert "has differed from a majority again" in victim.log().splitlines()[-1]

        victim.stop()
        change(victim)
        check_refused()
        # The second start must not serve that store either.
        check_refused()
        assert "To allow another repair, move these directories away" in victim.log().splitlines()[-1]
        # Nor does it rejoin if it loses its log.
        log = (victim.data / "member/wal").rename(tmp_path / "wal")
        check_refused()
        log.rename(victim.data / "member/wal")
        assert list(quarantined(victim)) == ["0001-differed", "0002-differed"]
        with members.leader().client() as client:
            client.put("the others", "continue")
            assert former in [member.id for member in client.admin.members()]

        for name in quarantined(victim):
            (victim.data / "member/quarantine" / name).rename(tmp_path / name)
        victim.start()
        check_returned(members, victim, 2)


def test_a_member_that_lacks_a_lease_is_repaired(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as members, members.client() as client:
        lease = client.call(rpcs.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=3600))
        fill(members)
        victim = follower_of(members)
        victim.stop()
        with closing(Backend(str(store_of(victim)))) as backend:
            [(key, _)] = backend.scan(LEASES)
            backend.delete(LEASES, key)
            backend.flush()
        victim.start()
        check_returned(members, victim)
        with victim.client() as repaired:
            assert [one.ID for one in repaired.call(rpcs.LEASE_LEASES, rpc_pb2.LeaseLeasesRequest()).leases] == [
                lease.ID
            ]


def test_a_learner_that_differs_is_repaired_and_its_old_store_can_be_restored(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FAST, *PERIODIC_CHECK) as one, one.client() as client:
        learner, _ = add(one, client, "m1", learner=True)
        client.txn(then=[Put("bad", VALUE), Put("good", "value")])
        until(lambda: file_with_value(learner), "a flush")
        learner.stop()
        change(learner)
        learner.start()
        wait_log(learner, REPAIRED)
        assert not client.admin.alarms()
        kept = learner.data / "member/quarantine/0001-differed"
        done = raftctl("snapshot", "salvage", str(kept), f"{tmp_path}/kept.db", "--accept-loss")
        assert done.returncode == 8, done.stderr
        done = raftctl("snapshot", "restore", f"{tmp_path}/kept.db", f"--data-dir={tmp_path}/kept")
        assert done.returncode == 0, done.stderr
        assert any(b"good" in path.read_bytes() for path in tmp_path.glob("kept/member/store/*.seg"))


def test_without_a_majority_that_agrees_all_members_get_the_alarm(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as members:
        fill(members)
        ids = sorted(member.status().member_id for member in members.members)
        members.kill()
        change(members.members[0], b"Value")
        change(members.members[1], b"valuE")
        members.start()
        with members.client() as client:
            until(lambda: client.admin.alarms() == [Alarm(one, "CORRUPT") for one in ids], "the alarms are raised")
        assert [quarantined(member) for member in members.members] == [{}] * 3


def test_a_failed_read_that_passes_leaves_no_member_damaged(tmp_path: Path) -> None:
    """All members fail at once, as with shared storage, so none could repair another. No scrub helps them."""
    with Cluster(tmp_path, 3, "--scrub-interval=0") as members:
        failpoints = list(map(Failpoints, members.members))
        members.start()
        fill(members)
        for member, armed in zip(members.members, failpoints, strict=True):
            armed.set("store-read=eio")
            with member.client() as client:
                until(partial(fails_with_data_loss, client), "the value is read from its file")
            armed.set("")
        for member in members.members:
            until(lambda one=member: "\nraftkv_store_damaged 0" in page(one, "/metrics")[1], "the mark ends")  # type: ignore[misc]
            members.wait_ready(member)
            with member.client() as client:
                assert client.get("bad").value == VALUE


def fails_with_data_loss(client: Client) -> bool:
    try:
        client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=b"bad"))
    except ClientError as error:
        return error.code is Code.DATA_LOSS
    return False
