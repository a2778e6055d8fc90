"""Every fault of `raftkv.testing` has its effect on real members, and ends when it is undone."""

import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.client import Client, ClientError
from raftkv.testing import CLIENTS, Cluster, Envelope, MemberExited, MemberProcess, until
from tests.support.programs.forking import ForkingCluster


@pytest.fixture(scope="module")
def shared() -> Iterator[Cluster]:
    with ForkingCluster(flags=["--snapshot-count", "20", "--snapshot-catchup-entries", "5"]) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared: Cluster) -> Iterator[Cluster]:
    yield shared
    shared.heal()
    assert shared.faults == []
    write(shared.leader())


@pytest.fixture
def seen(cluster: Cluster) -> Iterator[list[Envelope]]:
    envelopes: list[Envelope] = []
    with cluster.observe(envelopes.append):
        yield envelopes


def write(member: MemberProcess, value: bytes = b"") -> float:
    """Write through a member, and return the duration of the attempt that succeeded (seconds)."""

    def attempt() -> float:
        began = time.monotonic()
        client.put("key", value)
        return time.monotonic() - began

    with member.client() as client:
        return until(attempt, f"{member} accepts a write")


def assert_unavailable(member: MemberProcess) -> None:
    with member.client(timeout=0.4) as client, pytest.raises(ClientError):
        client.get("key")


@pytest.mark.parametrize("fault", [Cluster.kill, Cluster.pause, Cluster.isolate])
def test_a_lost_leader_is_replaced_and_catches_up(cluster: Cluster, fault: Callable) -> None:
    old = cluster.leader()
    with fault(cluster, old):
        assert cluster.leader() is not old
        assert_unavailable(old)
        write(cluster.leader(), fault.__name__.encode())
    with old.client() as client:
        assert until(lambda: client.get("key")).value == fault.__name__.encode()


@pytest.mark.parametrize("network", ["proxies", "namespaces"])
def test_overlapping_cuts_end_separately(network: str) -> None:
    try:
        cluster = Cluster(network=network, start=False)
    except OSError as error:
        pytest.skip(str(error))
    with cluster:
        cluster.start()
        a, b, c = cluster.members
        with cluster.isolate(a):
            cluster.partition({a}, {b, c}).undo()
            assert_unavailable(a)
            write(cluster.leader())
            with a.client() as client:
                until(lambda: client.range("key", serializable=True).revision, "clients still reach the member")
        write(a)
        with cluster.cut(a, CLIENTS):
            assert_unavailable(a)
        with cluster.lose_packets(1.0):
            assert_unavailable(b)
    assert not cluster.directory.exists()
    assert not any(member.running() for member in cluster.members)


def test_a_cut_has_one_direction(cluster: Cluster, seen: list[Envelope]) -> None:
    old = cluster.leader()
    cluster.cut(old, cluster.others(old))
    seen.clear()
    until(lambda: old.status().leader_id == cluster.leader(other_than=old).id, "the old leader follows the new one")
    until(lambda: any(one.sender is old for one in seen))
    assert all(one.dropped == (one.sender is old) for one in seen[:])


def test_a_write_waits_for_slow_links(cluster: Cluster) -> None:
    with cluster.delay(0.1):
        assert write(cluster.leader()) >= 0.2
    with cluster.delay(0.2, CLIENTS):
        assert write(cluster.leader()) >= 0.2


def test_lost_messages_do_not_arrive(cluster: Cluster) -> None:
    member = cluster.followers()[0]
    cluster.lose_messages(where=lambda one: one.receiver is member)
    assert_unavailable(member)


def test_held_messages_are_released_in_order(cluster: Cluster, seen: list[Envelope]) -> None:
    member = cluster.followers()[0]
    with cluster.hold_messages(where=lambda one: one.receiver is member):
        assert_unavailable(member)
        held = until(lambda: [id(one.wire) for one in seen if one.fate == "held"])
    assert [id(one.wire) for one in seen if one.fate == "delivered" and id(one.wire) in held] == held


def test_a_duplicated_proposal_arrives_twice(cluster: Cluster) -> None:
    def versions() -> int:
        key = random.randbytes(8)
        with cluster.followers()[0].client() as client:
            client.put(key, "")
            client.put("later", "")
            return client.get(key).version

    with cluster.duplicate_messages():
        assert until(versions) == 1
    with cluster.duplicate_messages(proposals=True):
        until(lambda: versions() == 2)


