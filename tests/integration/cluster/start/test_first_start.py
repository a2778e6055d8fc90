"""A member without data may start for the first time, however late, but not after it has lost its data.

Guarantees: wiped-members.
"""

import asyncio
import contextlib
import errno
import shutil
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import EntryKind
from raftkv.replica.state.membership import Membership
from raftkv.server.datadir.known_peers import KnownPeers, write_known_peers
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.wal import LoggedEntry, LoggedState, WalContents
from raftkv.system.disk import OsDisk
from raftkv.testing import until
from tests.support.builders.founders import create_initial_data
from tests.support.builders.restoring import raftctl
from tests.support.faults.disk import WrappedDisk
from tests.support.programs.processes import (
    CALL_SECONDS,
    STABLE_LEADER,
    Cluster,
    Process,
    cluster,
    free_ports,
    wait_log,
)


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3) as running:
        yield running


def test_a_member_can_start_for_the_first_time_after_the_others_served_writes(new_three: Cluster) -> None:
    *early, late = new_three.members
    create_initial_data(*early)
    for member in early:
        member.start()
    new_three.wait_ready(early[0])
    with new_three.client() as client:
        for number in range(5):
            client.put(f"key-{number}", "v")
    early[0].kill()
    late.start()
    # Only one other member responds, and it cannot know whose acknowledgements were counted.
    wait_log(late, "waiting for other members")
    assert not (late.data / "member/wal").exists()
    early[0].start()
    new_three.wait_ready(late)
    with late.client() as client:
        assert client.range(prefix="key-").count == 5


def test_a_refused_member_does_not_found_a_new_cluster_at_its_next_start(new_three: Cluster) -> None:
    """The only member that knows it is down by then, and the third one has never started."""
    knowing, wiped, empty = new_three.members
    create_initial_data(knowing, wiped)
    knowing.start()
    wiped.start()
    new_three.wait_ready(knowing, wiped)
    wiped.kill()
    shutil.rmtree(wiped.data)
    wiped.start()
    assert wiped.wait() == 1
    knowing.kill()
    empty.start()
    wiped.start()
    assert wiped.wait() == 1
    assert f"If that cluster is gone for good, delete {wiped.data}/member" in wiped.log().splitlines()[-1]

    shutil.rmtree(wiped.data / "member")
    shutil.rmtree(knowing.data)
    new_three.start()


def put_on_the_leader_and_one_follower(running: Cluster) -> tuple[Process, Process, Process]:
    """Put a key that only the leader and one follower have. Return the leader (killed), that follower (its data
    deleted) and the other follower (killed)."""
    leader = running.leader()
    holder, behind = (member for member in running.members if member is not leader)
    behind.kill()
    with running.client() as client:
        client.put("key", "acknowledged")
    leader.kill()
    holder.kill()
    shutil.rmtree(holder.data)
    return leader, holder, behind


def test_a_wiped_follower_does_not_vote_for_a_leader_without_an_acknowledged_write(three: Cluster) -> None:
    leader, wiped, behind = put_on_the_leader_and_one_follower(three)
    behind.start()
    wiped.start()
    assert wiped.wait() == 1
    line = wiped.log().splitlines()[-1]
    assert line.startswith(f"raftkv: there is no data in {wiped.data}")
    assert "it took part in this cluster" in line
    assert "remove the member" in line
    assert [path.name for path in (wiped.data / "member").iterdir()] == ["took-part"]
    leader.start()
    three.wait_ready(behind)
    with behind.client() as client:
        found = client.get("key")
    assert found is not None
    assert found.value == b"acknowledged"


async def test_known_peers_are_remembered_after_a_restart(tmp_path: Path) -> None:
    peers = KnownPeers(OsDisk(), str(tmp_path))
    await asyncio.gather(*(peers.remember(member) for member in (3, 1 << 63, 3)))
    assert 3 in peers
    assert 4 not in peers
    again = KnownPeers(OsDisk(), str(tmp_path))
    assert 3 in again
    assert 1 << 63 in again
    assert 4 not in again


