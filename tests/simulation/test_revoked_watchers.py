"""A watcher that has lost its permission gets no eager progress notification while its cancellation is pending."""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import replace

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.rpcs import WATCH
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.limits import limited
from raftkv.simulation.options import Options
from raftkv.simulation.world.calls import ClientCall, Metadata
from tests.simulation.auth import change, enable_auth, log_in
from tests.simulation.calls import PUT, wait_serving

pytestmark = pytest.mark.slow

WATCHERS = 8
"""Number of watchers on each stream."""


@contextlib.contextmanager
def started(seed: int) -> Iterator[SimulatedCluster]:
    """Start three members that cancel only about six watchers a second. The user `reader` may read `key`."""
    slow_chores = limited({"SMALL_CHORE_COST": 0, "FAN_OUT_RATE": 100})
    with slow_chores, contextlib.closing(SimulatedCluster(Options(seed=seed, large_keys=1))) as cluster:
        for machine in cluster.machines:
            machine.config = replace(machine.config, bcrypt_cost=4)
            machine.start()
        wait_serving(cluster)
        change(cluster, "RoleAdd", pb.AuthRoleAddRequest(name="role"))
        change(cluster, "RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="role", perm={"key": b"key"}))
        change(cluster, "UserAdd", pb.AuthUserAddRequest(name="reader", password="secret"))
        change(cluster, "UserGrantRole", pb.AuthUserGrantRoleRequest(user="reader", role="role"))
        enable_auth(cluster)
        yield cluster


class Stream:
    """A Watch call whose watchers have set `progress_notify`."""

    def __init__(self, cluster: SimulatedCluster, member: int, token: Metadata) -> None:
        self.responses: list[pb.WatchResponse] = []
        self.call = ClientCall(cluster.caller(-1), member, WATCH, self._receive, lambda *_: None, metadata=token)
        for _ in range(WATCHERS):
            self.call.send(pb.WatchRequest(create_request={"key": b"key", "progress_notify": True}).SerializeToString())
        assert cluster.run_until(lambda: len(self.responses) == WATCHERS, 1.0, step=0.01)

    def _receive(self, message: bytes) -> None:
        self.responses.append(pb.WatchResponse.FromString(message))

    def notifications(self) -> list[pb.WatchResponse]:
        """Return the eager notifications. The answer to a request has no ID, and no periodic one is due yet."""
        return [one for one in self.responses if one.watch_id >= 0 and not (one.created or one.canceled)]

    def cancellations(self) -> list[pb.WatchResponse]:
        return [one for one in self.responses if one.canceled and errors.PermissionDenied.TEXT in one.cancel_reason]


@pytest.mark.parametrize(("seed", "delay"), [(1, 0.05), (2, 0.083), (3, 0.117)])
def test_no_eager_notification_reports_a_write_after_the_revocation(seed: int, delay: float) -> None:
    with started(seed) as cluster:
        root, reader, leader = log_in(cluster), log_in(cluster, "reader"), cluster.leader().number
        members, caller = (leader, (leader + 1) % 3), cluster.caller(-2)
        asking = [Stream(cluster, member, reader) for member in members]
        # These never request progress. Their watchers are the newest, so the chore cancels them before the others.
        silent = [Stream(cluster, member, reader) for member in members]
        later: list[int] = []
        """Revisions of the writes that began after the revocation was acknowledged."""

        async def revoke() -> None:
            await asyncio.sleep(delay)
            for stream in asking:
                assert {one.watch_id for one in stream.notifications()} == set(range(WATCHERS))
            request = pb.AuthRoleRevokePermissionRequest(role="role", key=b"key").SerializeToString()
            await caller.call(members[seed % 2], "/etcdserverpb.Auth/RoleRevokePermission", [request], 1, metadata=root)

        async def write() -> None:
            revocation, request = asyncio.create_task(revoke()), pb.PutRequest(key=b"other").SerializeToString()
            while not all(len(stream.cancellations()) == WATCHERS for stream in asking + silent):
                for stream in asking:
                    stream.call.send(pb.WatchRequest(progress_request={}).SerializeToString())
                # The answers must come first, because a stream gets no notification for a revision that it knows.
                await asyncio.sleep(0.02)
                if is_revoked := revocation.done():
                    revocation.result()
                response = await caller.call(leader, PUT, [request], 1, metadata=root)
                if is_revoked:
                    later.append(pb.PutResponse.FromString(response).header.revision)
                await asyncio.sleep(0.01)

        tasks: list[asyncio.Task[None]] = []
        cluster.client_loop.run_in(lambda: tasks.append(asyncio.ensure_future(write())))
        assert cluster.run_until(tasks[0].done, 3.0)
        tasks[0].result()

    for stream in silent:
        assert stream.cancellations()[-1].header.revision > later[0], "the chore was too fast for this test"
    for stream in asking:
        assert max(one.header.revision for one in stream.notifications()) < later[0]
