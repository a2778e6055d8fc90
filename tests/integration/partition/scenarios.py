"""Scenarios that cause faults in a cluster, one function each. They may leave faults behind, which the caller removes.

A scenario waits for the effects of its fault, such as a new leader or accepted writes, so it cannot pass without them.
"""

import contextlib
import re
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from raftkv.client import Alarm, Client, ClientError
from raftkv.testing import CLIENTS, MemberProcess, until
from raftkv.testing.cluster import ELECTION_MS
from raftkv.testing.waiting import WAIT_TIMEOUT_SECONDS
from raftkv.testing.workload.recorder import Recorder
from tests.integration.partition.cluster import FaultyCluster, in_background
from tests.integration.partition.disks import Ext4, Small
from tests.support.faults.syncs import syncs

WRITES = 20
"""Number of acknowledged writes that prove that the cluster accepts writes."""
ELECTION_SECONDS = ELECTION_MS / 1000


def wait_writes(recorder: Recorder, when: str) -> None:
    """Wait until more writes have been acknowledged. `when` completes the error message."""
    before = recorder.writes()
    until(lambda: recorder.writes() >= before + WRITES, f"writes are acknowledged {when}")


def wait_timeouts(timeouts: float) -> None:
    """Wait for a number of election timeouts."""
    time.sleep(timeouts * ELECTION_SECONDS)


def leader_isolated(cluster: FaultyCluster, recorder: Recorder) -> None:
    """The leader is isolated from the other members, but not from clients."""
    old = cluster.leader()
    cluster.isolate(old)
    cluster.leader(other_than=old)
    wait_writes(recorder, "by the majority")


def minority_and_majority(cluster: FaultyCluster, recorder: Recorder) -> None:
    """The cluster is partitioned with the leader in the minority, and then with the leader in the majority."""
    for with_minority in (True, False):
        leader = cluster.leader()
        half = len(cluster.members) // 2
        others = cluster.others(leader)
        minority = [leader, *others[: half - 1]] if with_minority else others[:half]
        cluster.partition(minority, cluster.others(*minority))
        if with_minority:
            cluster.leader(other_than=leader)
        wait_writes(recorder, "by the majority")
        wait_timeouts(2)
        cluster.reconnect()
        wait_writes(recorder, "after the partition")


def one_way_links(cluster: FaultyCluster, recorder: Recorder) -> None:
    """Nobody receives messages from the leader. Then its successor receives none."""
    for heard in (False, True):
        leader = cluster.leader()
        for other in cluster.others(leader):
            cluster.cut(*((other, leader) if heard else (leader, other)))
        cluster.leader(other_than=leader)
        wait_writes(recorder, "with one-way links")
        cluster.reconnect()
        wait_writes(recorder, "after one-way links")


def overlapping_majorities(cluster: FaultyCluster, recorder: Recorder) -> None:
    """Each member can reach a different majority. With three members, one of them connects the other two."""
    size = len(cluster.members)
    near = size // 4 or 1
    leader = cluster.leader()
    # The leader must not be the member that connects the others.
    ring = [leader, *cluster.others(leader)]
    for place, member in enumerate(ring):
        for other in range(place + 1, size):
            if near < other - place < size - near or (size == 3 and (place, other) == (0, 2)):
                cluster.partition([member], [ring[other]])
    wait_timeouts(6)
    wait_writes(recorder, "while majorities overlap")


def flapping(cluster: FaultyCluster, recorder: Recorder) -> None:
    """The current leader is isolated and reconnected repeatedly, each time for an election timeout."""
    for _ in range(8):
        leader = cluster.leader()
        cluster.isolate(leader)
        wait_timeouts(1)
        cluster.reconnect()
        wait_timeouts(1)
    wait_writes(recorder, "after the link flapped")


def clients_cut_off_from_leader(cluster: FaultyCluster, recorder: Recorder) -> None:
    """Clients cannot reach the leader, but the other members forward their requests."""
    leader = cluster.leader()
    cluster.partition(CLIENTS, leader)
    wait_timeouts(4)
    wait_writes(recorder, "through the other members")


