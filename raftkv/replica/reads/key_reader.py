"""Reads of keys for clients: wait until the state is recent enough, authorize, read, and record the time.

Permissions are checked when the read takes place, against the same state that it reads.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.policy import UNRESERVED_BYTES
from raftkv.load.tasks import Task, reserve
from raftkv.pb.rpc_pb2 import RangeRequest, TxnRequest
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.shared import SharedMessage
from raftkv.protocol.status import StatusError
from raftkv.replica.driver.consensus import Consensus
from raftkv.replica.driver.status import MemberStatus
from raftkv.replica.reads.shared_ranges import RangeCall, SharedRanges
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth import Caller
from raftkv.store.auth.permissions import NOBODY
from raftkv.store.mvcc import TxnExecutor, estimate
from raftkv.store.mvcc.responses import KEY_ONLY_BYTES, VERSION_BYTES
from raftkv.store.mvcc.validate import is_plain_get
from raftkv.transport.grpc import Deferred, Response

type Read = RangeRequest | TxnRequest
"""A range, or a transaction without writes."""
type Encoded = list[bytes] | ChunkedMessage | SharedMessage


@dataclass(eq=False, repr=False)
class KeyReader:
    """Serves ranges and read-only transactions."""

    state: ReplicatedState
    consensus: Consensus
    status: MemberStatus
    scheduler: ReadScheduler
    timings: Timings
    clock: Callable[[], float]

    def __post_init__(self) -> None:
        self._store = self.state.store
        self._auth = self.state.auth
        self._authorizer = self.state.authorizer
        self.shared = SharedRanges(self.state.store, self.scheduler, self.status.header, self.clock)
        """Serves the ranges that are requested repeatedly."""

    def read(
        self, request: Read, caller: Caller | None, serializable: bool, allocation: ResponseAllocation
    ) -> Deferred:
        """Start a valid range or read-only transaction, and return its encoded response as an awaitable.

        The awaitable raises `Timeout` if the read cannot be made linearizable, and the errors of `Authorizer` and of
        the store.

        Args:
            request: the range or transaction.
            caller: the authenticated user, if any.
            serializable: whether the read may be stale.
            allocation: receives the memory of the response.

        Raises:
            Stopped: the read is not `serializable`, and this member has failed or is closed.
        """
        requested = self.clock()
        ready = self.consensus.current if serializable else self.consensus.linearizable()
        if isinstance(request, RangeRequest) and is_plain_get(request):
            # The newest version of one key is usually cached, so the scheduler would only add overhead.
            # Compiled, a lambda is cheaper than `partial`.
            return Deferred(ready, lambda: self._at_once(request, caller, requested, allocation))
        if isinstance(request, RangeRequest) and request.range_end:
            return Deferred(ready, partial(self._list, request, caller, requested, allocation))
        begin = partial(self._read_task, request, caller, requested)
        return Deferred(ready, partial(self.scheduler.run, begin, allocation))

    def may_be_too_large(self, bounded_bytes: int, intervals: int) -> bool:
        """Return whether a write needs `check_response`, without looking at any key.

        Args:
            bounded_bytes: an upper bound on its response, without the stored versions of the intervals.
            intervals: the number of operations that could each return the whole store.
        """
        store = self._store
        whole = store.history.live_bytes + store.position * (KEY_ONLY_BYTES + VERSION_BYTES)
        return bounded_bytes + intervals * whole > self.scheduler.memory.max_response_bytes

    async def check_response(self, request: TxnRequest, caller: Caller | None) -> None:
        """Wait until this member has the memory for the response to a write, before the write is proposed.

        It raises RESOURCE_EXHAUSTED if the response is too large, `Overloaded` if the wait is too long, and the
        errors of a linearizable `read`.
        """
        await self.consensus.linearizable()
        # Use a separate account, so that the connection's other calls cannot delay this check.
        await self.scheduler.run(partial(self._check_task, request, caller), Account(self.scheduler.memory))

    def _check_task(self, request: TxnRequest, caller: Caller | None) -> Task[None]:
        size = yield from estimate.response_bytes(self._store, request, partial(self._authorize, caller=caller))
        if size > UNRESERVED_BYTES:
            yield reserve(size)

    def _list(
        self,
        request: RangeRequest,
        caller: Caller | None,
        requested: float,
        allocation: ResponseAllocation,
    ) -> asyncio.Future[Response]:
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        encoded = request.SerializeToString()
        if self.shared.is_repeated(encoded):
            record = partial(self._record_shared, request, requested)
            call = RangeCall(future, partial(self._authorize, request, caller), record, allocation)
            self.shared.serve(encoded, request, call)
        else:
            self.scheduler.start(partial(self._read_task, request, caller, requested), future, allocation)
        return future

    def _record_shared(self, request: Read, requested: float, took: float, response: SharedMessage | None) -> None:
        self._record(request, requested, self.clock() - took, response)

    def _authorize(self, request: RangeRequest, caller: Caller | None) -> None:
        if self._auth.enabled:
            self._authorizer.check_range(caller or NOBODY, request)

    def _at_once(
        self,
        request: RangeRequest,
        caller: Caller | None,
        requested: float,
        allocation: ResponseAllocation,
    ) -> Response | asyncio.Future[Response]:
        response = self._cached(request, caller, requested)
        if response is not None:
            return response
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Response] = loop.create_future()
        loop.call_soon(self._after_miss, future, request, caller, requested, allocation)
        return future

    def _after_miss(
        self,
        future: asyncio.Future[Response],
        request: RangeRequest,
        caller: Caller | None,
        requested: float,
        allocation: ResponseAllocation,
    ) -> None:
        """Retry a get that missed the cache, and use a thread only if it misses again.

        The first miss has started a disk read, which a fast disk has completed by now.
        """
        if future.done():
            return
        try:
            response = self._cached(request, caller, requested)
        except Exception as error:
            future.set_exception(error.with_traceback(None) if isinstance(error, StatusError) else error)
            return
        if response is None:
            self.scheduler.start(partial(self._read_task, request, caller, requested), future, allocation)
        else:
            future.set_result(response)

    def _cached(self, request: RangeRequest, caller: Caller | None, requested: float) -> list[bytes] | None:
        """Return the response to a plain get; None if that needs the disk."""
        started = self.clock()
        try:
            self._authorize(request, caller)
            body = self._store.cached_get(request.key)
        except Exception:
            self._record(request, requested, started, None)
            raise
        if body is None:
            return None
        body.insert(0, self.status.header())
        self._record(request, requested, started, body)
        return body

    def _read_task(self, request: Read, caller: Caller | None, requested: float) -> Task[Response]:
        response = ChunkedMessage(self.status.header())
        started, ok = self.clock(), False
        try:
            if isinstance(request, RangeRequest):
                self._authorize(request, caller)
                yield from self._store.read_range(request, response)
            else:
                permitted = self._authorizer.check_txn(caller or NOBODY, request) if self._auth.enabled else None
                yield from TxnExecutor(self._store).read(request, response, permitted)
            ok = True
        finally:
            self._record(request, requested, started, response if ok else None)
        return response

    def _record(
        self,
        request: Read,
        requested: float,
        started: float,
        response: Encoded | None,
    ) -> None:
        """Record the time of a read. `response` is None if it has failed."""
        ended, ok = self.clock(), response is not None
        took = ended - started
        if isinstance(request, RangeRequest):
            self.timings.ranges[ok].observe(took)
            self.timings.requests["range", ok].observe(ended - requested)
        else:
            self.timings.requests["readonly_txn", ok].observe(took)
