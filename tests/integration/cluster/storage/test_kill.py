"""No acknowledged write is lost when members are killed with SIGKILL.

Guarantees: durable-writes, linearizable.
"""

import contextlib
import json
import shutil
import signal
import socket
import time
from collections.abc import Callable, Iterator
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
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result, run
from tests.support.programs.zygote import raftctl

TRANSFERRING = "transferring leadership to member "


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3) as running:
        yield running


def read_all_with(program: Callable[..., Result], member: Process) -> dict[bytes, KeyValue]:
    """Return the same keys, read with a command-line client as JSON."""
    done = program("--endpoints", member.endpoint, *LONG_TIMEOUTS, "get", "/registry", "--prefix", "-w", "json")
    assert done.status == 0, done.stderr
    found = [json_format.ParseDict(kv, KeyValue()) for kv in json.loads(done.stdout)["kvs"]]
    return {kv.key: kv for kv in found}


def test_acknowledged_objects_survive_three_kills_of_the_leader(three: Cluster) -> None:
    writers = Writers([member.endpoint for member in three.members], 900, pause_at=1)
    for _ in range(3):
        leader = three.leader()
        # The leader dies while puts are in progress.
        writers.pause_at += 250
        writers.wait(writers.pause_at - 200)
        leader.kill()
        writers.wait(writers.pause_at)
        leader.start()
    writers.pause_at = 900
    writers.finish(300)
    assert writers.acknowledged == 900
    contents = check_agreement(three)
    check_writes(contents, writers)
    assert len(contents) == 900

    # Read the same keys with the command-line clients, including etcdctl if it is installed.
    assert_equal(read_all_with(raftctl, three.members[0]), contents)
    if shutil.which("etcdctl"):
        assert_equal(
            read_all_with(lambda *words: run(["etcdctl", *words], ETCDCTL_API="3"), three.members[1]), contents
        )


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