def test_lost_known_peers_are_replaced_by_all_members(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    path = tmp_path / "known-peers"
    membership = Membership(Store(Backend()))
    # It has joined, and has not applied the addition of member 4 yet.
    membership.bootstrap([rpc_pb2.Member(ID=3)], [rpc_pb2.Member(ID=3), rpc_pb2.Member(ID=4)])
    added = log_pb2.ConfChange(add=rpc_pb2.Member(ID=5)).SerializeToString()
    contents = WalContents(
        b"",
        LoggedState(term=1, voted_for=0, commit=0),
        [LoggedEntry(term=1, index=1, kind=EntryKind.CONF_CHANGE, data=added)],
    )

    def known_peers(contents: WalContents) -> list[int]:
        KnownPeers(OsDisk(), str(tmp_path)).repair(membership, contents)
        peers = KnownPeers(OsDisk(), str(tmp_path))
        return [member for member in range(9) if member in peers]

    assert known_peers(WalContents(b"")) == known_peers(contents) == [], "the first start did not create the file"
    write_known_peers(OsDisk(), str(tmp_path), [3, 4])
    assert known_peers(contents) == [3, 4]
    intact = path.read_bytes()
    for damaged in (b"nonsense\n", b"", intact[:17], intact[17:], intact.replace(b"3\n", b"2\n", 1)):
        path.write_bytes(damaged)
        assert known_peers(contents) == [3, 4, 5]
    path.unlink()
    assert known_peers(contents) == [3, 4, 5]
    assert f"{path} is missing" in caplog.text
    path.write_bytes(b"nonsense")
    assert known_peers(WalContents(b"", LoggedState(term=0, voted_for=0, commit=0), [])) == [3, 4], (
        "a member without a term may have been a registrar"
    )


def test_a_member_that_an_older_copy_of_the_known_peers_lacks_is_recorded_again(three: Cluster) -> None:
    leader = three.leader()
    leader_id, member = leader.member_id, three.serving_members(leader)[0]
    member.kill()
    directory = str(member.data / "member")
    write_known_peers(OsDisk(), directory, [])
    member.start()
    until(lambda: leader_id in KnownPeers(OsDisk(), directory), "the leader is recorded again")


async def test_a_cancelled_call_does_not_affect_the_next_one(tmp_path: Path) -> None:
    started, proceed = threading.Event(), threading.Event()

    class SlowDisk(WrappedDisk):
        def rename(self, source: str, target: str) -> None:
            started.set()
            assert proceed.wait(60)
            self._disk.rename(source, target)

    peers = KnownPeers(SlowDisk(), str(tmp_path))
    first = asyncio.ensure_future(peers.remember(3))
    await asyncio.to_thread(started.wait, 60)
    first.cancel()
    second = asyncio.ensure_future(peers.remember(4))
    await asyncio.sleep(0)
    proceed.set()
    await second
    again = KnownPeers(OsDisk(), str(tmp_path))
    assert 3 in again
    assert 4 in again


async def test_a_peer_is_reported_as_known_even_if_it_could_not_be_written(tmp_path: Path) -> None:
    class FullDisk(WrappedDisk):
        def rename(self, source: str, target: str) -> None:
            raise OSError(28, "No space left on device")

    peers = KnownPeers(FullDisk(), str(tmp_path))
    with pytest.raises(OSError, match="No space"):
        await peers.remember(3)
    # The ID may or may not be on disk, so no member is told that it is unknown.
    assert 3 in peers


@contextlib.contextmanager
def slow_connections(target: str, seconds: float) -> Iterator[int]:
    """Yield a port that forwards to host:port. Each connection begins late, as with a slow name server."""
    host, _, port = target.rpartition(":")

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
            sink.shutdown(socket.SHUT_WR)

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            time.sleep(seconds)
            with contextlib.suppress(OSError), socket.create_connection((host, int(port))) as other:
                threading.Thread(target=copy, args=(other, self.request), daemon=True).start()
                copy(self.request, other)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def test_a_member_joins_over_slow_connections_and_may_list_addresses_instead_of_names(tmp_path: Path) -> None:
    members = Cluster(tmp_path, 1)
    first = members.members[0]
    with slow_connections(first.peer_url.removeprefix("http://"), 2.2) as port, contextlib.ExitStack() as stack:
        stack.callback(members.close)
        first.set_flag("--initial-cluster", f"{first.name}=http://localhost:{port}")
        first.set_flag("--initial-advertise-peer-urls", f"http://127.0.0.1:{port}")
        members.start()
        second = members.new_member("second")
        added = raftctl("--endpoints", first.endpoint, "member", "add", "second", "--peer-urls", second.peer_url)
        assert added.returncode == 0, added.stderr
        second.set_flag("--initial-cluster", f"{first.name}=http://127.0.0.1:{port},second={second.peer_url},")
        second.start()
        members.wait_ready(second)


def test_a_member_that_waits_for_the_others_answers_probes_and_logs_why(new_three: Cluster) -> None:
    member, other, _ = new_three.members
    [port] = free_ports(1)
    member.set_flag("--listen-metrics-urls", f"http://127.0.0.1:{port}")

    def get(path: str) -> tuple[int, bytes]:
        with contextlib.closing(HTTPConnection("127.0.0.1", port, timeout=CALL_SECONDS)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()

    member.start()
    wait_log(member, "waiting for other members")
    assert [get(path)[0] for path in ("/livez", "/health?serializable=true", "/readyz", "/health")] == [
        200,
        200,
        503,
        503,
    ]
    assert b"\netcd_server_has_leader 0\n" in get("/metrics")[1]
    wait_log(member, f"at {other.peer_url}: [Errno {errno.ECONNREFUSED}]")
    new_three.start()
    assert get("/readyz")[0] == 200
    assert b"\netcd_server_has_leader 1\n" in get("/metrics")[1]


def test_the_first_election_does_not_wait_for_the_election_timeout(tmp_path: Path) -> None:
    """An election after a timeout would be won by any member, and not within 50 seconds. The first tick takes 10."""
    with Cluster(tmp_path, 3, *STABLE_LEADER, "--heartbeat-interval", "10000") as three:
        for member in three.members:
            member.start()
        for member in three.members:
            member.wait_started()
        leader = three.leader(timeout=5.0)
        three.wait_ready()
        assert leader.id == min(member.id for member in three.members)
        assert leader.status().raft_term == 1
