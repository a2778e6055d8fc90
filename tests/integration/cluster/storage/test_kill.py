"""No acknowledged write is lost when members are killed with SIGKILL.

Guarantees: durable-writes, linearizable.
"""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from google.protobuf import json_format

from raftkv.pb.kv_pb2 import KeyValue
from raftkv.testing import until
from raftkv.transport.http import frames
from raftkv.transport.http.server import HAND_OVER_PER_SECOND
from tests.integration.cluster.agreement import assert_equal, check_agreement, check_writes
from tests.support.builders.objects import Writers
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster

TRANSFERRING = "transferring leadership to member "


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3) as running:
        yield running


def read_all_with(program: list[str], member: Process) -> dict[bytes, KeyValue]:
    """Return the same keys, read with a command-line client as JSON."""
    command = [*program, "--endpoints", member.endpoint, "--command-timeout", "90s", "--dial-timeout", "30s"]
    command += ["get", "/registry", "--prefix", "-w", "json"]
    done = subprocess.run(command, capture_output=True, timeout=180, check=True, env={**os.environ, "ETCDCTL_API": "3"})
    found = [json_format.ParseDict(kv, KeyValue()) for kv in json.loads(done.stdout)["kvs"]]
    return {kv.key: kv for kv in found}


def test_10000_objects_survive_three_kills_of_the_leader(three: Cluster) -> None:
    # Fast writers could otherwise use up the objects while the test asks a starting member for the leader.
    writers = Writers([member.endpoint for member in three.members], 10_000, pause_at=3_500)
    for killed in range(3):
        writers.wait(2_500 * (killed + 1))
        leader = three.leader()
        writers.pause_at += 2_500
        leader.kill()
        writers.wait(writers.acknowledged + 500)
        leader.start()
    writers.finish(300)
    assert writers.acknowledged == 10_000
    contents = check_agreement(three)
    check_writes(contents, writers)
    assert len(contents) == 10_000
    # Read the same keys with the command-line clients, including etcdctl if it is installed.
    programs = [[sys.executable, "-m", "raftctl"], *([["etcdctl"]] if shutil.which("etcdctl") else [])]
    for program in programs:
        for member in three.members:
            assert_equal(read_all_with(program, member), contents)


def test_acknowledged_objects_survive_a_kill_of_all_members(three: Cluster) -> None:
    writers = Writers([member.endpoint for member in three.members], 20_000)
    writers.wait(1_500)
    three.kill()
    writers.end()
    three.start()
    contents = check_agreement(three)
    check_writes(contents, writers)
    assert len(contents) >= 1_500


def test_writes_continue_after_the_leaders_death(three: Cluster) -> None:
    with three.client() as client:
        client.put("before", "1")
    three.leader().kill()
    with three.client() as client:
        until(lambda: client.put("after", "1"), "the new leader accepts a write")
        assert client.get("before") is not None


@pytest.mark.soak
def test_writes_continue_within_two_election_timeouts_of_the_leaders_death(three: Cluster) -> None:
    """tests/simulation/test_cluster.py checks the exact limit in virtual time."""
    three.leader().kill()
    # A proposal waits for a leader, so the call returns when the new leader has committed it.
    with three.client() as client:
        started = time.monotonic()
        client.put("after", "1")
        seconds = time.monotonic() - started
    # Two election timeouts take two seconds. The limit is higher for a busy machine.
    assert seconds < 6.0
    print(f"writes continued after {seconds:.2f} s")


def test_sigterm_transfers_leadership_and_exits_with_0(three: Cluster) -> None:
    leader = three.leader()
    leader.signal(signal.SIGTERM)
    assert leader.wait() == 0, leader.log()
    assert three.leader() is not leader
    with three.client() as client:
        client.put("after", "1")


def test_leadership_is_not_transferred_to_a_killed_member(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as three:
        leader = three.leader()
        # The logs are equal, so if the leader did not know better, it would choose the member with the lower ID.
        killed, other = sorted(three.serving_members(leader), key=lambda member: member.member_id)
        three.kill_and_disconnect(killed)
        leader.stop()
        transfers = leader.log().split(TRANSFERRING)[1:]
        assert [words.split()[0] for words in transfers] == [f"{other.member_id:x}"]


def test_a_member_that_becomes_the_leader_while_it_stops_transfers_leadership(tmp_path: Path) -> None:
    with cluster(tmp_path, 3, *STABLE_LEADER) as three, contextlib.ExitStack() as connections:
        leader = three.leader()
        stopping = three.serving_members(leader)[0]
        stopping_id, (host, port) = stopping.member_id, stopping.direct_endpoint.rsplit(":", 1)
        # It takes five seconds to hand over these clients.
        for _ in range(5 * HAND_OVER_PER_SECOND):
            last = connections.enter_context(socket.create_connection((host, int(port))))
            last.sendall(frames.PREFACE + frames.settings([]))
        assert last.recv(1)

        def refuses() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex((host, int(port))) != 0

        with leader.client() as client:
            client.put("connected", "1")
            stopping.signal(signal.SIGTERM)
            until(refuses)
            client.admin.move_leader(stopping_id)
        assert stopping.wait() == 0, stopping.log()
        assert TRANSFERRING in stopping.log()


def test_a_killed_member_catches_up_after_a_restart(three: Cluster) -> None:
    follower = next(member for member in three.members if member is not three.leader())
    follower.kill()
    with three.client() as client:
        for number in range(300):
            client.put(f"key-{number}", b"v" * 2_000)
    follower.start()
    three.wait_ready(follower)
    with follower.client() as client:
        response = client.range(prefix="key-")
    assert response.count == 300
