"""The replica: connects consensus, the log and the store, and decides nothing itself.

Inputs (ticks, messages, proposals, reads) only change memory and schedule the pump, which runs at most once per event
loop iteration. The pump takes what Raft has ready (`Ready`), sends messages, persists entries and applies committed
ones. Everything that arrives during an fsync becomes one append, one fsync and one message per follower. Messages that
are safe to send go out before the fsync; votes and acknowledgements go out after it.

The event loop is the clock, and randomness, threads and the network are passed in as `Ports`, so the same object runs
under virtual time. Threads see only bytes that they own: the group being written to the log, and the frozen overlay of
the store.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Sequence
from functools import partial, wraps
from typing import Any, TypeVar, cast

from raftkv import errors
from raftkv.auth import MEMBER, AuthStore, Caller
from raftkv.auth.tokens import SimpleTokens
from raftkv.lease import LeaseStore, Lessor
from raftkv.mvcc import Store
from raftkv.observe.enum_names import enum_name
from raftkv.observe.failpoints import failpoint
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, InstallSnapshot, Message, NodeId, RaftNode, Ready, Role, SnapshotMetadata
from raftkv.replica.alarms import ACTIVATE, NOSPACE
from raftkv.replica.apply import Applier, HeaderEncoder
from raftkv.replica.authentication import Authenticator
from raftkv.replica.background import BackgroundJobs
from raftkv.replica.compaction import CompactionTask
from raftkv.replica.disk_monitor import DiskMonitor
from raftkv.replica.failures import explain
from raftkv.replica.flush import Flusher, LogRetention
from raftkv.replica.leadership import Leadership
from raftkv.replica.leases import LeaseManager
from raftkv.replica.member_changes import MemberChanges
from raftkv.replica.membership import Membership, encode_conf_state
from raftkv.replica.ports import Ports, ReplicaOptions
from raftkv.replica.proposals import Proposal, Proposals
from raftkv.replica.quota import Quota
from raftkv.replica.read_scheduler import ReadScheduler
from raftkv.replica.reads import LinearizableReads
from raftkv.replica.snapshot_files import LoadedStore
from raftkv.replica.snapshot_transfer import SnapshotTransfers
from raftkv.replica.stalled_leader import StallHandover
from raftkv.replica.timings import SlowRequestLog, Timings
from raftkv.status import StatusError
from raftkv.wal import Log, RecordGroup
from raftkv.watch import Hub

T = TypeVar("T")
Step = TypeVar("Step", bound=Callable[..., None])
Unsynced = tuple[Ready | SnapshotMetadata, RecordGroup | None]
"""A Ready, or a point up to which the log will be compacted, and its records if it has any."""

logger = logging.getLogger(__name__)

BATCH_BYTES = 1 << 20
LONG_PAUSE_SECONDS = 0.02
"""Long enough for a message to leave this member."""
OVERLOADED_SECONDS = 0.5
"""Time that committed entries may wait to be applied before watchers lose their share for catching up."""
TOKEN_TTL_SECONDS = 300.0


def _fail_stop(step: Step) -> Step:
    """Let any error in a step stop the member, and skip the step once it has stopped."""

    @wraps(step)
    def guarded(self: "Replica", *args: Any) -> None:
        if not self.stopped:
            try:
                step(self, *args)
            except Exception as error:
                self.fail(error)

    return cast(Step, guarded)


class Replica:
    """One member's replicated state machine.

    Services propose writes with `propose`, wait with `linearizable` before they read, and read the replicated state:
    `store`, `leases`, `auth`, `membership` and `alarms`. The other parts each do one thing for them: `hub` sends
    changes to watchers, `authenticator` and `authorizer` check callers, `leadership` knows the leader.

    Invariants:
    1. `_unsynced` holds the Readys whose write has not started, oldest first, and between them the points up to which
       the log will be compacted. Readys are advanced in that order.
    2. At most one log write, one store flush and one snapshot installation are in progress.
    3. Once `failed` is set, nothing is sent, written or answered any more.
    """

    def __init__(
        self,
        *,
        node: RaftNode,
        wal: Log,
        store: Store,
        membership: Membership,
        headers: HeaderEncoder,
        ports: Ports,
        options: ReplicaOptions,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self.node = node
        self.store = store
        self.membership = membership
        self.headers = headers
        self.ports = ports
        self.options = options
        self.failed: asyncio.Future[BaseException] = self._loop.create_future()
        self.removed: asyncio.Future[None] = self._loop.create_future()
        """Completes once this member has been removed from its cluster."""
        self.stopped = False
        """Whether this member has failed or is closed."""
        self.learner = False
        """Whether this member is a learner: it does not vote, and serves only part of the API."""
        self.current: asyncio.Future[None] = self._loop.create_future()
        self.current.set_result(None)
        """A completed future: what a serializable read waits for."""
        self.timings = Timings()
        self.slow_requests = SlowRequestLog(ports.clock, options.slow_request_seconds)

        # Requests that wait for Raft
        self.leadership = Leadership(node, options, self.wake)
        self.proposals = Proposals(
            self._loop,
            node.id,
            ports.rng,
            self.timings,
            timeout_seconds=options.request_seconds,
            max_pending_bytes=options.max_pending_bytes,
        )
        self.reads = LinearizableReads(node, ports.rng, self.slow_requests, self.timings, options.request_seconds)
        self.scheduler = ReadScheduler(options.read_budget)
        self.member_changes = MemberChanges(self)

        # The replicated state
        tokens = SimpleTokens(TOKEN_TTL_SECONDS, self._loop.time) if options.tokens is None else options.tokens
        self.auth = AuthStore(store, tokens.revoke) if isinstance(tokens, SimpleTokens) else AuthStore(store)
        self.authenticator = Authenticator(self, self.auth, tokens)
        lessor = Lessor(clock=ports.clock, slack_seconds=options.election_seconds)
        self.leases = LeaseManager(self, LeaseStore(store, lessor), lessor)
        self.applier = Applier(
            store,
            self.auth,
            self.leases.store,
            membership,
            self.proposals,
            headers,
            scheduler=self.scheduler,
            timings=self.timings,
            clock=ports.clock,
            log_in=self.authenticator.logged_in,
            on_conf_change=self._conf_change_applied,
        )
        self.alarms = self.applier.alarms
        self.authorizer = self.applier.authorizer
        self._members_changed()
        self.hub = Hub(
            store,
            self.header,
            rng=random.Random(ports.rng.getrandbits(64)),
            fragment_bytes=options.watch_fragment_bytes,
            max_bytes=options.max_watch_bytes,
            on_unsynced=self._start_catching_up,
            clock=ports.clock,
        )
        self._catching_up = False
        self._committed: list[Entry] = []
        """Committed entries that are not applied yet."""
        self._backlog = (0, 0.0)
        """Index of the last entry that waited to be applied at some time, and that time (seconds)."""
        self.apply_budget = options.apply_budget
        """Work of one event loop iteration (see `Applier.apply`); 0 stops applying."""
        self._apply_due: asyncio.Handle | None = None

        # The disk
        self.jobs = BackgroundJobs(self.fail)
        self.disk = DiskMonitor(options)
        self._stall_handover = StallHandover(node)
        self._wal = wal
        self._unsynced: list[Unsynced] = []
        self._syncing = False
        self._sync_started_at = 0.0
        self._retention = LogRetention(node, options)
        self.flusher = Flusher(self)
        self.quota = Quota(self)
        self.compaction = CompactionTask(self)
        self.transfers = SnapshotTransfers(self)
        self._installation: tuple[LoadedStore, asyncio.Future[None]] | None = None

        self._pump_due = False
        self._closed = False
        self._tick_timer: asyncio.TimerHandle | None = None
        self._tick_delay = 0.0
        """Fraction of a tick by which the scheduled one is late. The next one makes up for it."""
        self._ticked_at = self._loop.time()
        self.late_heartbeats = 0
        """Ticks of a leader that came more than two ticks late: followers may have missed a heartbeat."""

    # Requests

    def propose(self, operation: str, request: bytes, caller: Caller | None = None) -> asyncio.Future[list[bytes]]:
        """Replicate an operation: the name of a field of `raftkvpb.Proposal`, and the encoded message for it. The
        future returns the pieces of the encoded response once it is applied here.

        `caller` is the authenticated user, if any; `MEMBER` stands for this member itself.

        Raises:
            RequestTooManyRequests: too many bytes of proposals are waiting.
            Stopped: this member has failed or is closed.
        The future raises the error of the operation, or `Timeout` or a subclass if the outcome is unknown.
        """
        return self.submit(self.proposals.prepare(operation, request, caller))

    def submit(self, proposal: Proposal) -> asyncio.Future[list[bytes]]:
        """Like `propose`, for a request that was decoded with `Proposals.prepare` and then checked."""
        if self.stopped:
            raise errors.Stopped
        future = self.proposals.add(proposal)
        self.wake()
        return future

    async def admit(self, cost_bytes: int) -> None:
        """Check a request against this member's quota, and raise the NOSPACE alarm if it does not fit.

        Raises:
            NoSpace: the store or the disk is full.
        """
        if not self.quota.admits(cost_bytes):
            if not self.alarms.is_on(NOSPACE, self.node.id):
                await self.raise_alarm(NOSPACE, self.node.id)
            raise errors.NoSpace

    def raise_alarm(self, kind: "rpc_pb2.AlarmType", member: NodeId) -> asyncio.Future[list[bytes]]:
        """Raise an alarm for a member, through the log."""
        logger.warning("alarm %s of member %x is raised", enum_name(rpc_pb2.AlarmType.DESCRIPTOR, kind), member)
        request = rpc_pb2.AlarmRequest(action=ACTIVATE, memberID=member, alarm=kind)
        return self.propose("alarm", request.SerializeToString(), MEMBER)

    def linearizable(self) -> asyncio.Future[None]:
        """Wait until a read of the local store is linearizable (dissertation section 6.4).

        Raises:
            Stopped: this member has failed or is closed.
        """
        if self.stopped:
            raise errors.Stopped
        index = self.node.sole_read_index()
        if index is not None and index <= self.applier.index:
            return self.current
        future = self.reads.wait()
        self.wake()
        return future

    def header(self, revision: int | None = None) -> bytes:
        """Encode a response header with the current term, and the given or the current revision."""
        return self.headers.encode(self.store.revision if revision is None else revision, self.node.term)

    def aside(self, work: Callable[[], T]) -> asyncio.Future[T]:
        """Run blocking work in the background thread. The future returns its result or raises its error; `close` waits
        for it.

        Raises:
            Stopped: this member has failed or is closed.
        """
        if self.stopped:
            raise errors.Stopped
        return self.jobs.in_thread(self.ports.background_thread, work)

    # Other members

    @_fail_stop
    def receive(self, *messages: Message) -> None:
        """Process messages from a peer that arrived together."""
        for message in messages:
            if isinstance(message, InstallSnapshot):
                # `install` processes this message together with the store that belongs to it.
                continue
            if self.leadership.silent:
                self.leadership.silent.discard(message.sender)
            self.node.step(message)
        self.wake()

    @_fail_stop
    def unreachable(self, peer: NodeId) -> None:
        """Report to Raft that messages to a peer are being lost."""
        self.leadership.silent.add(peer)
        self.node.report_unreachable(peer)

    @_fail_stop
    def report_snapshot(self, peer: NodeId, ok: bool) -> None:
        """Report to Raft how the transfer of a snapshot to a peer ended."""
        self.node.report_snapshot(peer, ok=ok)
        self.wake()

    async def install(self, message: InstallSnapshot, loaded: LoadedStore) -> bool:
        """Install a store that a leader has sent and that is complete on disk. Return False if this member does not
        need it.

        Raises:
            Stopped: this member has failed or was closed before the installation was complete.
        """
        self.ports.on_snapshot_received()
        self._accept_snapshot(message)
        if self.stopped:
            raise errors.Stopped
        if not self.node.installing:
            return False
        installed: asyncio.Future[None] = self._loop.create_future()
        self._installation = loaded, installed
        await installed
        return True

    @_fail_stop
    def _accept_snapshot(self, message: InstallSnapshot) -> None:
        self.node.step(message)
        self.wake()

    def set_removed(self) -> None:
        """Record that the log, or another member that has applied it, says that this member was removed."""
        if not self.removed.done():
            # Scripts search for this phrase of etcd.
            logger.warning("%x: the member has been permanently removed from the cluster", self.node.id)
            self.removed.set_result(None)

    # Start and stop

    def start(self) -> None:
        """Start ticking. The only voter of a cluster campaigns immediately."""
        if self.node.conf_state.voters == (self.node.id,):
            self.node.campaign()
        self._schedule_tick()
        self.compaction.start()
        self.wake()

    @property
    def blank(self) -> bool:
        """Whether this member has neither a term nor a log, and so has never voted or acknowledged anything."""
        return self.node.term == 0 and self.node.log.last_index == 0

    def fail(self, error: BaseException) -> None:
        """Stop for good. A member does not survive a failed fsync or a broken invariant."""
        if not self.failed.done():
            explanation = explain(error, self.node.id)
            traceback = error if explanation is None or logger.isEnabledFor(logging.DEBUG) else None
            logger.critical("member %x stops: %s", self.node.id, explanation or error, exc_info=traceback)
            self.stopped = True
            self.failed.set_result(error)
            self._end_requests()
            self.flusher.stop()
            self._end_installation()

    async def close(self) -> None:
        """Stop, flush the store and end every waiting call with `Stopped`."""
        self._closed = self.stopped = True
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        self.compaction.cancel()
        self._end_requests()
        await self.jobs.until_idle()
        self._end_installation()
        if not self.failed.done():
            self.flusher.begin()
            await self.jobs.until_idle()

    def _end_requests(self) -> None:
        self.proposals.fail_all(errors.Stopped)
        self.reads.fail_all(errors.Stopped())
        self.scheduler.fail_all(errors.Stopped)
        self.leases.close()

    def _end_installation(self) -> None:
        if self._installation is not None and not self._installation[1].done():
            self._installation[1].set_exception(errors.Stopped())

    # The pump

    def _schedule_tick(self) -> None:
        # Raft's election timeouts are whole ticks, so members whose ticks are in phase would often campaign together
        # and split the vote. Delaying the last tick by a random fraction makes the timeout continuous.
        delay = self.ports.rng.random() if self.node.times_out_next else 0.0
        ticks, self._tick_delay = 1 + delay - self._tick_delay, delay
        self._tick_timer = self._loop.call_later(ticks * self.options.tick_seconds, self._tick)

    @_fail_stop
    def _tick(self) -> None:
        self.node.report_disk(self.disk.tick())
        self.node.tick()
        self._schedule_tick()
        self._stall_handover.tick(self.disk.blocked_ticks)
        if not self.node.leader:
            # An election may need addresses from entries that cannot be applied until there is a leader.
            self._set_addresses()
        now = self._loop.time()
        if now - self._ticked_at > 3 * self.options.tick_seconds and self.node.role is Role.LEADER:
            self.late_heartbeats += 1
        self._ticked_at = now
        self.proposals.expire(now, self.leadership.timeout_error)
        self.reads.tick()
        self.leadership.tick()
        self.leases.tick()
        self.quota.tick(now)
        self.flusher.tick()
        self.wake()

    def wake(self) -> None:
        """Schedule the pump for the end of this event loop iteration."""
        if not self._pump_due:
            self._pump_due = True
            self._loop.call_soon(self._pump_if_due)

    def _pump_if_due(self) -> None:
        if self._pump_due:
            self._pump()

    @_fail_stop
    def _pump(self) -> None:
        self._pump_due = False
        if self.proposals.queued and self._may_hand_over():
            self.proposals.hand_over(self.node.term, BATCH_BYTES, lambda batch: self.node.propose([batch]))
        self.reads.start_round()
        messages = self.node.take_messages()
        if messages:
            self.ports.send(messages)
        else:
            self._handle_readys()
        self._sync()

    def _may_hand_over(self) -> bool:
        if self.node.role is Role.LEADER:
            # Proposals accumulate during an fsync: they become one entry.
            return not self._syncing
        # A forwarded proposal is sent only once, so it waits for a stream to the leader.
        return bool(self.node.leader) and self.ports.is_connected(self.node.leader)

    def _handle_readys(self) -> None:
        while self.node.has_ready():
            self._handle(self.node.ready())

    def _handle(self, ready: Ready) -> None:
        if ready.leader is not None:
            self.leadership.changed(ready.leader)
            self.reads.leader_changed()
            if ready.leader != self.node.id:
                self.transfers.stop_sending()
        if ready.messages:
            self.ports.send(ready.messages)
        group = self._encode(ready) if ready.must_sync else None
        if group is not None or ready.messages_after_persist or self._syncing or self._unsynced:
            self._unsynced.append((ready, group))
        else:
            self.node.advance(ready)
        if ready.committed:
            self._committed += ready.committed
            self._apply()
        self.leases.observe(self.applier.term)
        if ready.read_states:
            self.reads.confirmed(ready.read_states, self.applier.index)
            self.reads.start_round()

    # Applying

    def _apply(self) -> None:
        """Apply committed entries: as many as fit into one event loop iteration, and the rest in later ones.

        Ticks and messages are processed in between. A leader briefly delays entries that take long to apply, until the
        followers know that they are committed. All members then apply them at the same time, instead of missing each
        other's heartbeats one after the other.
        """
        if self._apply_due is not None:
            return
        followed = self.node.role is Role.LEADER and len(self.node.conf_state.voters) > 1
        applied = self._apply_now(self._committed, until_long=followed)
        if not self._committed:
            return
        if applied or self.applier.paused:
            self._apply_due = self._loop.call_soon(self._continue_applying, False)
        else:
            self._apply_due = self._loop.call_later(LONG_PAUSE_SECONDS, self._continue_applying, True)

    @_fail_stop
    def _continue_applying(self, long: bool) -> None:
        self._apply_due = None
        if long:
            self._apply_now(self._committed[:1], until_long=False)
        self._apply()
        self.leases.observe(self.applier.term)
        self._pump()

    def _apply_now(self, entries: Sequence[Entry], *, until_long: bool) -> int:
        """Apply the first committed entries, and return how many."""
        started = self.ports.clock()
        counts, leases = self.store.counts, self.leases.store
        puts, additions = counts.puts, counts.puts + leases.granted_here
        applied = self.applier.apply(entries, work=self.apply_budget, until_long=until_long)
        del self._committed[:applied]
        if self.quota.used_up and counts.puts + leases.granted_here > additions:
            self.quota.raise_alarm()
        self.compaction.start()
        self.hub.notify(overloaded=self._overloaded(started))
        self.scheduler.wrote(counts.puts - puts)
        self.node.applied_to(self.applier.index)
        self.reads.applied(self.applier.index)
        self.proposals.report(self.slow_requests, started)
        return applied

    def _overloaded(self, now: float) -> bool:
        """Return whether applying falls behind. The other members keep committing, so its own writes would wait."""
        if self.applier.index >= self._backlog[0]:
            self._backlog = (self._committed[-1].index if self._committed else 0, now)
        return now - self._backlog[1] > OVERLOADED_SECONDS

    def _conf_change_applied(self, change: log_pb2.ConfChange, index: int, error: StatusError | None) -> None:
        if error is None:
            self.node.apply_conf_state(self.membership.conf_state, index)
            self._members_changed()
        self.member_changes.applied(change, error)

    def _members_changed(self) -> None:
        self.learner = self.node.id not in self.node.conf_state.voters
        if self.membership.is_removed(self.node.id):
            self.set_removed()
        self._set_addresses()

    def _set_addresses(self) -> None:
        log = self.node.log
        unapplied = log.slice(log.applied + 1, log.last_index + 1)
        self.ports.set_addresses(self.membership.address_book(self.node.id, unapplied))

    def _start_catching_up(self) -> None:
        if not self._catching_up:
            self._catching_up = True
            self._loop.call_soon(self._catch_up)

    @_fail_stop
    def _catch_up(self) -> None:
        """Serve history to watchers that lag behind, and continue in the next event loop iteration."""
        self._catching_up = False
        if self.hub.sync():
            self._start_catching_up()

    # The disk

    def _encode(self, ready: Ready) -> RecordGroup:
        state = ready.hard_state
        group = self._wal.encode(
            None if state is None else (state.term, state.voted_for, state.commit),
            ready.entries,
            snapshot=None if ready.snapshot is None else _recorded(ready.snapshot),
            restored=ready.snapshot is not None,
        )
        self._retention.logged(len(group.records))
        return group

    def _sync(self) -> None:
        """Write everything that waits for the disk, unless a write is in progress."""
        while self._unsynced and not self._syncing:
            batch, self._unsynced = self._unsynced, []
            groups = [group for _, group in batch if group is not None]
            if groups:
                self._syncing = True
                self.disk.log.begin()
                self._sync_started_at = self.ports.clock()
                installs = any(isinstance(ready, Ready) and ready.snapshot is not None for ready, _ in batch)
                loaded = self._installation[0] if installs and self._installation is not None else None
                self.jobs.run(
                    self.ports.wal_thread, partial(self._write, groups, loaded), partial(self._written, batch)
                )
                return
            self._persisted(batch)
            self._handle_readys()

    def _write(self, groups: list[RecordGroup], loaded: LoadedStore | None) -> None:
        """Write to the log, and then replace the store if the log has recorded a snapshot. Runs in a thread."""
        self._wal.write(groups)
        if loaded is not None:
            loaded.move_into_place()

    def _written(self, batch: list[Unsynced]) -> None:
        self.slow_requests.last_fsync_seconds = self.ports.clock() - self._sync_started_at
        self._syncing = False
        self.disk.log.end()
        if not self.stopped:
            self._persisted(batch)
            self._pump()

    def _persisted(self, batch: list[Unsynced]) -> None:
        for ready, _ in batch:
            if isinstance(ready, SnapshotMetadata):
                self._compact_log(ready.index)
                continue
            if ready.snapshot is not None:
                self._become_installed()
            self.node.advance(ready)
            if ready.messages_after_persist:
                self.ports.send(ready.messages_after_persist)

    def store_flushed(self, index: int) -> None:
        """Record that the store holds everything up to an index durably, and compact the log if it has grown enough."""
        if self._closed:
            return
        point = self._retention.point(index, disk_full=self.quota.disk_full, sending=self.transfers.holding)
        if point is not None:
            self._unsynced.append((point, self._wal.encode(None, (), snapshot=_recorded(point))))
            self.wake()

    def _compact_log(self, index: int) -> None:
        failpoint("log-point-recorded")
        self.node.compact(index)
        self.membership.compact(index)
        logger.info("compacted the log up to %d", index)
        self.jobs.run(self.ports.wal_thread, partial(self._wal.release, index), lambda: None)

    @property
    def installing(self) -> bool:
        """Whether a snapshot is replacing the store."""
        return self._installation is not None

    def _become_installed(self) -> None:
        """Continue from the installed store, which has replaced the previous one on disk."""
        assert self._installation is not None
        loaded, installed = self._installation
        self._installation = None
        old = self.store.backend
        self._committed.clear()
        self.store.replace(loaded.store)
        self.leases.store.replace(loaded.leases)
        self.membership.load()
        self.applier.load()
        self._members_changed()
        self.hub.replace_store(self.store)
        self.proposals.entries_skipped(self.leadership.timeout_error)
        self.reads.applied(self.applier.index)
        if not self.flusher.busy:
            self.flusher.close_replaced(old)
        if not installed.done():
            installed.set_result(None)
        self.compaction.start()
        logger.info("member %x continues from a snapshot at index %d", self.node.id, self.applier.index)


def _recorded(point: SnapshotMetadata) -> tuple[int, int, bytes]:
    return point.index, point.term, encode_conf_state(point.conf_state)
