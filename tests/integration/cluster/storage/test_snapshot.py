"""A follower that needs entries before the start of the log gets a snapshot, even if members are killed at any step.

Guarantees: crash-safety.
"""

import os
import random
import re
import signal
import time
import urllib.request
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.raft import RaftConfig
from raftkv.testing import until
from raftkv.transport.peer.snapshot import CHUNK_BYTES
from tests.integration.cluster.agreement import check_agreement, check_writes
from tests.integration.cluster.store_files import size_of, wait_tidy
from tests.support.builders.objects import Writers
from tests.support.programs.processes import (
    STABLE_LEADER,
    Cluster,
    Process,
    cluster,
    first_index,
    wait_compacted,
    wait_log,
)
from tests.support.watching import Stream

FLAGS = ("--snapshot-count", "20", "--snapshot-catchup-entries", "5")
INSTALLED = "continues from a snapshot"
COMPACTED = "compacted the log up to"
DECISIVE_STEPS = ("snapshot-aside", "snapshot-recorded", "snapshot-moved")
OTHER_STEPS = ("snapshot-receiving", "snapshot-received", "snapshot-in-place")
"""tests/unit/replica/persistence/test_snapshots.py also stops at every step, but much faster."""
SENT_IN_PART = "snapshot-sent-in-part"


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3, *FLAGS) as running:
        yield running


def a_follower(running: Cluster) -> Process:
    leader = running.leader()
    return next(member for member in running.members if member is not leader)


def paused_writers(running: Cluster) -> Writers:
    """Return writers that have written a few objects, and write more only when they are asked to."""
    writers = Writers([member.endpoint for member in running.members], 100_000, pause_at=30)
    writers.wait(30)
    return writers


def test_a_follower_that_was_down_gets_a_snapshot_during_writes(three: Cluster) -> None:
    writers = paused_writers(three)
    follower = a_follower(three)
    leave_behind(three, follower, writers)
    follower.start()
    until(lambda: writers.write(10) or INSTALLED in follower.log(), "the snapshot is installed")
    writers.write(50)
    sent = [scrape(member) for member in three.members if member is not follower]
    assert sum(samples("send_success", text) for text in sent) >= 1
    received = scrape(follower)
    assert samples("receive_success", received) == samples("receive_total_duration_seconds_count", received) >= 1
    assert samples("receive_inflights_total", received) == 0
    assert "# TYPE etcd_network_snapshot_receive_success counter" in received
    writers.end()
    check_writes(check_agreement(three), writers)


def scrape(member: Process) -> str:
    with urllib.request.urlopen(f"http://{member.endpoint}/metrics", timeout=60) as answer:
        return str(answer.read().decode())


def samples(name: str, text: str) -> float:
    """Return the sum over all peers."""
    found = re.findall(rf"^etcd_network_snapshot_{name}{{.*?}} (\S+)$", text, re.MULTILINE)
    return sum(map(float, found))


def last_index(member: Process) -> int:
    with member.client() as client:
        return client.admin.status().raft_index


def arm(member: Process, *names: str) -> None:
    member.set_variable("RAFTKV_FAILPOINTS", ",".join(f"{name}=exit" for name in names))


def leave_behind(running: Cluster, follower: Process, writers: Writers) -> None:
    """Stop a follower until the others have compacted the entries that it needs."""
    follower.kill()
    others = running.serving_members()
    index = max(map(last_index, others))
    until(lambda: writers.write(10) or min(map(first_index, others)) > index, "the logs are compacted", pause=0.1)


@pytest.mark.parametrize(
    "steps",
    [
        *(
            pytest.param((step,), marks=() if step == "snapshot-recorded" else pytest.mark.soak)
            for step in DECISIVE_STEPS
        ),
        *(pytest.param((step,), marks=pytest.mark.soak) for step in OTHER_STEPS),
        pytest.param(DECISIVE_STEPS, marks=pytest.mark.soak),
    ],
    ids="+".join,
)
def test_a_follower_killed_at_each_step_of_receiving_a_snapshot_recovers(
    three: Cluster, steps: tuple[str, ...]
) -> None:
    """With several steps, the same follower is killed again after each recovery."""
    writers = paused_writers(three)
    follower = a_follower(three)
    for step in steps:
        leave_behind(three, follower, writers)
        arm(follower, step)
        follower.start()
        assert follower.wait() == -signal.SIGKILL, step
        arm(follower)
        follower.start()
        three.wait_ready(follower)
        wait_tidy(follower)
    writers.end()
    check_writes(check_agreement(three), writers)
    print(f"killed at {', '.join(steps)}: {writers.acknowledged} acknowledged writes, none lost")


@pytest.mark.parametrize("step", [pytest.param("snapshot-sending", marks=pytest.mark.soak), SENT_IN_PART])
def test_the_next_leader_sends_a_snapshot_if_a_leader_is_killed_while_sending_one(three: Cluster, step: str) -> None:
    writers = paused_writers(three)
    with three.client() as client:
        until(lambda: client.put("large", os.urandom(3 * CHUNK_BYTES)), "a snapshot has several chunks")
    follower = a_follower(three)
    leave_behind(three, follower, writers)
    leader = three.leader()
    armed = sorted((member for member in three.members if member is not follower), key=lambda one: one is leader)
    for member in armed:
        member.kill()
        arm(member, step)
        member.start()
        three.wait_ready(member)
    follower.start()
    # Either member may be the leader by then.
    until(lambda: not all(member.running() for member in armed), "a member is killed while it sends a snapshot")
    assert {member.wait() for member in armed if not member.running()} == {-signal.SIGKILL}
    if step == SENT_IN_PART:
        # The follower discards the incomplete snapshot.
        until(lambda: samples("receive_failures", scrape(follower)) >= 1, follower.log())
    for member in armed:
        member.kill()
        arm(member)
        member.start()
    wait_log(follower, INSTALLED)
    writers.end()
    for member in three.members:
        wait_tidy(member)
    check_writes(check_agreement(three), writers)


