"""Checks that slow readers get all their responses, and that a full member answers an applied write (I60).

Even a healthy cluster may elect a leader or send a snapshot. So a call may fail, but must not hang or lose data.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence

from raftkv.load.memory import Holding
from raftkv.load.policy import EVICT_SECONDS, STALLED_SECONDS, UNRESERVED_BYTES
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.status import Code
from raftkv.server.rpcs import WATCH
from raftkv.simulation.checks.failover import RANGE
from raftkv.simulation.checks.stalls import KEEP_ALIVE, LEASE_ID, PUT, TRIAL_TIMEOUT_SECONDS
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.world.calls import WINDOW_BYTES, ClientCall, ClientConnection, SimulatedCaller
from raftkv.simulation.world.machine import Process
from raftkv.testing.checkers.violation import Violation

DELETE = "/etcdserverpb.KV/DeleteRange"
RENEWAL = rpc_pb2.LeaseKeepAliveRequest(ID=LEASE_ID).SerializeToString()
START, END = b"slow/", b"slow0"
"""The range of keys whose values are too large for a response without an allocation."""
LIST = rpc_pb2.RangeRequest(key=START, range_end=END).SerializeToString()
RENEWALS = 12
WATCHERS = 3


class _Call:
    """A call that collects its responses."""

    def __init__(self, caller: SimulatedCaller, number: int, path: str, connection: ClientConnection) -> None:
        self.path = path
        self.responses: list[bytes] = []
        self.ended = False
        self.code: int | None = None
        self.details = ""
        self.exchange = ClientCall(caller, number, path, self.responses.append, self._end, connection=connection)

    def _end(self, code: int | None, details: str) -> None:
        self.ended, self.code, self.details = True, code, details


class SlowReaders:
    """Clients of one member whose responses exceed their flow-control windows."""

    def __init__(self, cluster: SimulatedCluster, member: Process) -> None:
        self._member = member
        self._caller = cluster.caller(-1)
        self._cleanup = contextlib.ExitStack()
        size = min(3000, cluster.options.pending_bytes // 2)
        self._values = {START + bytes([one]): bytes([one]) * size for one in range(UNRESERVED_BYTES // size + 2)}
        self._first_revision = 0

    async def run(self) -> None:
        """Write the keys, read them slowly, and delete them while the member is full.

        Raises:
            Violation: a call hangs, a response is incomplete, a healthy stream is evicted, or the deletion is refused.
        """
        await self._write()
        await self._read_slowly()
        await self._share_a_connection()
        await self._delete_while_full()
        self._cleanup.close()

    async def _write(self) -> None:
        for key, value in self._values.items():
            put = rpc_pb2.PutRequest(key=key, value=value).SerializeToString()
            while not (response := await self._caller.try_call(self._member.number, PUT, put, TRIAL_TIMEOUT_SECONDS)):
                await asyncio.sleep(0.1)
            self._first_revision = self._first_revision or rpc_pb2.PutResponse.FromString(response).header.revision

    async def _read_slowly(self) -> None:
        slow = self._connect(8 << 10)
        # All but the first share a body.
        lists = [self._start(slow, RANGE, [LIST]) for _ in range(4)]
        watch = self._watch(slow)
        renewals = self._start(self._connect(64), KEEP_ALIVE, RENEWALS * [RENEWAL])
        for call in lists:
            if await self._succeeds(call):
                self._check_values(call, rpc_pb2.RangeResponse.FromString(call.responses[0]).kvs)
        if await self._succeeds(renewals) and len(renewals.responses) != RENEWALS:
            raise self._violation(renewals, f"answers {len(renewals.responses)} of {RENEWALS} renewals")
        await self._wait(watch, lambda: self._has_all_events(watch))
        slow.close()

    def _has_all_events(self, watch: _Call) -> bool:
        responses = [rpc_pb2.WatchResponse.FromString(one) for one in watch.responses]
        seen = {(one.watch_id, event.kv.key) for one in responses for event in one.events}
        return len(seen) == WATCHERS * len(self._values) or any(one.canceled for one in responses)

    async def _share_a_connection(self) -> None:
        """Stall one stream of a connection, as the client of a proxy does, while another call waits for memory."""
        member, shared, other = self._member, self._connect(8 << 10), self._connect(WINDOW_BYTES)
        stalled, healthy = self._start(shared, RANGE, [LIST]), self._watch(shared)
        stalled.exchange.hold()
        await self._succeeds(self._start(shared, RANGE, [LIST]))
        await self._wait(healthy, lambda: self._has_all_events(healthy))
        index = Holding(member.memory)
        member.loop.call_soon(index.resize, member.memory.limits.max_bytes)
        await asyncio.sleep(0.3)
        waiting = self._watch(other)
        await self._wait(stalled, lambda: waiting.ended)
        member.loop.call_soon(index.resize, 0)
        if shared.closed and not healthy.code:
            raise self._violation(healthy, "loses its connection because of another stream")
        if not stalled.ended and "in flight" in waiting.details:
            raise self._violation(stalled, "keeps its unread response, although another call waits")
        shared.close()
        other.close()

    async def _delete_while_full(self) -> None:
        member, quiet = self._member, self._connect(WINDOW_BYTES)
        watching, *listing = (self._connect(0) for _ in range(3))
        self._watch(watching)
        await asyncio.sleep(0.3)
        # With the whole budget taken, no eviction makes room, so a response has to borrow or to exceed the limits.
        index = Holding(member.memory)
        member.loop.call_soon(index.resize, member.memory.limits.max_bytes)
        self._cleanup.callback(member.loop.call_soon, index.resize, 0)
        for connection in listing:
            for limit in (0, 0, 1000 + listing.index(connection)):
                page = rpc_pb2.RangeRequest(key=START, range_end=END, limit=limit)
                self._start(connection, RANGE, [page.SerializeToString()])
        await asyncio.sleep(0.3)
        request = rpc_pb2.DeleteRangeRequest(key=START, range_end=END, prev_kv=True)
        delete = self._start(quiet, DELETE, [request.SerializeToString()])
        await asyncio.sleep(STALLED_SECONDS + 2 * EVICT_SECONDS)
        for connection in listing:
            connection.close()
        if await self._succeeds(delete):
            self._check_values(delete, rpc_pb2.DeleteRangeResponse.FromString(delete.responses[0]).prev_kvs)
        elif "in flight" in delete.details:
            raise self._violation(delete, f"is refused: {delete.details}")

    def _connect(self, window_bytes: int) -> ClientConnection:
        connection = ClientConnection(self._caller, self._member.number, window_bytes=window_bytes)
        self._cleanup.callback(connection.close)
        return connection

    def _start(self, connection: ClientConnection, path: str, requests: list[bytes]) -> _Call:
        call = _Call(self._caller, self._member.number, path, connection)
        for number, request in enumerate(requests, 1):
            call.exchange.send(request, last=number == len(requests) and path != WATCH)
        return call

    def _watch(self, connection: ClientConnection) -> _Call:
        create = rpc_pb2.WatchCreateRequest(key=START, range_end=END, start_revision=self._first_revision)
        request = rpc_pb2.WatchRequest(create_request=create).SerializeToString()
        return self._start(connection, WATCH, WATCHERS * [request])

    async def _wait(self, call: _Call, is_complete: Callable[[], bool]) -> None:
        deadline = self._caller.loop.time() + TRIAL_TIMEOUT_SECONDS
        while not (call.ended or is_complete()):
            if self._caller.loop.time() > deadline:
                raise self._violation(call, f"hangs after {len(call.responses)} responses")
            await asyncio.sleep(0.1)

    async def _succeeds(self, call: _Call) -> bool:
        await self._wait(call, lambda: False)
        return call.code == Code.OK

    def _check_values(self, call: _Call, found: Sequence[kv_pb2.KeyValue]) -> None:
        if [(one.key, one.value) for one in found] != list(self._values.items()):
            raise self._violation(call, "returns other keys or values than were written")

    def _violation(self, call: _Call, problem: str) -> Violation:
        return Violation(f"I60 slow readers: at member {self._member.number}, {call.path} {problem}")