def paused_leader(cluster: FaultyCluster, recorder: Recorder) -> None:
    """The leader is paused until another one is elected. When it continues, it still believes that it leads."""
    for _ in range(2):
        leader = cluster.leader()
        with cluster.pause(leader):
            cluster.leader(other_than=leader)
            wait_writes(recorder, "while a leader is paused")
        wait_writes(recorder, "after a paused leader continued")


def rolling_kills(cluster: FaultyCluster, recorder: Recorder) -> None:
    """The members are killed and restarted one by one."""
    for member in cluster.members:
        cluster.kill(member)
        wait_writes(recorder, f"without {member}")
        cluster.restart(member)
        cluster.wait_ready(member)


def all_killed(cluster: FaultyCluster, recorder: Recorder) -> None:
    """All members are killed at the same time, twice, during writes."""
    for _ in range(2):
        for member in cluster.members:
            cluster.kill(member)
        cluster.note("start all")
        cluster.start()
        wait_writes(recorder, "after all members were killed")


def slow_links(cluster: FaultyCluster) -> None:
    """Delay all data of members and clients by 20 ms on average."""
    everyone: list[MemberProcess | str] = [CLIENTS, *cluster.members]
    cluster.delay(0, everyone, everyone, jitter=0.04)


def unreliable_messages(cluster: FaultyCluster) -> None:
    """Lose, duplicate and reorder messages from the start."""
    cluster.lose_messages(0.04)
    cluster.duplicate_messages(0.3)
    cluster.reorder_messages(0.4, seconds=0.3)


def messages_in_any_order(cluster: FaultyCluster, recorder: Recorder) -> None:
    """Messages between members are duplicated, delayed, reordered and lost. Leaders are isolated until this has
    affected votes as well."""

    def were_duplicated() -> bool:
        leader = cluster.leader()
        cluster.isolate(leader)
        cluster.leader(other_than=leader)
        wait_writes(recorder, "by the majority")
        cluster.reconnect()
        wait_writes(recorder, "after the leader was reconnected")
        return (
            all(cluster.message_counts["duplicated", kind] for kind in DUPLICATED)
            and cluster.count("overtaken") > OVERTAKEN
        )

    # An election has few messages, so on a busy machine it takes a while until each kind was duplicated.
    until(were_duplicated, f"messages of all kinds have been duplicated: {DUPLICATED}", 4 * WAIT_TIMEOUT_SECONDS)
    assert min(map(cluster.count, ("late", "lost"))) > WRITES, cluster.describe()


DUPLICATED = (
    *("append_entries", "append_entries_response", "heartbeat", "heartbeat_response"),
    *("request_vote", "request_vote_response", "read_index", "read_index_response"),
)
"""Kinds of messages that must have been duplicated before the scenario ends."""
OVERTAKEN = 1000
"""Number of messages that must have been overtaken before the scenario ends."""


# Membership, snapshots, compaction


def members_change(cluster: FaultyCluster, recorder: Recorder) -> None:
    """An isolated leader cannot add a member, but the others can. Then the new member is isolated and the old leader
    removed."""
    old = cluster.leader()
    cluster.isolate(old)
    with contextlib.suppress(ClientError), Client(old.endpoint, timeout=1.0) as client:
        client.admin.add_member(["http://127.0.0.1:1"])
        raise AssertionError("a leader without a majority added a member")
    cluster.leader(other_than=old)
    added = cluster.add_member()
    wait_writes(recorder, "with the new member")
    cluster.reconnect()
    wait_writes(recorder, "after the old leader was reconnected")
    cluster.isolate(added)
    cluster.remove_member(old)
    wait_writes(recorder, "without the old leader")


def few_entries(cluster: FaultyCluster) -> None:
    """Let all members except the first compact their logs early, so that a follower that was down needs a snapshot."""
    for member in cluster.members[1:]:
        member.set_flag("--snapshot-count", "20")