def test_large_values_pass_reordering_proxies(cluster: Cluster) -> None:
    """The values exceed the flow-control windows on both sides of the proxies."""
    with cluster.reorder_messages(), cluster.duplicate_messages():
        for _ in range(8):
            write(cluster.members[0], value := random.randbytes(1 << 20))
        until(lambda: cluster.message_counts["overtaken", "heartbeat"])
    with cluster.members[1].client() as client:
        assert until(lambda: client.get("key")).value == value


def test_a_write_waits_for_slow_disks(cluster: Cluster) -> None:
    for member in cluster.members:
        cluster.slow_disk(member, 0.2)
    assert write(cluster.leader()) >= 0.2


def outcome_of_put(client: Client) -> str:
    """Raise ClientError if an election interrupts the put."""
    try:
        client.put("key", "")
    except errors.NoSpace:
        return "no space"
    return "accepted"


def test_a_full_disk_refuses_puts_until_it_is_undone(cluster: Cluster) -> None:
    member = cluster.members[0]
    with cluster.full_disk(member), member.client(timeout=60) as client:
        assert until(lambda: outcome_of_put(client), "a put has a definite outcome") == "no space"
        until(lambda: "No space left on device" in member.log(), "a flush fails")
    write(member)


def test_a_failed_sync_stops_a_member(cluster: Cluster) -> None:
    member = cluster.followers()[0]
    with cluster.failpoint(member, "wal-sync", "eio"):
        write(cluster.others(member)[0])
        assert member.wait() == 1
        assert "Input/output error" in member.log()
    write(member)


def test_a_wiped_member_is_replaced_and_gets_a_snapshot(cluster: Cluster, seen: list[Envelope]) -> None:
    member = cluster.members[0]
    old_id = member.id
    until(lambda: write(member) and all("compacted the log" in one.log() for one in cluster.members), pause=0)
    with cluster.wipe(member), pytest.raises(MemberExited, match="m0 is not running"):
        cluster.restart(member)
    assert until(member.status).member_id == member.id != old_id
    assert any(one.kind == "install_snapshot" and one.receiver is member for one in seen)


def test_members_are_added_and_removed(cluster: Cluster) -> None:
    # The member must outlive the thread that started it.
    with ThreadPoolExecutor() as pool:
        added = pool.submit(cluster.add_member, learner=True).result()
    until(lambda: added.status().is_learner)
    cluster.promote(added)
    cluster.remove_member(cluster.leader())
    client = cluster.client()
    listed = until(lambda: client.admin.members(linearizable=True))
    assert {one.id for one in listed if not one.is_learner} == {member.id for member in cluster.members}


def test_heal_ends_faults_that_depend_on_each_other(cluster: Cluster) -> None:
    a, b, c = cluster.members
    cluster.full_disk(a)  # Its alarm ends only when it is removed.
    cluster.full_disk(b)
    cluster.wipe(a)
    cluster.kill(b)
    cluster.pause(c)
    cluster.isolate(c)
    cluster.heal()
    write(a)


@pytest.mark.parametrize(
    ("mistake", "message"),
    [
        (lambda cluster: cluster.kill("m9"), "'m9' is not a member: choose one of"),
        (lambda cluster: cluster.partition(cluster.members), "two or more disjoint groups"),
        (lambda cluster: cluster.lose_messages(30), "30 is not a probability"),
        (lambda cluster: cluster.delay(-1), "-1 is not a duration"),
        (lambda cluster: cluster.failpoint(cluster.members[0], "wal-sync", "burn"), "is not of the form"),
        (lambda _: Cluster(0), "at least one member"),
        (lambda _: Cluster(1, flags=["--snapshot-cuont", "1"]), "--snapshot-cuont"),
    ],
)
def test_mistakes_are_explained(cluster: Cluster, mistake: Callable, message: str) -> None:
    with pytest.raises((KeyError, ValueError, MemberExited), match=message):
        mistake(cluster)
    assert cluster.faults == []


def test_the_exception_of_an_observer_is_raised_at_the_end() -> None:
    with ForkingCluster(2) as cluster:
        cluster.observe(lambda _: 1 / 0)
        write(cluster.leader())
        with pytest.raises(ZeroDivisionError):
            cluster.close()


def test_members_end_when_the_test_process_is_killed(tmp_path: Path) -> None:
    code = "from raftkv.testing import *; c = Cluster(1, directory='.'); print(c['m0'].pid, flush=True); input()"
    with subprocess.Popen(
        [sys.executable, "-c", code], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as test:
        program = Path(f"/proc/{int(test.stdout.readline())}/exe")
        assert program.exists()
        test.kill()
    until(lambda: not program.exists(), "the member has ended")
