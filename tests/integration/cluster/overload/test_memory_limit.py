"""A member in a control group with a memory limit delays or refuses calls, and is never killed."""

import base64
import contextlib
import json
import re
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import hpack
import pytest

from raftkv import errors
from raftkv.client import ClientError, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import until
from raftkv.transport.grpc.framing import frame
from raftkv.transport.http import frames
from tests.integration.cluster.http_pages import post
from tests.integration.cluster.overload.limited_members import (
    ALL,
    MIB,
    SECONDS,
    at_once,
    call,
    connect,
    fill,
    fill_with_long_keys,
    limited,
    listed,
    metric,
)
from tests.support.faults.cgroups import CONFINED, memory_group
from tests.support.programs.processes import STABLE_LEADER, Cluster, Process, cluster, wait_log
from tests.support.remedies import quoted, run
from tests.support.watching import PATH as WATCH
from tests.support.watching import Stream

soak = pytest.mark.soak
pytestmark = pytest.mark.timeout(1800)


def shrink_index(one: Cluster, leases: Iterable[int] = ()) -> None:
    """Wait until a sole member logs that its index is full, and empty the index as that line advises."""
    (member,) = one.members
    wait_log(member, "puts are refused: delete keys or revoke leases")
    with member.client() as client:
        client.delete(prefix="k/")
        for lease in leases:
            client.call(rpcs.LEASE_REVOKE, pb.LeaseRevokeRequest(ID=lease))
    wait_log(member, "raftctl compaction")
    run(one, quoted(member.log(), "raftctl compaction").replace("REVISION", str(member.status().revision)))


def listed_in_txn(member: Process, limit: int) -> int:
    """Like `listed`, in the response to a write."""
    half = pb.RequestOp(request_range=pb.RangeRequest(**ALL, limit=limit // 2))
    request = pb.TxnRequest(success=[half, pb.RequestOp(request_put=pb.PutRequest(key=b"txn")), half])
    return sum(len(one.response_range.kvs) for one in pb.TxnResponse.FromString(call(member, "Txn", request)).responses)


def listed_as_json(member: Process) -> int:
    request = {name: base64.b64encode(value).decode() for name, value in ALL.items()}
    while (answer := post(member, "/v3/kv/range", request, SECONDS))[0] == 503:
        time.sleep(0.05)
    assert answer[0] == 200, answer
    return len(json.loads(answer[1])["kvs"])


@contextlib.contextmanager
def idle_watchers(member: Process, requests: list[pb.WatchCreateRequest]) -> Iterator[list[Any]]:
    """Open a stream for each request, and read only the confirmation."""
    with connect(member, reads=False) as channel:
        watch = channel.unary_stream(WATCH, pb.WatchRequest.SerializeToString, pb.WatchResponse.FromString)
        streams = [watch(pb.WatchRequest(create_request=request), SECONDS) for request in requests]
        for stream in streams:
            assert next(stream).created
        yield streams


@contextlib.contextmanager
def repeatedly(*calls: Callable[[], object]) -> Iterator[None]:
    """Repeat each call in a thread until the context ends, at least once."""
    done = threading.Event()

    def repeat(one: Callable[[], object]) -> None:
        one()
        while not done.is_set():
            one()

    with ThreadPoolExecutor(len(calls)) as pool:
        futures = [pool.submit(repeat, one) for one in calls]
        try:
            yield
        finally:
            done.set()
        for future in futures:
            future.result()


def test_a_full_index_stops_puts_on_all_members_until_it_is_emptied(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2, *STABLE_LEADER) as running:
        large, small = running.members
        small.set_flag("--memory-limit-bytes", "2000000")
        running.start()
        with large.client() as client:
            lease = client.lease(600)
            with pytest.raises(grpc.RpcError, match="database space exceeded"):
                fill(large, 1_000_000, 1)
            wait_log(small, "the index has reached its limit")
            assert listed(large, keys_only=True) == listed(small, keys_only=True)
            assert client.renew_lease(lease.id) == 600
            deleted = pb.DeleteRangeResponse.FromString(call(small, "DeleteRange", pb.DeleteRangeRequest(**ALL)))
            client.admin.compact(deleted.header.revision, physical=True)
            until(lambda: not client.admin.alarms(), "the alarm has ended")
            fill(large, 10, 1)


def test_a_learner_with_a_full_index_does_not_stop_puts(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1, *STABLE_LEADER) as running:
        running.start()
        voter, small = running.members[0], running.new_member("small")
        small.set_flag("--memory-limit-bytes", "400000")
        with voter.client() as client:
            learner = client.admin.add_member([small.peer_url], learner=True)
            small.start()
            fill(voter, 2000, 1)
            wait_log(
                small, "this learner is not promoted if it has less memory than the leader: raise the memory limit"
            )
            fill(voter, 3000, 1)
            until(lambda: listed(small, keys_only=True, serializable=True) == 3000, "it has all keys")
            assert not client.admin.alarms()
            small.stop()
            small.set_flag("--memory-limit-bytes", "40000000")
            small.start()
            run(running, f"raftctl member promote {learner.id:x} --endpoints {voter.endpoint}")


@soak
@pytest.mark.parametrize("content", ["keys", "leases"])
def test_a_full_index_shrinks_as_the_log_advises(tmp_path: Path, content: str) -> None:
    with cluster(tmp_path, 1, "--memory-limit-bytes", "2000000") as running, running.client() as client:
        leases = []
        with contextlib.suppress(grpc.RpcError, errors.NoSpace):
            while content == "leases":
                leases.append(client.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=3600)).ID)
            # The log alone fills so small a budget, so the calls must fit into the reserve.
            fill_with_long_keys(running.members[0], 30_000)
        shrink_index(running, leases)
        until(lambda: not client.admin.alarms(), "the alarm has ended")
        fill(running.members[0], 10, 1)


