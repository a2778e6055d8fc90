"""The faults of the comparison. All act from outside the processes, so they are the same for both servers.

Each takes the cluster, the member that the clients use, and its duration in seconds.
"""

import contextlib
import signal
import time
from collections.abc import Callable

import grpc
import pytest

from raftkv.client import ClientError, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.config.memory import memory_budget
from raftkv.testing import Cluster, MemberProcess, until
from tests.support.faults.syncs import NotPermitted, syncs
from tests.support.watching import SECONDS, Stream

LOST_QUORUM = "lost quorum"
RESTART = "rolling restart"
MEMORY = "memory limit"
"""The fault that runs on a single member in a control group."""
MEMORY_BYTES = 384 << 20
LONG_KEY_BYTES = 100_000


def lose_quorum(cluster: Cluster, member: MemberProcess, seconds: float) -> None:
    first, second = cluster.others(member)
    with cluster.pause(first), cluster.pause(second):
        time.sleep(seconds)


def cut_off(cluster: Cluster, member: MemberProcess, seconds: float) -> None:
    with cluster.isolate(member):
        time.sleep(seconds)


def stall_disk(cluster: Cluster, member: MemberProcess, seconds: float) -> None:
    _stall(seconds, member)


def stall_all_disks(cluster: Cluster, member: MemberProcess, seconds: float) -> None:
    _stall(seconds, *cluster.members)


def _stall(seconds: float, *members: MemberProcess) -> None:
    with contextlib.ExitStack() as stalls:
        try:
            for member in members:
                # strace releases the sync when it ends.
                stalls.enter_context(syncs(member, "delay_enter=600s"))
        except NotPermitted as error:
            pytest.skip(str(error))
        time.sleep(seconds)


def restart_all(cluster: Cluster, member: MemberProcess, seconds: float) -> None:
    for one in cluster.members:
        one.signal(signal.SIGTERM)
        one.wait()
        if one is member:
            # Otherwise the speed of the start would decide whether a short lease survives, on either server.
            time.sleep(0.8 * seconds)
        cluster.start()


def fill_memory(cluster: Cluster, member: MemberProcess, seconds: float) -> None:
    """Add 2,000 watchers and 51,200 small versions for each second, beside a watch that is never read.

    Then ask for more watchers with long keys than raftkv's budget holds.
    """
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=b"load/%d" % key, value=bytes(16))) for key in range(128)]
    with Stream(member.direct_endpoint) as quiet, Stream(member.direct_endpoint, read=False) as unread:
        unread.create(key=b"load/", range_end=b"load0")
        for number in range(int(2000 * seconds)):
            quiet.create(key=b"quiet/%d" % number)
        # A server may refuse this load. The comparison is about the other clients.
        with member.client(direct=True, timeout=SECONDS) as client, contextlib.suppress(ClientError):
            for _ in range(int(400 * seconds)):
                client.call(rpcs.TXN, pb.TxnRequest(success=puts))
        with Stream(member.direct_endpoint) as greedy, contextlib.suppress(grpc.RpcError):
            for number in range(memory_budget(MEMORY_BYTES).limits.max_bytes // LONG_KEY_BYTES):
                greedy.create(key=b"long/%d" % number, range_end=b"m" * LONG_KEY_BYTES)
                greedy.next()
            time.sleep(0.3 * seconds)
    # A killed process closes its sockets before it has ended, and only then can it be restarted.
    until(lambda: not member.running() or member.responds("/livez"), "the member responds, or has ended")


FAULTS: dict[str, Callable[[Cluster, MemberProcess, float], None]] = {
    LOST_QUORUM: lose_quorum,
    "cut-off member": cut_off,
    "one disk stalls": stall_disk,
    "all disks stall": stall_all_disks,
    RESTART: restart_all,
    MEMORY: fill_memory,
}
