"""Leases on a member: renewals are routed to the leader, and the leader lets leases expire.

The leader renews a lease in two steps. It records the renewal immediately, but confirms it only after a later ReadIndex
round and if the lease still exists then. A leader that was paused, or has been replaced without noticing, thus cannot
confirm a lease that its successor has already expired.

Renewals that arrive together share one round, and one message if the leader is another member. While many arrive, those
that clients send periodically wait a moment for others. Leases expire through the log in batches,
one at a time, so a hundred thousand that expire together do not block other requests.

A stream's first renewal, and one after more than half of the TTL, never wait for others. LeaseTimeToLive asks a quorum
only to report a missing lease, because CoreDNS calls it for each key.
"""

import asyncio
import logging
import math
import random
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.load import tasks
from raftkv.load.accounts import Account
from raftkv.load.tasks import Ranking, batches
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import NodeId, Role
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.leases.renewals import COLLECT_SECONDS, NEEDS_LOG, RenewalBatcher
from raftkv.replica.runtime.protocols import Linearizable, Proposer, RaftView
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.store.lease import ClockKeeper, LeaseStore, Lessor
from raftkv.store.mvcc.keyspace import StoreCounters
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import PeerClient

logger = logging.getLogger(__name__)


EXPIRY_BATCH_KEYS = 500
"""Number of keys and leases that one entry may expire on a member without writes: a few milliseconds to apply."""
MAX_EXPIRY_BATCH_KEYS = 10_000
"""Limit to which `EXPIRY_BATCH_KEYS` grows while clients write. Each put or grant since the previous entry adds two, so
that leases expire faster than clients create them."""
BATCH_PAUSE_SECONDS = 0.005
LEASES_TAKEN_UP = 500
"""Number of lease timers that a new leader starts at a time: a few milliseconds of work."""
MIN_PERIOD_SECONDS = 1.0
"""Minimum time between two renewals of a lease for the second to count as periodic. A client that renews more often may
be waiting for each response."""
ARRIVAL_ITERATIONS = 6
"""Number of event loop iterations from a socket to the lessor, for a renewal on a new stream that is not paced."""