@soak
def test_a_limit_that_the_last_deleted_keys_exceed_is_raised(tmp_path: Path) -> None:
    """A compaction keeps the keys that its own revision has deleted, if they are few and small."""
    with cluster(tmp_path, 1, "--memory-limit-bytes", "200000") as running:
        (member,) = running.members
        fill(member, 1000, 1)
        shrink_index(running)
        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            fill(member, 1, 1)
        wait_log(member, "If that is not enough, raise the memory limit")
        member.stop()
        member.set_flag("--memory-limit-bytes", str(8 * MIB))
        running.start()
        until(lambda: not member.status().errors, "the alarm has ended")
        fill(member, 10, 1)


@soak
def test_the_memory_limit_is_raised_as_the_log_advises(tmp_path: Path) -> None:
    with memory_group(160 * MIB) as group, Cluster(tmp_path, 1, program=CONFINED) as running:
        (member,) = running.members

        def restart(mib: int) -> None:
            running.stop()
            group.limit(mib * MIB)
            running.start()

        group.confine(member)
        running.start()
        wait_log(member, "is too low")
        (advised,) = re.findall(r"too low.*: raise it to (\d+) MiB", member.log())
        restart(int(advised))
        assert member.log().count("is too low") == 1
        with pytest.raises(grpc.RpcError, match="database space exceeded"):
            fill_with_long_keys(member)
        wait_log(member, "raise the memory limit")
        restart(512)
        until(lambda: not member.status().errors, "the alarm has ended")
        fill(member, 10, 1)
        assert not group.kills()


def test_a_learner_with_too_little_memory_is_not_promoted_before_its_index_fills(tmp_path: Path) -> None:
    """It acknowledges entries before it applies them, so it looks caught up while its index is still empty."""
    with Cluster(tmp_path, 1, *STABLE_LEADER) as running:
        running.start()
        voter, small = running.members[0], running.new_member("small")
        small.set_flag("--memory-limit-bytes", "400000")
        fill(voter, 5000, 1)
        with voter.client() as client:
            learner = client.admin.add_member([small.peer_url], learner=True).id
            small.start()

            def refused_while_it_fills() -> bool:
                with pytest.raises(ClientError, match="in sync with leader"):
                    client.admin.promote_member(learner)
                return "the index has reached its limit" in small.log()

            until(refused_while_it_fills, "the learner has applied the keys", pause=0.005)
            small.stop()
            small.set_flag("--memory-limit-bytes", "40000000")
            small.start()
            until(lambda: client.admin.promote_member(learner) or True, "it is promoted with a higher limit")


@soak
@pytest.mark.parametrize("equal", [True, False], ids=["equal", "distinct"])
def test_eight_lists_of_100_mb_at_512_mib(tmp_path: Path, equal: bool) -> None:
    with limited(tmp_path, 1, 512 * MIB) as running:
        member = running.members[0]
        fill(member, 100_000, 1000)
        started = time.monotonic()
        lists: list[Callable[[], int]] = [partial(listed, member, limit=0 if equal else 10**6 + n) for n in range(8)]
        assert at_once(lists) == [100_000] * 8
        print(f"{time.monotonic() - started:.1f} s, {metric(member, 'raftkv_refused_calls_total'):g} refusals")


@soak
def test_a_member_that_ignores_its_limit_is_killed(tmp_path: Path) -> None:
    """Shows that the other tests would notice."""
    with limited(tmp_path, 1, 512 * MIB, "--memory-limit-bytes", "-1", killed=True) as running:
        member = running.members[0]
        fill(member, 100, 1_000_000)
        with connect(member, reads=False) as channel:
            read = channel.unary_stream("/etcdserverpb.KV/Range")
            unread = [read(pb.RangeRequest(**ALL, limit=100 + number).SerializeToString()) for number in range(8)]
            until(lambda: not member.running(), f"the member is killed with {len(unread)} unread lists")


