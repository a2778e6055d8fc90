"""etcdserverpb.KV: the keyspace.

Writes are checked here, then proposed as the client encoded them. The encoded response comes back when the log entry is
applied. Reads are linearizable unless the client asks for a serializable one. Their responses consist of stored bytes,
which are not decoded.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial

from raftkv import errors
from raftkv.api.access import caller
from raftkv.api.large_reads import ReadScheduler, range_stream
from raftkv.api.messages import RequestLimits, decode
from raftkv.mvcc import validate
from raftkv.mvcc.interval import interval
from raftkv.mvcc.ranges import can_scan
from raftkv.pb import rpc_pb2
from raftkv.replica.proposals import Proposal
from raftkv.replica.replica import Replica
from raftkv.rpc import ChunkedMessage, Context, Deferred, Response

MAX_CONCURRENT_SCANS = 2
"""Maximum number of large ranges assembled concurrently.

The bytes of a scan do not count as in flight until it is complete, and every write has to notify each scan.
"""


class KVService:
    """Range, RangeStream, Put, DeleteRange, Txn and Compact."""

    def __init__(self, replica: Replica, limits: RequestLimits) -> None:
        self._replica = replica
        self._auth = replica.auth
        self._store = replica.store
        self._max_request_bytes = limits.max_request_bytes
        self._max_txn_ops = limits.max_txn_ops
        self._large_keys = limits.large_keys
        self._large_reads = ReadScheduler()
        self._scans = asyncio.Semaphore(MAX_CONCURRENT_SCANS)

    def range(self, request: bytes, context: Context) -> Deferred | Awaitable[Response]:
        """Return the keys in a range."""
        wanted = decode(rpc_pb2.RangeRequest, request)
        validate.check_range(wanted)
        replica = self._replica
        requested = replica.slow_requests.clock()
        if wanted.range_end and self._is_large(wanted):
            return self._large_range(wanted, context, requested)
        ready = replica.current if wanted.serializable else replica.linearizable()
        return Deferred(ready, partial(self._range, wanted, context, requested))

    def _is_large(self, *wanted: rpc_pb2.RangeRequest) -> bool:
        """Return whether these ranges together may be too much for one event loop iteration."""
        return sum(map(self._max_keys, wanted)) > self._large_keys

    def _max_keys(self, wanted: rpc_pb2.RangeRequest) -> int:
        if not wanted.range_end or wanted.count_only:
            return 1
        if 0 < wanted.limit <= self._large_keys:
            return wanted.limit
        if wanted.revision > 0:
            # The number of keys at an old revision is only known after reading them.
            return self._large_keys + 1
        return self._store.count(interval(wanted.key, wanted.range_end))

    async def _large_range(
        self, wanted: rpc_pb2.RangeRequest, context: Context, requested: float
    ) -> list[bytes] | ChunkedMessage:
        """Read a large range in slices if the request allows it, otherwise in one event loop iteration."""
        if not wanted.serializable:
            await self._replica.linearizable()
        if not can_scan(wanted, self._store.revision):
            await self._large_reads.slot()
            return self._range(wanted, context, requested)
        # Not `async with`, because mypyc miscompiles it (see `unsafe` in scripts/compile.py).
        await self._scans.acquire()
        try:
            await self._large_reads.slot()
            if not can_scan(wanted, self._store.revision):
                # The requested revision was the current one before we waited.
                return self._range(wanted, context, requested)
            return await self._scan(wanted, context, requested)
        finally:
            self._scans.release()

    async def _scan(self, wanted: rpc_pb2.RangeRequest, context: Context, requested: float) -> ChunkedMessage:
        """Read a range in slices. All of them show the keyspace as it was at the first one."""
        replica, clock = self._replica, self._replica.slow_requests.clock
        response = ChunkedMessage(replica.header())
        started, seconds, ok = clock(), 0.0, False
        try:
            if self._auth.enabled:
                replica.authorizer.check_range(caller(context), wanted)
            with closing(self._store.scan_range(wanted, self._large_keys)) as slices:
                for chunks, more in slices:
                    response.add(chunks)
                    seconds += clock() - started
                    if more:
                        await self._large_reads.slot()
                    started = clock()
            ok = True
        finally:
            replica.timings.ranges[ok].observe(seconds)
            replica.timings.requests["range", ok].observe(clock() - requested)
        replica.slow_requests.ranged(wanted, seconds, response)
        return response

    def _range(self, wanted: rpc_pb2.RangeRequest, context: Context, requested: float) -> list[bytes]:
        replica, clock = self._replica, self._replica.slow_requests.clock
        started, ok = clock(), False
        try:
            if self._auth.enabled:
                replica.authorizer.check_range(caller(context), wanted)
            pieces = self._store.range(wanted)
            ok = True
        finally:
            ended = clock()
            replica.timings.ranges[ok].observe(ended - started)
            replica.timings.requests["range", ok].observe(ended - requested)
        replica.slow_requests.ranged(wanted, ended - started, pieces)
        return [replica.header(), *pieces]

    def range_stream(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Return the keys in a range in several responses, all at the same revision."""
        wanted = decode(rpc_pb2.RangeRequest, request)
        validate.check_range_stream(wanted)
        return range_stream(
            self._replica,
            self._large_reads,
            wanted,
            context,
            max_bytes=self._max_request_bytes,
            large=self._is_large(wanted),
        )

    def put(self, request: bytes, context: Context) -> Awaitable[list[bytes]]:
        """Write a key."""
        proposal = self._replica.proposals.prepare("put", request, context.caller)
        validate.check_put(proposal.request)
        return self._submit(proposal, len(request), validate.PUT_OVERHEAD_BYTES + len(request))

    def delete_range(self, request: bytes, context: Context) -> Awaitable[list[bytes]]:
        """Delete the keys in a range."""
        proposal = self._replica.proposals.prepare("delete_range", request, context.caller)
        validate.check_delete_range(proposal.request)
        return self._submit(proposal, len(request))

    def txn(self, request: bytes, context: Context) -> Awaitable[list[bytes]] | Deferred:
        """Run a transaction. A read-only one does not go through the log."""
        replica = self._replica
        proposal = replica.proposals.prepare("txn", request, context.caller)
        wanted: rpc_pb2.TxnRequest = proposal.request
        simple = validate.as_compare_and_put(wanted)
        if simple is not None:
            proposal.request = simple
            return self._submit(proposal, len(request), simple.check(self._max_txn_ops))
        validate.check_txn(wanted, self._max_txn_ops)
        cost_bytes = validate.put_cost(wanted)
        if cost_bytes or not validate.txn_is_read_only(wanted):
            return self._submit(proposal, len(request), cost_bytes)
        serializable = validate.txn_is_serializable(wanted)
        read = partial(self._read_txn, wanted, context)
        if self._is_large(*_ranges(wanted)):
            return self._large_txn(read, serializable)
        return Deferred(replica.current if serializable else replica.linearizable(), read)

    async def _large_txn(self, read: Callable[[], list[bytes]], serializable: bool) -> list[bytes]:
        if not serializable:
            await self._replica.linearizable()
        await self._large_reads.slot()
        return read()

    def _read_txn(self, wanted: rpc_pb2.TxnRequest, context: Context) -> list[bytes]:
        replica, clock = self._replica, self._replica.slow_requests.clock
        started, ok = clock(), False
        try:
            if self._auth.enabled:
                replica.authorizer.check_txn(caller(context), wanted)
            body = self._store.txn(wanted)
            ok = True
        finally:
            replica.timings.requests["readonly_txn", ok].observe(clock() - started)
        return [replica.header(), body]

    async def compact(self, request: bytes, context: Context) -> list[bytes]:
        """Compact the history. With `physical`, respond after this member has removed the old versions."""
        proposal = self._replica.proposals.prepare("compaction", request, context.caller)
        response = await self._submit(proposal, len(request))
        if proposal.request.physical:
            await self._replica.compaction.wait()
        return response

    def _submit(self, proposal: Proposal, request_bytes: int, cost_bytes: int = 0) -> Awaitable[list[bytes]]:
        """Check the quota and the size of a write, in etcd's order, and propose it."""
        if not self._replica.quota.admits(cost_bytes):
            return self._submit_if_admitted(proposal, request_bytes, cost_bytes)
        if request_bytes > self._max_request_bytes:
            raise errors.RequestTooLarge
        return self._replica.submit(proposal)

    async def _submit_if_admitted(self, proposal: Proposal, request_bytes: int, cost_bytes: int) -> list[bytes]:
        await self._replica.admit(cost_bytes)
        return await self._submit(proposal, request_bytes)


def _ranges(wanted: rpc_pb2.TxnRequest) -> Iterator[rpc_pb2.RangeRequest]:
    """Yield the ranges of a read-only transaction, from both branches."""
    for branch in (wanted.success, wanted.failure):
        for op in branch:
            if op.HasField("request_txn"):
                yield from _ranges(op.request_txn)
            else:
                yield op.request_range