def snapshot_installed(cluster: FaultyCluster, recorder: Recorder) -> None:
    """A follower that was down receives a snapshot. It is isolated during the transfer, which must then continue."""
    assert any(snapshot_interrupted(cluster, recorder) for _ in range(3)), "the follower never needed a snapshot"


def snapshot_interrupted(cluster: FaultyCluster, recorder: Recorder) -> bool:
    """Return whether the snapshot was installed. None is needed if the member with the whole log is elected."""
    first = cluster.members[0]
    lead_without(cluster, first)
    leader = cluster.leader()
    away = cluster.others(first, leader)[0]
    # Isolating the follower would not be enough, because data in its connections would still arrive.
    cluster.kill(away)
    with Client(leader.endpoint, timeout=10.0) as client:
        for number in range(8):
            until(partial(client.put, f"large/{number}", bytes(1 << 20)), "a large value is accepted")
        # The follower may have received more than the committed entries, but none of the entries written from now on.
        known = client.admin.status().raft_index
    for member in cluster.others(first, away):
        until(partial(log_begins_after, member, known), "the log begins after the follower's")
    wait_writes(recorder, "without one member")
    logged = len(away.log())
    cluster.note(f"start {away}")
    away.start()

    def reached(words: str) -> bool:
        return words in away.log()[logged:] or cluster.leader() is first

    until(partial(reached, RECEIVING), "a snapshot is received", pause=0.001)
    cluster.isolate(away)
    wait_writes(recorder, "while a snapshot is delayed")
    cluster.reconnect()
    until(partial(reached, INSTALLED), "the snapshot is installed")
    return INSTALLED in away.log()[logged:]


RECEIVING = "receiving a snapshot from"
INSTALLED = "continues from a snapshot"


def first_entry(member: MemberProcess) -> int:
    """Return the index after which the log of a member begins, according to its output."""
    return int(([0] + re.findall(r"compacted the log up to (\d+)", member.log()))[-1])


def log_begins_after(member: MemberProcess, index: int) -> bool:
    return first_entry(member) > index


def lead_without(cluster: FaultyCluster, unwanted: MemberProcess) -> None:
    """Transfer leadership if this member has it."""

    def moved() -> bool:
        leader = cluster.leader()
        if leader == unwanted:
            target = cluster.others(unwanted)[0]
            with leader.client(timeout=2.0) as client:
                client.admin.move_leader(target.id)
        return leader != unwanted

    until(moved, f"{unwanted} does not lead")


def repeated_compaction(cluster: FaultyCluster, recorder: Recorder) -> None:
    """The history is compacted ten times a second on all members while leaders are isolated."""
    with compacting(cluster, recorder):
        for _ in range(2):
            leader = cluster.leader()
            cluster.isolate(leader)
            cluster.leader(other_than=leader)
            wait_writes(recorder, "during compactions")
            cluster.reconnect()
            wait_writes(recorder, "after the leader was reconnected")


@contextlib.contextmanager
def compacting(cluster: FaultyCluster, recorder: Recorder) -> Iterator[None]:
    """Request compactions from the members in turn."""

    def compact(done: threading.Event) -> None:
        turn = 0
        while not done.wait(0.1):
            turn += 1
            with contextlib.suppress(ClientError), Client(cluster.members[turn % 3].endpoint, timeout=0.5) as client:
                client.admin.compact(max(1, recorder.revision - 15), physical=True)

    with in_background(compact):
        yield


# Disks


