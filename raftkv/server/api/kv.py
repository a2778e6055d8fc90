"""etcdserverpb.KV: the keyspace.

Writes are checked here, then proposed as the client encoded them. The encoded response comes back when the log entry is
applied. Reads are linearizable unless the client asks for a serializable one. Their responses consist of stored bytes,
which are not decoded. Reads of several keys, and the checks of large transactions, are cooperative tasks on the
replica's scheduler.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Final

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2
from raftkv.pb.descriptors import NESTING_REMEDY
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.replica.state.entries import Proposal
from raftkv.server.api.messages import RequestLimits, decode
from raftkv.server.api.range_stream import range_stream
from raftkv.store.mvcc import validate
from raftkv.transport.grpc import Context, Deferred, Response

SMALL_TXN_BYTES: Final = 512
"""Size up to which a transaction is checked without the scheduler."""


class KVService:
    """Range, RangeStream, Put, DeleteRange, Txn and Compact."""

    def __init__(self, replica: ReplicaApi, limits: RequestLimits) -> None:
        self._replica = replica
        self._consensus = replica.consensus
        self._reader = replica.reader
        self._quota = replica.quota
        self._auth = replica.state.auth
        self._max_request_bytes = limits.max_request_bytes
        self._max_txn_ops = limits.max_txn_ops
        self._scheduler = replica.scheduler

    def range(self, request: bytes, context: Context) -> Deferred | Awaitable[Response]:
        """Return the keys in a range."""
        wanted = decode(rpc_pb2.RangeRequest, request)
        validate.check_range(wanted)
        return self._reader.read(wanted, context.caller, wanted.serializable, context.allocation)

    def range_stream(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Return the keys in a range in several responses, all at the same revision."""
        wanted = decode(rpc_pb2.RangeRequest, request)
        validate.check_range_stream(wanted)
        return range_stream(self._replica, wanted, context, max_bytes=self._max_request_bytes)

    def put(self, request: bytes, context: Context) -> Awaitable[list[bytes]]:
        """Write a key."""
        if not self._consensus.has_room(len(request)):
            return self._when_room(self.put, request, context)
        proposal = self._prepare("put", request, context)
        validate.check_put(proposal.request)
        context.writes, proposal.allocation = True, context.allocation
        return self._submit(proposal, len(request), validate.PUT_OVERHEAD_BYTES + len(request))

    def delete_range(self, request: bytes, context: Context) -> Awaitable[list[bytes]]:
        """Delete the keys in a range."""
        if not self._consensus.has_room(len(request)):
            return self._when_room(self.delete_range, request, context)
        proposal = self._prepare("delete_range", request, context)
        wanted: rpc_pb2.DeleteRangeRequest = proposal.request
        validate.check_delete_range(wanted)
        context.writes, proposal.allocation = True, context.allocation
        if wanted.prev_kv and wanted.range_end and self._reader.may_be_too_large(0, 1):
            as_txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_delete_range=wanted)])
            return self._when_answerable(as_txn, context, proposal, len(request), 0)
        return self._submit(proposal, len(request))

    def txn(self, request: bytes, context: Context) -> Awaitable[Response]:
        """Run a transaction. A read-only one does not go through the log."""
        if not self._consensus.has_room(len(request)):
            return self._when_room(self.txn, request, context)
        try:
            proposal = self._prepare("txn", request, context)
        except StatusError:
            # protobuf has one error for both causes, and clients' libraries do not send malformed requests.
            text = f"raftkv: the transaction is nested too deeply, or malformed: {NESTING_REMEDY}"
            raise StatusError(Code.INVALID_ARGUMENT, text) from None
        if proposal.compare_and_put is not None:
            context.writes, proposal.allocation = True, context.allocation
            return self._submit(proposal, len(request), proposal.compare_and_put.check(self._max_txn_ops))
        wanted: rpc_pb2.TxnRequest = proposal.request
        if len(request) <= SMALL_TXN_BYTES:
            return self._run_txn(proposal, len(request), finish(validate.check_txn(wanted, self._max_txn_ops)), context)
        checked = self._scheduler.run_check(partial(validate.check_txn, wanted, self._max_txn_ops))
        if checked.done():
            return self._run_txn(proposal, len(request), checked.result(), context)
        return self._run_txn_later(proposal, len(request), checked, context)

    async def _when_room[T](
        self, handle: Callable[[bytes, Context], Awaitable[T]], request: bytes, context: Context
    ) -> T:
        """Wait for memory before a request is prepared, which triples its size."""
        account, size = context.account, len(request)
        await account.wait_until(partial(self._consensus.has_room, size), 3 * size, "bytes of proposals are waiting")
        return await handle(request, context)

    async def _run_txn_later(
        self, proposal: Proposal, request_bytes: int, checked: asyncio.Future[validate.TxnSummary], context: Context
    ) -> Response:
        return await self._run_txn(proposal, request_bytes, await checked, context)

    def _run_txn(
        self, proposal: Proposal, request_bytes: int, summary: validate.TxnSummary, context: Context
    ) -> Awaitable[Response]:
        if summary.read_only:
            return self._reader.read(proposal.request, context.caller, summary.serializable, context.allocation)
        context.writes, proposal.allocation = True, context.allocation
        intervals = summary.returned_intervals
        bounded_bytes = summary.returned_keys * self._max_request_bytes + intervals * request_bytes
        if bounded_bytes and self._reader.may_be_too_large(bounded_bytes, intervals):
            return self._when_answerable(proposal.request, context, proposal, request_bytes, summary.put_cost)
        return self._submit(proposal, request_bytes, summary.put_cost)

    async def _when_answerable(
        self, txn: rpc_pb2.TxnRequest, context: Context, proposal: Proposal, request_bytes: int, cost_bytes: int
    ) -> list[bytes]:
        """Wait for memory for the keys that a write returns, before the checks of every write."""
        await self._reader.check_response(txn, context.caller)
        return await self._check_and_submit(proposal, request_bytes, cost_bytes)

    async def compact(self, request: bytes, context: Context) -> list[bytes]:
        """Compact the history. With `physical`, respond after this member has removed the old versions."""
        proposal = self._prepare("compaction", request, context)
        context.writes = True
        response = await self._submit(proposal, len(request))
        if proposal.request.physical:
            await self._replica.maintenance.wait_for_compaction()
        return response

    def _prepare(self, operation: str, request: bytes, context: Context) -> Proposal:
        proposal = self._consensus.prepare(operation, request, context.caller)
        proposal.phases = context.phases
        return proposal

    def _submit(self, proposal: Proposal, request_bytes: int, cost_bytes: int = 0) -> Awaitable[list[bytes]]:
        """Do the same as `_check_and_submit`, but without a task if no check can wait or fail."""
        # The quota comes last, because it counts each write that it admits.
        if not self._auth.enabled and request_bytes <= self._max_request_bytes and self._quota.admits(cost_bytes):
            return self._consensus.submit(proposal)
        return self._check_and_submit(proposal, request_bytes, cost_bytes)

    async def _check_and_submit(self, proposal: Proposal, request_bytes: int, cost_bytes: int) -> list[bytes]:
        """Check the permission, the quota and the size of a valid write, in this order, and propose it."""
        if self._auth.enabled:
            await self._replica.proposal_check.check(proposal)
        # As in etcd, a full store refuses a write before its size is checked.
        if not self._quota.admits(cost_bytes):
            await self._quota.admit(cost_bytes)
        if request_bytes > self._max_request_bytes:
            raise errors.RequestTooLarge
        return await self._consensus.submit(proposal)
