"""Queues for locks and elections, like the concurrency recipes of etcd's client.

Every participant creates a key `PREFIX/LEASE_ID`, attached to its lease. The participant with the oldest key, by create
revision, holds the lock or leads. The create revision only grows, so it serves as a fencing token. Every other
participant waits until the key just before its own is deleted.

A member responds to a proposal after applying it. So when a participant has created its key, all older keys are present
in the local store, except that some of them may have been deleted already. Only the deletion of its own key could still
be unknown here, which a linearizable read rules out at the end.
"""

import asyncio
import contextlib
import logging
import sys
from collections import deque
from collections.abc import Iterator
from functools import partial

from google.protobuf.message import Message

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.tasks import Task
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.prefix import prefix_end
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.lease import LeaseService
from raftkv.server.api.messages import RequestLimits, decode
from raftkv.server.interceptors import access
from raftkv.store.auth import MEMBER
from raftkv.store.mvcc import Store, validate
from raftkv.store.mvcc import encoding as enc
from raftkv.store.mvcc.interval import Interval, interval
from raftkv.store.mvcc.responses import without_value
from raftkv.transport.grpc import ChunkedMessage, Context
from raftkv.transport.grpc.framing import Deframer

logger = logging.getLogger(__name__)

SESSION_TTL_SECONDS = 60
"""TTL of the lease created for a caller without one."""


class KeyEvents:
    """Watches a key or a range of keys while it is used as a context manager.

    This is a class because Python cannot close an asynchronous generator that is still waiting when its consumer is
    closed.
    """

    def __init__(
        self, replica: ReplicaApi, key: bytes, range_end: bytes = b"", *, after: int, puts: bool = True
    ) -> None:
        """Create the watcher.

        Args:
            replica: the replica whose store is watched.
            key: the key, or the start of the range.
            range_end: the exclusive end of the range; empty for a single key.
            after: the revision after which events are returned.
            puts: whether puts are returned as well as deletions.
        """
        self._changed = asyncio.Event()
        self._stream = replica.hub.open(self._changed.set)
        self._frames = Deframer(b"", sys.maxsize)
        self._events: deque[kv_pb2.Event | None] = deque()
        filters = [] if puts else [rpc_pb2.WatchCreateRequest.NOPUT]
        request = rpc_pb2.WatchCreateRequest(key=key, range_end=range_end, start_revision=after + 1, filters=filters)
        # The limit on calls already bounds the number of these watchers.
        self._stream.create(request, bounded=False)

    def __enter__(self) -> KeyEvents:
        return self

    def __exit__(self, *_: object) -> None:
        self._stream.close()

    async def next(self) -> kv_pb2.Event | None:
        """Wait for the next event, and return each one exactly once.

        Return None if events were compacted before they were read. The caller should then read the keys, and watch
        again.

        Raises:
            StatusError: the watcher was refused. Retrying does not help.
        """
        while not self._events:
            await self._changed.wait()
            self._changed.clear()
            for message in self._frames.feed(b"".join(iter(self._stream.take, b""))):
                response = rpc_pb2.WatchResponse.FromString(message)
                self._events.extend(response.events)
                if response.compact_revision:
                    self._events.append(None)
                elif response.canceled:
                    raise error_without_code(response.cancel_reason)
        return self._events.popleft()