def slow_disks(cluster: FaultyCluster, recorder: Recorder) -> None:
    """A sync of the leader takes longer than an election timeout. Then the syncs of a majority are slow."""
    leader = cluster.leader()
    with cluster.slow_disk(leader, 1.5 * ELECTION_SECONDS):
        wait_writes(recorder, "while the leader's disk is very slow")
    with contextlib.ExitStack() as stack:
        for member in cluster.members[: len(cluster.members) // 2 + 1]:
            stack.enter_context(cluster.slow_disk(member, 0.1))
        wait_writes(recorder, "while disks are slow")


def failing_disk(cluster: FaultyCluster, recorder: Recorder) -> None:
    """A sync of the leader fails, after which the leader must stop without acknowledging anything."""
    leader = cluster.leader()
    cluster.note(f"failing syncs {leader}")
    with syncs(leader, "error=EIO"):
        until(lambda: not leader.running(), "a member whose disk fails stops")
    cluster.leader(other_than=leader)
    wait_writes(recorder, "without the member whose disk failed")
    cluster.restart(leader)
    cluster.wait_ready(leader)


def small_disk(cluster: FaultyCluster) -> None:
    """Give the last member a small disk."""
    cluster.small = Small(cluster.directory)
    cluster.move_disk(cluster.members[-1], cluster.small.place)


def full_disk(cluster: FaultyCluster, recorder: Recorder) -> None:
    """The disk of a member is nearly full, so puts are refused. Then it is completely full. Then it has space again."""
    small, member = cluster.small, cluster.members[-1]
    assert small is not None
    with Client(cluster.endpoints, timeout=5.0) as client:
        cluster.note(f"little space {member}")
        small.fill(16 << 20)
        until(lambda: bool(alarms(client)), "the alarm for a full disk is raised")
        cluster.note(f"no space {member}")
        small.fill(0)
        wait_timeouts(4)
        cluster.note(f"space {member}")
        small.empty()
        if not member.running():
            cluster.restart(member)
            cluster.wait_ready(member)
        until(lambda: client.put("space", ""), "a put is accepted when there is space again")
    wait_writes(recorder, "after the disk was full")


def alarms(client: Client) -> list[Alarm]:
    with contextlib.suppress(ClientError):
        return client.admin.alarms()
    return []


def ext4(cluster: FaultyCluster) -> None:
    """Keep the data of all members on a disk that loses unsynced data in a power failure."""
    cluster.ext4 = Ext4(cluster.directory)
    for member in cluster.members:
        cluster.move_disk(member, cluster.ext4.place)


def power_cut(cluster: FaultyCluster, recorder: Recorder) -> None:
    """All members lose power at the same time, twice, during writes."""
    for _ in range(2):
        cluster.cut_power()
        cluster.note("start all")
        cluster.start()
        wait_writes(recorder, "after a power cut")


@dataclass(frozen=True)
class Scenario:
    """A scenario, and the cluster that it needs. `second_fault` is added in clusters of five members."""

    run: Callable[[FaultyCluster, Recorder], None]
    second_fault: str
    prepare: Callable[[FaultyCluster], None] = lambda _: None
    proxies: bool = False


SCENARIOS: dict[str, Scenario] = {
    "leader isolated": Scenario(leader_isolated, "lost packets"),
    "minority and majority": Scenario(minority_and_majority, "a starved member"),
    "one-way links": Scenario(one_way_links, "a slow disk"),
    "overlapping majorities": Scenario(overlapping_majorities, "kills"),
    "flapping": Scenario(flapping, "lost packets"),
    "clients cut off from the leader": Scenario(clients_cut_off_from_leader, "a slow disk"),
    "paused leader": Scenario(paused_leader, "lost packets"),
    "rolling kills": Scenario(rolling_kills, "a starved member"),
    "all killed": Scenario(all_killed, "lost packets"),
    "members change": Scenario(members_change, "a starved member"),
    "snapshot installed": Scenario(snapshot_installed, "lost packets", few_entries),
    "compaction": Scenario(repeated_compaction, "kills"),
    "slow links": Scenario(leader_isolated, "kills", slow_links, proxies=True),
    "messages in any order": Scenario(messages_in_any_order, "kills", unreliable_messages, proxies=True),
    "slow disks": Scenario(slow_disks, "lost packets"),
    "failing disk": Scenario(failing_disk, "a starved member"),
    "full disk": Scenario(full_disk, "lost packets", small_disk),
    "power cut": Scenario(power_cut, "lost packets", ext4),
}
