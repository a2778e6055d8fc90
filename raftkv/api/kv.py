"""etcdserverpb.KV: the keyspace.

Writes are checked here, then proposed as the client encoded them. The encoded response comes back when the log entry is
applied. Reads are linearizable unless the client asks for a serializable one. Their responses consist of stored bytes,
which are not decoded. Reads of several keys, and the checks of large transactions, run in steps on the replica's
scheduler.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable
from functools import partial

from raftkv import errors
from raftkv.api.access import caller
from raftkv.api.messages import RequestLimits, decode
from raftkv.api.range_stream import range_stream
from raftkv.mvcc import Txn, validate
from raftkv.pb import rpc_pb2
from raftkv.replica.proposals import Proposal
from raftkv.replica.replica import Replica
from raftkv.rpc import ChunkedMessage, Context, Deferred, Response
from raftkv.steps import Steps, finish

SMALL_TXN_BYTES = 512
"""Size up to which a transaction is checked without the scheduler."""


class KVService:
    """Range, RangeStream, Put, DeleteRange, Txn and Compact."""

    def __init__(self, replica: Replica, limits: RequestLimits) -> None:
        self._replica = replica
        self._auth = replica.auth
        self._store = replica.store
        self._max_request_bytes = limits.max_request_bytes
        self._max_txn_ops = limits.max_txn_ops
        self._scheduler = replica.scheduler

    def range(self, request: bytes, context: Context) -> Deferred | Awaitable[Response]:
        """Return the keys in a range."""
        wanted = decode(rpc_pb2.RangeRequest, request)
        validate.check_range(wanted)
        replica = self._replica
        requested = replica.slow_requests.clock()
        ready = replica.current if wanted.serializable else replica.linearizable()
        if wanted.range_end or wanted.revision:
            return self._scheduler.run(partial(self._read_range, wanted, context, requested), after=ready)
        return Deferred(ready, partial(self._get, wanted, context, requested))

    def _read_range(self, wanted: rpc_pb2.RangeRequest, context: Context, requested: float) -> Steps[Response]:
        replica = self._replica
        started, ok = replica.slow_requests.clock(), False
        response = ChunkedMessage(replica.header())
        try:
            if self._auth.enabled:
                replica.authorizer.check_range(caller(context), wanted)
            yield from self._store.read_range(wanted, response)
            ok = True
        finally:
            seconds = self._observe_range(requested, started, ok)
        replica.slow_requests.ranged(wanted, seconds, response)
        return response

    def _get(self, wanted: rpc_pb2.RangeRequest, context: Context, requested: float) -> list[bytes]:
        """Read the newest version of one key, which needs no steps."""
        replica = self._replica
        started, ok = replica.slow_requests.clock(), False
        try:
            if self._auth.enabled:
                replica.authorizer.check_range(caller(context), wanted)
            pieces = self._store.range(wanted)
            ok = True
        finally:
            seconds = self._observe_range(requested, started, ok)
        replica.slow_requests.ranged(wanted, seconds, pieces)
        return [replica.header(), *pieces]

    def _observe_range(self, requested: float, started: float, ok: bool) -> float:
        """Record the end of a range in the metrics, and return how long reading it took (seconds)."""
        timings, ended = self._replica.timings, self._replica.slow_requests.clock()
        timings.ranges[ok].observe(ended - started)
        timings.requests["range", ok].observe(ended - requested)
        return ended - started

    def range_stream(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Return the keys in a range in several responses, all at the same revision."""
        wanted = decode(rpc_pb2.RangeRequest, request)
        validate.check_range_stream(wanted)
        return range_stream(self._replica, wanted, context, max_bytes=self._max_request_bytes)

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

    def txn(self, request: bytes, context: Context) -> Awaitable[Response]:
        """Run a transaction. A read-only one does not go through the log."""
        proposal = self._replica.proposals.prepare("txn", request, context.caller)
        wanted: rpc_pb2.TxnRequest = proposal.request
        simple = validate.as_compare_and_put(wanted)
        if simple is not None and simple.is_plain():
            proposal.request = simple
            return self._submit(proposal, len(request), simple.check(self._max_txn_ops))
        if len(request) <= SMALL_TXN_BYTES:
            return self._run_txn(proposal, len(request), finish(validate.check_txn(wanted, self._max_txn_ops)), context)
        checked = self._scheduler.run(partial(validate.check_txn, wanted, self._max_txn_ops))
        if checked.done():
            return self._run_txn(proposal, len(request), checked.result(), context)
        return self._run_txn_later(proposal, len(request), checked, context)

    async def _run_txn_later(
        self, proposal: Proposal, request_bytes: int, checked: asyncio.Future[validate.TxnSummary], context: Context
    ) -> Response:
        return await self._run_txn(proposal, request_bytes, await checked, context)

    def _run_txn(
        self, proposal: Proposal, request_bytes: int, summary: validate.TxnSummary, context: Context
    ) -> Awaitable[Response]:
        if not summary.read_only:
            proposal.long_checks = summary.long_checks
            return self._submit(proposal, request_bytes, summary.put_cost)
        ready = self._replica.current if summary.serializable else self._replica.linearizable()
        return self._scheduler.run(partial(self._read_txn, proposal.request, context), after=ready)

    def _read_txn(self, wanted: rpc_pb2.TxnRequest, context: Context) -> Steps[Response]:
        replica, clock = self._replica, self._replica.slow_requests.clock
        started, ok = clock(), False
        response = ChunkedMessage(replica.header())
        try:
            permitted = replica.authorizer.check_txn(caller(context), wanted) if self._auth.enabled else None
            yield from Txn(self._store).read(wanted, response, permitted)
            ok = True
        finally:
            replica.timings.requests["readonly_txn", ok].observe(clock() - started)
        return response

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
