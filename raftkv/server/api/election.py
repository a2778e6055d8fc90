"""v3electionpb.Election: leader election for applications.

The candidates lead one at a time, in the order of their campaigns.
"""

import asyncio
from collections.abc import AsyncIterator
from weakref import WeakValueDictionary

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.pb import kv_pb2
from raftkv.pb import v3election_pb2 as pb
from raftkv.protocol.prefix import prefix_end
from raftkv.replica.api import ReplicaApi
from raftkv.server.api import lock_queue
from raftkv.server.api.messages import RequestLimits, decode
from raftkv.server.interceptors.call_checks import end_without_leader
from raftkv.transport.grpc import Context

NO_LEADER = "election: no leader"
NOT_LEADER = "election: not leader"
NO_KEY = '"leader" field must be provided'


class _Observed:
    """An election with observers. They share the search for its leader, which visits all candidates."""

    def __init__(self, replica: ReplicaApi, prefix: bytes) -> None:
        self._replica = replica
        self._prefix = prefix
        self._leader: kv_pb2.KeyValue | None = None
        self._revision = 0
        """The latest revision at which `_leader` is known to be right."""
        self._idle = asyncio.Event()
        self._idle.set()

    async def leader(self) -> tuple[kv_pb2.KeyValue | None, int]:
        """Return the leader, if there is one, and the revision at which it was read: the current one or a later one."""
        store = self._replica.state.store
        wanted = store.revision
        while self._revision < wanted:
            if not self._idle.is_set():
                await self._idle.wait()
            elif self._leader_is_unchanged():
                self._revision = store.revision
            else:
                await self._search()
        return self._leader, self._revision

    def _leader_is_unchanged(self) -> bool:
        if self._leader is None:
            return False
        current = lock_queue.read_key(self._replica, self._leader.key)
        return current is not None and current.mod_revision == self._leader.mod_revision

    async def _search(self) -> None:
        self._idle.clear()
        try:
            # The search serves all observers, so it belongs to no connection.
            account = Account(self._replica.scheduler.memory)
            self._leader, self._revision = await lock_queue.oldest_key(self._replica, self._prefix, account)
        finally:
            self._idle.set()


class ElectionService:
    """Campaign, Proclaim, Leader, Observe and Resign."""

    def __init__(self, replica: ReplicaApi, limits: RequestLimits) -> None:
        self._replica = replica
        self._limits = limits
        self._observed: WeakValueDictionary[bytes, _Observed] = WeakValueDictionary()

    async def campaign(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Wait until the caller is elected. The call fails if its lease ends before that."""
        wanted = lock_queue.decode_bounded(pb.CampaignRequest, request, self._limits)
        place = lock_queue.QueuePlace(self._replica, wanted.name, wanted.lease, context)
        entered = await place.enter(wanted.value)
        key = pb.LeaderKey(name=wanted.name, key=place.key, rev=place.create_revision, lease=place.lease_id)
        if not place.created and entered.responses[0].response_range.kvs[0].value != wanted.value:
            await self._proclaim(key, wanted.value, context)
        if not await place.wait():
            raise lock_queue.error_without_code(NOT_LEADER)
        yield lock_queue.encode_response(self._replica, pb.CampaignResponse(leader=key), entered.header.revision)

    async def proclaim(self, request: bytes, context: Context) -> list[bytes]:
        """Change the value of the election's leader, if the caller still leads."""
        wanted = lock_queue.decode_bounded(pb.ProclaimRequest, request, self._limits)
        return [await self._proclaim(_leader_key(wanted), wanted.value, context)]

    async def _proclaim(self, key: pb.LeaderKey, value: bytes, context: Context) -> bytes:
        txn = lock_queue.owner_txn(key.key, key.rev)
        put = txn.success.add().request_put
        put.key, put.value, put.lease = key.key, value, key.lease
        # Without a lease in the request, the key stays attached to its lease.
        put.ignore_lease = not key.lease
        response = await lock_queue.run_txn(self._replica, txn, context)
        if not response.succeeded:
            raise lock_queue.error_without_code(NOT_LEADER)
        return lock_queue.encode_response(self._replica, pb.ProclaimResponse(), response.header.revision)

    async def resign(self, request: bytes, context: Context) -> list[bytes]:
        """Give up leadership. It is not an error if the caller does not lead any more."""
        key = _leader_key(lock_queue.decode_bounded(pb.ResignRequest, request, self._limits))
        txn = lock_queue.owner_txn(key.key, key.rev)
        txn.success.add().request_delete_range.key = key.key
        response = await lock_queue.run_txn(self._replica, txn, context)
        return [lock_queue.encode_response(self._replica, pb.ResignResponse(), response.header.revision)]

    async def leader(self, request: bytes, context: Context) -> list[bytes]:
        """Return the current leader."""
        prefix = decode(pb.LeaderRequest, request).name + b"/"
        replica = self._replica
        await replica.consensus.linearizable()
        await lock_queue.check_read(replica, prefix, context)
        kv, revision = await lock_queue.oldest_key(replica, prefix, context.account)
        if kv is None:
            raise lock_queue.error_without_code(NO_LEADER)
        return [lock_queue.encode_response(replica, pb.LeaderResponse(kv=kv), revision)]

    async def observe(self, request: bytes, context: Context) -> AsyncIterator[bytes]:
        """Return the current leader, every change of its value, and every new leader.

        If several leaders follow each other quickly, some may be left out, but never the last one.
        """
        prefix = decode(pb.LeaderRequest, request).name + b"/"
        replica = self._replica
        end_without_leader(replica, context)
        await replica.consensus.linearizable()
        await lock_queue.check_read(replica, prefix, context)
        election = self._observed.setdefault(prefix, _Observed(replica, prefix))
        sent = (b"", 0)
        while True:
            leader, revision = await election.leader()
            if leader is None:
                with lock_queue.KeyEvents(replica, prefix, prefix_end(prefix), after=revision) as events:
                    await events.next()
                continue
            if (leader.key, leader.mod_revision) != sent:
                lock_queue.recheck_read(replica, prefix, context)
                yield lock_queue.encode_response(replica, pb.LeaderResponse(kv=leader), revision)
            # This candidate leads until its key is deleted, because all other keys have higher create revisions.
            sent = leader.key, leader.mod_revision
            with lock_queue.KeyEvents(replica, leader.key, after=revision) as events:
                while (event := await events.next()) is not None and event.type != kv_pb2.Event.DELETE:
                    sent = event.kv.key, event.kv.mod_revision
                    lock_queue.recheck_read(replica, prefix, context)
                    yield lock_queue.encode_response(
                        replica, pb.LeaderResponse(kv=event.kv), replica.state.store.revision
                    )


def _leader_key(request: pb.ProclaimRequest | pb.ResignRequest) -> pb.LeaderKey:
    if not request.HasField("leader"):
        raise lock_queue.error_without_code(NO_KEY)
    if not request.leader.key:
        # Refuse an empty key here, because the transactions that use it are proposed without further validation.
        raise lock_queue.error_without_code(errors.EmptyKey.TEXT)
    return request.leader
