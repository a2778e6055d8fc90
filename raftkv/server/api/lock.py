"""v3lockpb.Lock: a mutex that is held as long as a key exists.

The holder can lose the lock at any time, when its lease expires. Therefore every write to what the lock protects should
compare the create revision of the key, which serves as a fencing token.
"""

from collections.abc import AsyncIterator

from raftkv.pb import rpc_pb2, v3lock_pb2
from raftkv.replica.api import ReplicaApi
from raftkv.server.api import lock_queue
from raftkv.server.api.messages import RequestLimits
from raftkv.server.interceptors import access
from raftkv.store.mvcc import validate
from raftkv.transport.grpc import Context

EXPIRED = "mutex: session is expired"


class LockService:
    """Lock and Unlock."""

    def __init__(self, replica: ReplicaApi, limits: RequestLimits) -> None:
        self._replica = replica
        self._limits = limits

    async def lock(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Wait for the lock. The call fails if the caller's lease ends before that."""
        wanted = lock_queue.decode_bounded(v3lock_pb2.LockRequest, request, self._limits)
        place = lock_queue.QueuePlace(self._replica, wanted.name, wanted.lease, context)
        await place.enter(b"")
        if not await place.wait():
            raise lock_queue.error_without_code(EXPIRED)
        yield lock_queue.encode_response(self._replica, v3lock_pb2.LockResponse(key=place.key), place.revision)

    async def unlock(self, request: bytes, context: Context) -> list[bytes]:
        """Release a lock by deleting its key. It is not an error if the key no longer exists."""
        wanted = lock_queue.decode_bounded(v3lock_pb2.UnlockRequest, request, self._limits)
        delete = rpc_pb2.DeleteRangeRequest(key=wanted.key).SerializeToString()
        with lock_queue.without_codes():
            validate.check_delete_range(rpc_pb2.DeleteRangeRequest(key=wanted.key))
            response = await access.propose_as_caller(self._replica, "delete_range", delete, context)
        # Only the header: an UnlockResponse has no other field.
        return response[:1]