class QueuePlace:
    """One caller's place in the queue of a lock or an election, represented by a key."""

    def __init__(self, replica: ReplicaApi, name: bytes, lease_id: int, context: Context) -> None:
        """Describe the place. `enter` creates its key.

        Args:
            replica: reads and writes the keys of the queue.
            name: the name of the lock or election. Its keys begin with `NAME/`.
            lease_id: the lease to attach the key to; 0: grant a new one.
            context: the call, whose caller needs permission for the keys.
        """
        self._replica = replica
        self._context = context
        self._prefix = name + b"/"
        self.lease_id = lease_id
        """The caller's lease. Without one, `enter` creates one, which nothing renews, as in etcd."""
        self.key = b""
        self.create_revision = 0
        self.revision = 0
        """Revision at which the key became the oldest one."""
        self.created = False
        """Whether this call created the key. If not, another call with the same lease did, and will delete it."""

    async def enter(self, value: bytes) -> rpc_pb2.TxnResponse:
        """Create the key, unless it exists, and return the response of the transaction.

        Raises:
            LeaseNotFound: the lease does not exist.
            StatusError: the proposal failed for any other reason.
        """
        lease_id = self.lease_id or self._replica.leases.unused_id()
        self.key = self._prefix + b"%x" % lease_id
        # Refuse the caller before anything is proposed, so that no lease is left behind.
        await check_read(self._replica, self._prefix, self._context)
        self._check_write()
        if not self.lease_id:
            grant = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=SESSION_TTL_SECONDS).SerializeToString()
            await LeaseService(self._replica).lease_grant(grant, self._context)
            self.lease_id = lease_id
        request = owner_txn(self.key, create_revision=0)
        put = request.success.add().request_put
        put.key, put.value, put.lease = self.key, value, self.lease_id
        request.failure.add().request_range.key = self.key
        with without_codes():
            await self._replica.quota.admit(validate.put_cost(request))
        entering = access.propose_as_caller(self._replica, "txn", request.SerializeToString(), self._context)
        future = asyncio.ensure_future(entering)
        try:
            with without_codes():
                chunks = await asyncio.shield(future)
        except asyncio.CancelledError:
            # The proposal may still create the key. Delete it then, because its caller is gone.
            future.add_done_callback(self._leave_late)
            raise
        return self._entered(chunks)

    def _check_write(self) -> None:
        """Check that the user may write the key now, however old its token is."""
        auth, user = self._replica.state.auth, access.caller(self._context).user
        if auth.enabled and not auth.user_permissions(user).may_write(interval(self.key, b"")):
            raise error_without_code(errors.PermissionDenied.TEXT)

    def _entered(self, chunks: list[bytes]) -> rpc_pb2.TxnResponse:
        response = rpc_pb2.TxnResponse.FromString(b"".join(chunks))
        self.created = response.succeeded
        self.revision = self.create_revision = response.header.revision
        if not self.created:
            self.create_revision = response.responses[0].response_range.kvs[0].create_revision
        return response

    def _leave_late(self, future: asyncio.Future[list[bytes]]) -> None:
        if not future.cancelled() and future.exception() is None:
            self._entered(future.result())
            self.leave()

    async def wait(self) -> bool:
        """Wait until the key is the oldest one. Return False if it was deleted, together with its lease.

        The key is deleted if this is cancelled, cannot be confirmed (Timeout, Stopped), or is no longer permitted.
        """
        oldest = False
        try:
            oldest = await self._becomes_oldest()
        finally:
            if not oldest:
                self.leave()
        return oldest

    async def _becomes_oldest(self) -> bool:
        waited = False
        while (older := await self._predecessor()) is not None:
            waited = True
            revision = self._replica.state.store.revision
            kv = read_key(self._replica, older)
            # The predecessor may have been deleted during the search, and even recreated with a later revision than
            # ours.
            if kv is not None and kv.create_revision < self.create_revision:
                with KeyEvents(self._replica, older, after=revision, puts=False) as deletions:
                    await deletions.next()
        if waited:
            await self._replica.consensus.linearizable()
            recheck_read(self._replica, self._prefix, self._context)
            self._check_write()
        # Report the current revision, even if we did not wait: the previous holder may have released the lock after we
        # joined the queue.
        self.revision = self._replica.state.store.revision
        kv = read_key(self._replica, self.key)
        return kv is not None and kv.create_revision == self.create_revision

    async def _predecessor(self) -> bytes | None:
        """Return the key just before ours. Keys created during the search come after ours."""
        newest_older = rpc_pb2.RangeRequest(sort_order="DESCEND", max_create_revision=self.create_revision - 1)
        found, _ = await _first_key(self._replica, self._prefix, newest_older, self._context.account)
        return None if found is None else found.key

    def leave(self) -> None:
        """Delete the key, without waiting for it: the client may be gone, or the member about to stop."""
        if not self.created:
            return
        request = owner_txn(self.key, self.create_revision)
        request.success.add().request_delete_range.key = self.key
        try:
            # Propose as the member itself: the caller may have lost its permissions since it created the key.
            future = self._replica.consensus.propose("txn", request.SerializeToString(), MEMBER)
        except StatusError as error:
            logger.info("a key in the queue under %r remains until its lease ends: %s", self._prefix, error.message)
        else:
            future.add_done_callback(_log_failure)


def _log_failure(future: asyncio.Future[list[bytes]]) -> None:
    error = None if future.cancelled() else future.exception()
    if error is not None:
        logger.info("a key in a queue remains until its lease ends: %s", error)


def owner_txn(key: bytes, create_revision: int) -> rpc_pb2.TxnRequest:
    """Return a transaction whose success branch runs only if a key has this create revision; 0: it does not exist."""
    compare = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.CREATE, create_revision=create_revision)
    return rpc_pb2.TxnRequest(compare=[compare])