def test_a_member_killed_before_it_removes_compacted_segments_recovers(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FLAGS) as one:
        (member,) = one.members
        member.kill()
        arm(member, "log-point-recorded")
        member.start()
        writers = Writers([member.endpoint], 100_000, pause_at=10)
        while member.running():
            writers.pause_at = len(writers.written) + 10
            time.sleep(0.05)
        assert member.wait() == -signal.SIGKILL
        arm(member)
        member.start()
        # After the restart, its log begins at the recorded point.
        until(lambda: writers.write(10) or COMPACTED in member.log(), "the log is compacted")
        writers.end()
        check_writes(check_agreement(one), writers)


def test_the_size_of_the_log_is_limited_and_a_member_restarts_from_a_compacted_log(tmp_path: Path) -> None:
    value = bytes(1 << 20)
    with cluster(tmp_path, 1) as running, running.client() as client:
        (member,) = running.members
        (first_segment,) = member.data.glob("member/wal/*.wal")
        written = 0
        while first_segment.exists():
            client.put(f"k{written % 20}", value)
            written += 1
            # This includes the entries that are kept, those written before the next compaction, and the segments that
            # contain both ends.
            assert sum(size_of(path) for path in first_segment.parent.iterdir()) < 300 << 20
        last = client.put("k0", b"last")
        member.kill()
        member.start()
        running.wait_ready(member)
        with running.client() as again:
            assert len(list(again.keys("k"))) == 20
            found = again.get("k0")
            assert found is not None
            assert (found.value, found.revision) == (b"last", last)
            assert again.put("k0", b"more") == last + 1


@pytest.mark.soak
def test_a_watch_receives_every_change_once_while_its_member_gets_a_snapshot(three: Cluster) -> None:
    """Watches repeated events after a snapshot (etcd #15271)."""
    # The appends that are in flight reach the follower when it continues, so the log must be compacted beyond them.
    in_flight = RaftConfig(id=1, random=random.Random()).max_inflight_messages
    puts = in_flight + 200
    follower = a_follower(three)
    with three.client(follower) as client, Stream(follower.endpoint) as stream:
        stream.create(key=b"k", range_end=b"l")
        assert stream.next().created
        first = client.put("k", "0")
        stream.next()
        follower.signal(signal.SIGSTOP)
        try:
            for number in range(1, puts):
                client.put("k", str(number))
            for member in three.serving_members():
                wait_compacted(member, in_flight + 100)
        finally:
            follower.signal(signal.SIGCONT)
        wait_log(follower, INSTALLED)
        last = client.put("k", str(puts))
        received = [event for answer in stream.until(last) for event in answer.events]
    assert [event.kv.mod_revision for event in received] == list(range(first + 1, last + 1))
    assert [int(event.kv.value) for event in received] == list(range(1, puts + 1))


def logged_at(member: Process, words: str) -> float:
    """Return the time at which a member last logged `words`, in seconds."""
    line = next(line for line in reversed(member.log().splitlines()) if words in line)
    return datetime.fromisoformat(line.split()[0]).timestamp()


SENT_BYTES, SENT_RATE = 4_000_000, 1 << 20


def begin_snapshot(three: Cluster, follower: Process, client: Client) -> None:
    """Make a follower receive a snapshot of about `SENT_BYTES`."""
    follower.kill()
    index = max(map(last_index, three.serving_members()))
    for number in range(40):
        client.put(f"k{number}", os.urandom(SENT_BYTES // 40))
    while any(first_index(member) < index for member in three.serving_members()):
        client.put("k0", os.urandom(SENT_BYTES // 40))
    follower.start()
    wait_log(follower, "receiving a snapshot")


def test_writes_continue_while_a_throttled_snapshot_is_sent(tmp_path: Path) -> None:
    """The transfer would take longer than any timeout of this test."""
    with cluster(tmp_path, 3, *FLAGS, *STABLE_LEADER, f"--snapshot-send-bytes-per-second={SENT_BYTES // 400}") as three:
        follower = a_follower(three)
        with three.client(follower) as client:
            begin_snapshot(three, follower, client)
            for number in range(20):
                client.put("k0", str(number))
        assert INSTALLED not in follower.log()


@pytest.mark.soak
def test_a_snapshot_does_not_delay_heartbeats_and_writes(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *FLAGS, f"--snapshot-send-bytes-per-second={SENT_RATE}") as three:
        write_during_snapshot(three)


def write_during_snapshot(three: Cluster) -> None:
    follower = a_follower(three)
    with three.client(follower) as client:
        begin_snapshot(three, follower, client)
        writes = 0
        while INSTALLED not in follower.log():
            client.put("k0", str(writes))
            writes += 1
        last = client.put("last", "x")
    # The transfer is throttled, and took several times as long as an election timeout.
    assert logged_at(follower, INSTALLED) - logged_at(follower, "receiving a snapshot") > 0.9 * SENT_BYTES / SENT_RATE
    assert writes > 20
    assert "has no leader" not in follower.log()[follower.log().rindex("receiving a snapshot") :]
    with follower.client() as client:
        found = client.range(prefix="")
    assert (found.revision, found.count) == (last, 41)