@soak
def test_every_kind_of_list_at_256_mib(tmp_path: Path) -> None:
    with limited(tmp_path, 1, 256 * MIB) as running:
        member, keys = running.members[0], 100_000
        fill(member, keys, 400)
        lists: list[Callable[[], int]] = [
            *[partial(listed, member)] * 4,
            *[partial(listed, member, limit=keys + number) for number in range(4)],
            *[partial(listed, member, keys_only=True, sort_target="MOD", limit=keys + number) for number in range(4)],
            *[partial(listed_in_txn, member, keys)] * 2,
            *[partial(listed_as_json, member)] * 3,
        ]
        pages: list[Callable[[], int]] = [partial(listed, member, limit=5000 + number) for number in range(150)]
        with repeatedly(partial(fill, member, 1, 100, b"other/")):
            assert at_once(lists + pages) == [keys] * len(lists) + list(range(5000, 5150))
        until(lambda: metric(member, "raftkv_inflight_bytes") < MIB, "nothing is in flight")


@soak
def test_watchers_that_never_read_at_256_mib(tmp_path: Path) -> None:
    with limited(tmp_path, 1, 256 * MIB) as running:
        member = running.members[0]
        fill(member, 100_000, 400)
        behind = [pb.WatchCreateRequest(key=b"k/%029d" % n, range_end=b"k0", start_revision=2) for n in range(1000)]
        current = [pb.WatchCreateRequest(key=b"large/%029d" % number, prev_kv=True) for number in range(250)]
        with idle_watchers(member, behind + current), contextlib.closing(Stream(member.endpoint)) as reader:
            reader.create(key=b"last")
            assert reader.next().created
            with repeatedly(partial(listed, member, limit=50_000)):
                fill(member, 250, 1_000_000, b"large/")
            call(member, "Put", pb.PutRequest(key=b"last"))
            assert reader.next().events


@soak
def test_watchers_that_never_read_their_sockets_at_256_mib(tmp_path: Path) -> None:
    """They are like suspended processes whose flow-control windows have grown."""
    with limited(tmp_path, 1, 256 * MIB) as running, contextlib.ExitStack() as stack:
        member = running.members[0]
        fill(member, 100_000, 400)
        headers = {":method": "POST", ":scheme": "http", ":path": WATCH, "content-type": "application/grpc"}
        request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"large/", range_end=b"large0"))
        opening = [
            frames.PREFACE + frames.settings([(frames.INITIAL_WINDOW_SIZE, 1 << 30)]),
            frames.frame(frames.WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4)),
            frames.frame(frames.HEADERS, frames.END_HEADERS, 1, hpack.Encoder().encode(headers)),
            frames.frame(frames.DATA, 0, 1, frame(request.SerializeToString(), MIB)),
        ]
        host, _, port = member.endpoint.rpartition(":")
        for _ in range(800):
            client = stack.enter_context(socket.socket())
            # With the large segments of loopback, the kernel would buffer megabytes for each connection.
            client.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
            client.connect((host, int(port)))
            client.sendall(b"".join(opening))
        until(lambda: metric(member, "etcd_debugging_mvcc_watcher_total") == 800, "all watchers exist")
        fill(member, 20, 100_000, b"large/")
        wait_log(member, "it does not read")
        assert listed(member, limit=1000) == 1000


@soak
def test_a_storm_of_large_writes_with_a_backup_at_256_mib(tmp_path: Path) -> None:
    with limited(tmp_path, 3, 256 * MIB, "--backup-url", f"file://{tmp_path}/archive") as running:
        fill(running.leader(), 100_000, 400)
        writers = enumerate(running.members * 40)
        with repeatedly(*[partial(listed, member) for member in running.members]):
            at_once([partial(fill, member, 2, 1_000_000, b"large/%d/" % number) for number, member in writers])
        with running.leader().client() as client:
            client.admin.save_snapshot(tmp_path / "snapshot.db", timeout=SECONDS)


@soak
@pytest.mark.parametrize("by_snapshot", [True, False])
def test_a_follower_catches_up_at_256_mib(tmp_path: Path, by_snapshot: bool) -> None:
    flags = ["--snapshot-catchup-entries=4999"] if by_snapshot else []
    with limited(tmp_path, 3, 256 * MIB, *flags) as running:
        leader = running.leader()
        follower = next(member for member in running.members if member is not leader)
        fill(leader, 100_000, 400)
        assert listed(follower) == 100_000
        follower.pause()
        fill(leader, 250, 1_000_000, b"large/")
        # Unlike a restarted follower, it serves its old store meanwhile, and so holds two indexes and a response.
        lists = [partial(listed, leader, limit=100_000 + number) for number in range(3)]
        with repeatedly(*lists, partial(fill, leader, 10, 1000, b"small/")):
            index = leader.status().raft_index
            follower.signal(signal.SIGCONT)
            with repeatedly(*[partial(listed, follower, serializable=True, limit=100_000 + n) for n in range(3)]):
                until(lambda: follower.status().raft_applied_index >= index, "it has caught up", SECONDS)
        if by_snapshot:
            wait_log(follower, "continues from a snapshot")
        assert ("continues from a snapshot" in follower.log()) == by_snapshot
        assert listed(follower) == 100_000