async def check_read(replica: ReplicaApi, prefix: bytes, context: Context) -> None:
    """Check that the caller may read all keys under a prefix that ends in a slash.

    Raises:
        StatusError: UNKNOWN, if the caller lacks current credentials, or may not read these keys.
    """
    if replica.state.auth.enabled:
        with without_codes():
            await replica.consensus.linearizable()
            replica.state.auth.check_read(access.caller(context), _below(prefix))


def recheck_read(replica: ReplicaApi, prefix: bytes, context: Context) -> None:
    """Check, before another response of a stream, that the caller may still read the keys under a prefix.

    Raises:
        StatusError: UNKNOWN, if the caller has lost that permission.
        AuthenticationOff: as `access.check_auth_is_on`.
    """
    access.check_auth_is_on(replica, context)
    if replica.state.auth.enabled:
        with without_codes():
            replica.state.auth.recheck_read(access.caller(context).user, _below(prefix))


async def run_txn(replica: ReplicaApi, request: rpc_pb2.TxnRequest, context: Context) -> rpc_pb2.TxnResponse:
    """Propose a transaction for the caller."""
    with without_codes():
        cost_bytes = validate.put_cost(request)
        chunks = await access.propose_as_caller(replica, "txn", request.SerializeToString(), context, cost_bytes)
    return rpc_pb2.TxnResponse.FromString(b"".join(chunks))


def read_key(replica: ReplicaApi, key: bytes) -> kv_pb2.KeyValue | None:
    """Read a key from the local store, without its value."""
    store = replica.state.store
    number = store.newest(key)
    return enc.decode_kv(without_value(store.history, number)) if number else None


def _below(prefix: bytes) -> Interval:
    return interval(prefix, prefix_end(prefix))


async def oldest_key(replica: ReplicaApi, prefix: bytes, account: Account) -> tuple[kv_pb2.KeyValue | None, int]:
    """Return the key that holds the lock or leads, and the revision at which it was read."""
    return await _first_key(replica, prefix, rpc_pb2.RangeRequest(sort_order="ASCEND"), account)


async def _first_key(
    replica: ReplicaApi, prefix: bytes, request: rpc_pb2.RangeRequest, account: Account
) -> tuple[kv_pb2.KeyValue | None, int]:
    """Return the first key under a prefix by create revision, and the revision of the local store.

    `request` gives the order and the filters. The read is a cooperative task, because the name of a lock may also be
    the prefix of a million other keys.
    """
    request.MergeFrom(rpc_pb2.RangeRequest(key=prefix, range_end=prefix_end(prefix), sort_target="CREATE", limit=1))
    found: asyncio.Future[tuple[kv_pb2.KeyValue | None, int]] = asyncio.get_running_loop().create_future()
    # The caller may already have put its own key.
    replica.scheduler.start(partial(_read_first, replica.state.store, request), found, account, required=True)
    return await found


def _read_first(store: Store, request: rpc_pb2.RangeRequest) -> Task[tuple[kv_pb2.KeyValue | None, int]]:
    revision, response = store.revision, ChunkedMessage()
    yield from store.read_range(request, response)
    kvs = rpc_pb2.RangeResponse.FromString(b"".join(response)).kvs
    return kvs[0] if kvs else None, revision


def encode_response(replica: ReplicaApi, response: Message, revision: int) -> bytes:
    """Encode a response with a header for this revision."""
    return replica.status.header(revision) + response.SerializeToString()


def decode_bounded[M: Message](kind: type[M], request: bytes, limits: RequestLimits) -> M:
    """Decode a request that leads to a proposal.

    Raises:
        StatusError: the request is malformed or too large.
    """
    if len(request) > limits.max_request_bytes:
        raise error_without_code(errors.RequestTooLarge.TEXT)
    return decode(kind, request)


def error_without_code(text: str) -> StatusError:
    """Return an error as etcd's recipes raise it: with the code UNKNOWN."""
    return StatusError(Code.UNKNOWN, text)


@contextlib.contextmanager
def without_codes() -> Iterator[None]:
    """Change the code of etcd errors raised in the block to UNKNOWN, unless it is UNAVAILABLE.

    This matches etcd, whose Lock and Election services lose the codes by calling the other services through a client.
    """
    try:
        yield
    except errors.EtcdError as error:
        if error.code is Code.UNAVAILABLE:
            raise
        raise error_without_code(error.message) from error