@dataclass(eq=False, repr=False)
class LeaseManager:
    """The lease requests of one member, and the expiry of leases if it leads.

    Invariants:
    1. Whenever a decision is made here, the lessor is either primary in the node's current term or not primary at all.
    2. At most one batch of expired leases and one entry of checkpoints are in progress, apart from `checkpoint_all`.
    """

    node: RaftView
    store: LeaseStore
    lessor: Lessor
    propose: Proposer
    linearizable: Linearizable
    apply_committed: Callable[[float], Awaitable[bool]]
    """Waits for the commit index to be applied, as `Consensus.apply_committed` does."""
    peers: PeerClient
    forwarder: Forwarder
    scheduler: ReadScheduler
    between_entries: Callable[[Callable[[], None]], None]
    """Calls a function once no entry is partly applied."""
    log_is_slow: Callable[[], bool]
    """Returns whether entries take long to be committed."""
    counts: StoreCounters
    rng: random.Random
    election_seconds: float
    """The election timeout."""

    def __post_init__(self) -> None:
        self._call_seconds = 2 * self.election_seconds
        self._loop = asyncio.get_running_loop()
        # etcd's minimum: one and a half election timeouts, rounded up to whole seconds.
        self.min_ttl_seconds = math.ceil(1.5 * self.election_seconds)
        self._renewals = RenewalBatcher(self._ask_leader, lambda: len(self.store))
        self._collect_until = -math.inf
        """Loop time (seconds) until which a periodic renewal can expect others to follow."""
        self.renewed = 0
        """Number of renewals granted as the leader."""
        self._settled: asyncio.Future[None] = self._loop.create_future()
        """Completes when the outcome of the current expiry is known."""
        self._expiry: asyncio.Task[object] | None = None

    # Called by the applier, the ticker and the replica

    def observe(self, applied_term: int) -> None:
        """Promote or demote the lessor, and redirect the calls that wait for a previous leader.

        The lessor is primary while this member leads and has applied an entry of its own term.
        """
        node = self.node
        self.forwarder.redirect()
        leading = node.role is Role.LEADER and applied_term == node.term
        if leading and self.lessor.term != node.term:
            self.lessor.promote(node.term, self.store)
            self._take_up()
        elif not leading and self.lessor.term:
            self.lessor.demote()
            self._settle()

    def _take_up(self) -> None:
        if self.lessor.start_timers(LEASES_TAKEN_UP):
            self._loop.call_later(BATCH_PAUSE_SECONDS, self._take_up)

    def tick(self) -> None:
        """Expire leases that are due, and checkpoint those not renewed for a while."""
        self.lessor.checkpoints_paused = self.log_is_slow()
        if self._expiry is None or self._expiry.done():
            self.lessor.postpone_renewed()
            if self.lessor.has_due():
                self._expiry = self._loop.create_task(self._process_due())
            elif self.lessor.clock_is_due(self.store):
                self._expiry = self._loop.create_task(self._checkpoint([]))

    def close(self) -> None:
        """End every waiting renewal with `Stopped`."""
        self.lessor.demote()
        self._renewals.close()

    # Time across starts

    def keep_clock_with(self, keeper: ClockKeeper) -> None:
        """Let `keeper` carry the lease clock across starts. Call it before this member leads."""
        assert not self.lessor.term, "the timers run already"
        self.lessor.keeper = keeper

    @property
    def checkpoints_paused(self) -> bool:
        """Whether the log is too slow for checkpoints that can wait."""
        return self.lessor.checkpoints_paused

    async def checkpoint_all(self) -> None:
        """If this member leads, log the deadline of each lease and the lease clock. Give up after an error."""
        lease_ids = list(self.store.leases)
        for start in range(0, len(lease_ids), EXPIRY_BATCH_KEYS):
            if not self._is_primary():
                return
            marks = self.lessor.take_checkpoints_of(lease_ids[start : start + EXPIRY_BATCH_KEYS])
            if (marks or start == 0) and not await self._checkpoint(marks):
                return
            await asyncio.sleep(0)

    def has_work(self) -> bool:
        """Return whether an expiry or a checkpoint is due or in progress."""
        return self.lessor.has_due() or (self._expiry is not None and not self._expiry.done())

    # Requests of clients

    def unused_id(self) -> int:
        """Return a random ID that no lease has."""
        while True:
            lease_id = self.rng.getrandbits(63)
            if lease_id and not self.store.exists(lease_id):
                return lease_id

    def soonest_first(self) -> tasks.Task[Ranking[tuple[float, int]]]:
        """Sort all leases, as `Lessor.soonest_first` does."""
        return self.lessor.soonest_first(self.store.leases)

    def renew(
        self, lease_id: int, period_seconds: float = 0.0, on_deferred: Callable[[], None] | None = None
    ) -> asyncio.Future[int]:
        """Renew a lease at the leader. The future returns its TTL (seconds), or 0 if it does not exist.

        `period_seconds` is the time since the same client last renewed this lease; 0: unknown. The future raises
        `NoLeader`, `Timeout` or `Stopped` if the renewal cannot be confirmed. If the renewal needs the log,
        `on_deferred` is called, and the future waits for as long as the leader confirms other renewals.
        """
        # Record the renewal before it waits for a batch, so that the lease cannot expire meanwhile.
        self.lessor.renew(lease_id)
        return self._renewals.add(lease_id, on_deferred, collect=self._may_wait(lease_id, period_seconds))

    async def time_to_live(self, request: rpc_pb2.LeaseTimeToLiveRequest, account: Account) -> bytes:
        """Ask the leader for the remaining time of a lease. Return a LeaseTimeToLiveResponse without its header.

        Raises:
            NoLeader, Timeout: no leader has answered in time.
        """
        return await self.forwarder.at_leader(
            lambda: self.time_to_live_here(request, account),
            lambda leader, _: self.peers.call(leader, rpcs.LEASE_TIME_TO_LIVE, request, timeout=self._call_seconds),
            repeatable=True,
        )

    # Requests of other members

    async def renew_here(self, lease_ids: Sequence[int], *, wait_for_log: bool) -> list[int]:
        """Renew leases as the leader. Return the TTL of each (seconds), 0 if it does not exist.

        Without `wait_for_log`, return `NEEDS_LOG` for a lease that has a checkpoint or is expiring.

        Raises:
            NotLeader: this member does not lead, or lost leadership before the renewal was confirmed.
        """
        term = await self._primary_term()
        checkpointed = {lease_id for lease_id in lease_ids if self.lessor.renew(lease_id)}
        if wait_for_log and checkpointed:
            # Reset the checkpoints, or the next leader would use the shorter time in the log.
            reset = self._propose_checkpoints([(lease_id, 0) for lease_id in checkpointed])
            await asyncio.gather(self.linearizable(), reset)
            checkpointed.clear()
        else:
            await self.linearizable()
        while wait_for_log and self.lessor.term == term and any(map(self.lessor.is_expiring, lease_ids)):
            await asyncio.shield(self._settled)
        self._check_still_primary(term)
        return [NEEDS_LOG if lease_id in checkpointed else self._confirm(lease_id) for lease_id in lease_ids]

    def _confirm(self, lease_id: int) -> int:
        lease = self.store.get(lease_id)
        if lease is None:
            return 0
        if self.lessor.is_expiring(lease_id):
            return NEEDS_LOG
        # Clients count the TTL from the response, and etcd-cpp-apiv3 renews only a second before its end.
        self.lessor.renew(lease_id)
        self.renewed += 1
        return lease.ttl

    async def time_to_live_here(self, request: rpc_pb2.LeaseTimeToLiveRequest, account: Account) -> bytes:
        """Return the remaining time of a lease as the leader, -1 if it does not exist; encoded, without header.

        As in etcd, the answer for a known lease takes no ReadIndex round, so a leader that has been replaced without
        noticing can still give it. A lease is reported as missing only after a round.

        Raises:
            NotLeader: this member does not lead.
        """
        term = await self._primary_term()
        # A follower may already have acknowledged a revocation that is not applied here yet.
        if not await self.apply_committed(self.election_seconds) or not self.store.exists(request.ID):
            await self.linearizable()
        self._check_still_primary(term)
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=request.ID, TTL=-1)
        lease = self.store.get(request.ID)
        if lease is not None:
            response.TTL = int(self.lessor.remaining(lease))
            response.grantedTTL = lease.ttl
        if lease is None or not request.keys:
            return response.SerializeToString()
        return await self._add_keys(response, account)

    def _add_keys(self, response: rpc_pb2.LeaseTimeToLiveResponse, account: Account) -> asyncio.Future[bytes]:
        """Encode a response with the keys of its lease, as they are after the entry in progress."""
        future: asyncio.Future[bytes] = self._loop.create_future()

        def start() -> None:
            if not future.done():
                self.scheduler.start(partial(_with_keys, response, self.store), future, account)

        self.between_entries(start)
        return future

    async def _primary_term(self) -> int:
        if not self.lessor.term and self.node.role is Role.LEADER:
            # A new leader becomes primary with its first entry, which this read waits for.
            await self.linearizable()
        if not self._is_primary():
            raise errors.NotLeader
        return self.lessor.term

    def _is_primary(self) -> bool:
        return self.node.role is Role.LEADER and self.node.term == self.lessor.term

    def _check_still_primary(self, term: int) -> None:
        if not self._is_primary() or self.lessor.term != term:
            raise errors.NotLeader

    # Routing to the leader

    def _may_wait(self, lease_id: int, period_seconds: float) -> bool:
        """Return whether a renewal is periodic, leaves its lease ample time, and closely follows another such one."""
        lease = self.store.get(lease_id)
        if lease is None or not MIN_PERIOD_SECONDS <= period_seconds <= lease.ttl / 2:
            return False
        now = self._loop.time()
        busy, self._collect_until = now < self._collect_until, now + COLLECT_SECONDS
        return busy

    async def _ask_leader(self, lease_ids: Sequence[int], *, wait_for_log: bool) -> list[int]:
        async def there(leader: NodeId, _: float) -> list[int]:
            request = peer_pb2.LeaseRenewRequest(ids=lease_ids, wait_for_log=wait_for_log)
            return list((await self.peers.call(leader, rpcs.LEASE_RENEW, request, timeout=self._call_seconds)).ttls)

        here = partial(self.renew_here, lease_ids, wait_for_log=wait_for_log)
        return await self.forwarder.at_leader(here, there, repeatable=True)

    # Expiry and checkpoints

    async def _process_due(self) -> None:
        """Propose expiries and checkpoints, one entry at a time, until nothing is due."""
        created, due_at = self._created(), -math.inf
        while self._is_primary() and self.lessor.has_due():
            if not self.lessor.has_due(due_at):
                # After a long iteration, renewals that arrived in time may still be in their sockets. Let them in.
                due_at = self.lessor.now()
                await self._let_renewals_arrive()
                continue
            before, created = created, self._created()
            size = min(EXPIRY_BATCH_KEYS + 2 * (created - before), MAX_EXPIRY_BATCH_KEYS)
            lease_ids = self.lessor.take_expired(size, looks=size, due_at=due_at)
            if lease_ids and not await self._expire(lease_ids):
                return
            marks = self.lessor.take_checkpoints(size, looks=size)
            if (marks or self.lessor.clock_is_due(self.store)) and not await self._checkpoint(marks):
                return
            await asyncio.sleep(BATCH_PAUSE_SECONDS)

    async def _let_renewals_arrive(self) -> None:
        """Wait until `input` has processed the renewals in the sockets. Those in other groups may start later."""
        # Yield twice, because the first sleep may return before the event loop has read any socket.
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        await self.scheduler.groups.input.admit(0)
        for _ in range(ARRIVAL_ITERATIONS):
            await asyncio.sleep(0)

    def _created(self) -> int:
        """Return the number of puts and grants that were applied here."""
        return self.counts.puts + self.store.granted_here

    async def _expire(self, lease_ids: list[int]) -> bool:
        """Expire leases, and return whether that succeeded."""
        expiry = log_pb2.LeaseExpiry(term=self.lessor.term, grants=self.store.grants, ids=lease_ids)
        try:
            await self.propose("lease_expiry", expiry.SerializeToString())
        except StatusError as error:
            logger.warning("could not expire %d leases, will retry: %s", len(lease_ids), error)
            self.lessor.revocations_failed(lease_ids)
            return False
        finally:
            self._settle()
        return True

    def _settle(self) -> None:
        """Wake renewals that wait for the outcome of an expiry."""
        settled, self._settled = self._settled, self._loop.create_future()
        settled.set_result(None)

    async def _checkpoint(self, marks: list[tuple[int, int]]) -> bool:
        """Replicate the lease clock and these deadlines, and return whether that succeeded."""
        lease_ids = [lease_id for lease_id, _ in marks]
        try:
            proposed = self._propose_checkpoints(marks)
        except StatusError:
            self.lessor.checkpoints_refused(lease_ids)
            return False
        try:
            await proposed
        except StatusError as error:
            logger.warning("could not checkpoint %d leases, will retry: %s", len(marks), error)
            self.lessor.checkpoints_failed(lease_ids)
            return False
        return True

    def _propose_checkpoints(self, marks: Sequence[tuple[int, int]]) -> asyncio.Future[list[bytes]]:
        """Propose the lease clock with checkpoints, given as pairs of lease ID and deadline; 0: none."""
        message = log_pb2.LeaseCheckpoints(
            term=self.lessor.term,
            grants=self.store.grants,
            clock=int(self.lessor.now()),
            ids=[lease_id for lease_id, _ in marks],
            deadlines=[deadline for _, deadline in marks],
        )
        return self.propose("lease_checkpoints", message.SerializeToString())


def _with_keys(response: rpc_pb2.LeaseTimeToLiveResponse, store: LeaseStore) -> tasks.Task[bytes]:
    """Encode a response with the keys of its lease, which are unordered as in etcd. The first step copies them."""
    if not store.exists(response.ID):
        return rpc_pb2.LeaseTimeToLiveResponse(ID=response.ID, TTL=-1).SerializeToString()
    chunks = [response.SerializeToString()]
    for some in batches(list(store.keys_of(response.ID))):
        chunks.append(rpc_pb2.LeaseTimeToLiveResponse(keys=some).SerializeToString())
        yield 1 + len(some) // 4
    return b"".join(chunks)
