"""Builds the components of a replica and connects them.

`Components` builds them in stages, about one for each subpackage. `driver/` takes three, because it both serves the
other subpackages and calls them.

A component is complete before it is passed to another. Calls in the other direction go through subscriptions, such as
that of the Ready loop to the `Wakeup` (docs/architecture.md#the-components-of-a-replica).
"""

import asyncio
import random
from dataclasses import dataclass
from functools import partial

from raftkv.load.memory import Holding
from raftkv.raft import InstallSnapshot, RaftNode
from raftkv.replica.api import ReplicaApi
from raftkv.replica.archive_source import ArchiveSource
from raftkv.replica.auth.authentication import Authenticator
from raftkv.replica.auth.password_checker import PasswordChecker
from raftkv.replica.auth.proposal_check import ProposalCheck
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.availability import Availability
from raftkv.replica.driver.commit_lag import CommitLag
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.consensus import Consensus
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.driver.founding import Founding
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.inbox import Inbox
from raftkv.replica.driver.installer import SnapshotInstaller
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.driver.log_recovery import RecoveryLog
from raftkv.replica.driver.log_retention import LogRetention
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.driver.ready_loop import ReadyLoop
from raftkv.replica.driver.responder import Responder
from raftkv.replica.driver.stalled_leader import StalledLeaderPolicy
from raftkv.replica.driver.status import MemberStatus
from raftkv.replica.driver.ticker import Ticker
from raftkv.replica.driver.watches import Watches
from raftkv.replica.environment import Environment, ReplicaOptions
from raftkv.replica.integrity.consistency import ConsistencyChecker
from raftkv.replica.integrity.repairs import Repairs
from raftkv.replica.integrity.scrubber import Scrubber
from raftkv.replica.integrity.state_hashes import StateHashes
from raftkv.replica.integrity.value_fetcher import ValueFetcher
from raftkv.replica.integrity.vote_exchange import VoteExchange
from raftkv.replica.leases.leases import LeaseManager
from raftkv.replica.leases.renewal_access import RenewalAccess
from raftkv.replica.members.member_changes import MemberChanges
from raftkv.replica.members.probes import Prober
from raftkv.replica.members.reconciler import Reconciler
from raftkv.replica.members.rolling_restart import RollingRestart
from raftkv.replica.members.standing import Standing
from raftkv.replica.persistence.catch_up import EntryFetcher, RetiredLog
from raftkv.replica.persistence.compaction import CompactionTask
from raftkv.replica.persistence.disk_space import SNAPSHOT, DiskSpace
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.persistence.maintenance import Maintenance
from raftkv.replica.persistence.quota import Quota, index_bytes
from raftkv.replica.persistence.reclaimer import Reclaimer
from raftkv.replica.persistence.snapshot_files import SnapshotReceiver
from raftkv.replica.persistence.snapshot_transfer import IncomingSnapshots, OutgoingSnapshots, receiver_beside
from raftkv.replica.reads.key_reader import KeyReader
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.conditions import Conditions
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth.tokens import SimpleTokens
from raftkv.store.engine import Backend
from raftkv.store.lease import Lessor
from raftkv.store.mvcc import Store
from raftkv.store.wal import Log
from raftkv.store.watch import WatchHub

TOKEN_TTL_SECONDS = 300.0


@dataclass(eq=False, repr=False)
class Components:
    """All components of a replica, for code that starts, stops, measures or simulates a member.

    No component receives this object, and nothing runs until `Replica.start`.
    """

    node: RaftNode
    """The Raft node, restarted from `wal` and `store`."""
    wal: Log
    store: Store
    """The keys, and the tables of all other replicated state."""
    membership: Membership
    """The members, loaded from `store`."""
    headers: HeaderEncoder
    environment: Environment
    options: ReplicaOptions

    def __post_init__(self) -> None:
        self._build_runtime()
        self._build_inputs()
        self._build_core()
        self._build_requests()
        self._build_persistence()
        self._build_appliers()
        self._build_integrity()
        self._build_loops()
        self._build_interfaces()

    def _build_runtime(self) -> None:
        """Build `runtime/`, which all other components share."""
        environment, options, limits = self.environment, self.options, self.environment.memory.limits
        self.fail_stop = FailStop(self.node.id)
        self.jobs = BackgroundJobs(self.fail_stop)
        self.read_job = partial(self.jobs.run, environment.read_threads)
        self.wakeup = Wakeup(self.fail_stop)
        self.conditions = Conditions()
        self.timings = Timings()
        self.disk = DiskMonitor(
            election_ticks=options.election_ticks,
            tick_seconds=options.tick_seconds,
            max_index_bytes=limits.max_index_bytes if limits.limited else 0,
        )
        self.scheduler = ReadScheduler(environment.memory, environment.scheduler, options.read_budget, self.read_job)

    def _build_inputs(self) -> None:
        """Build the components of `driver/` that hold the inputs of Raft, and the calls that wait for their results."""
        node, environment, options = self.node, self.environment, self.options
        self.leadership = Leadership(
            node,
            self.wakeup.set,
            self.conditions.until,
            environment.scheduler,
            timeout_seconds=options.request_seconds,
            election_ticks=options.election_ticks,
        )
        self.proposals = Proposals(
            asyncio.get_running_loop(),
            node.id,
            environment.rng,
            timings=self.timings,
            timeout_seconds=options.request_seconds,
            max_pending_bytes=options.max_pending_bytes,
            memory=environment.memory,
        )
        self.reads = LinearizableReads(
            node,
            environment.rng,
            self.timings,
            options.request_seconds,
            self.wakeup.set,
            environment.scheduler,
        )
        self.conf_changes = ConfChanges(
            node, self.membership, set_addresses=environment.set_addresses, on_removed=self.fail_stop.set_removed
        )
        self.inbox = Inbox(
            node,
            self.leadership,
            self.fail_stop,
            self.wakeup,
            max_delay_ticks=options.request_ticks,
            max_unapplied_bytes=environment.memory.limits.log_bytes,
            memory=environment.memory,
            spare_bytes=lambda: self.space.spare_bytes(),
        )

    def _build_core(self) -> None:
        """Build `state/`, and `Consensus`, through which later components propose changes to that state."""
        node, environment, options = self.node, self.environment, self.options
        self.tokens = (
            SimpleTokens(TOKEN_TTL_SECONDS, asyncio.get_running_loop().time)
            if options.tokens is None
            else options.tokens
        )
        # Avoid the event loop's clock, which may stand still within an iteration: a renewed lease would expire early.
        self.lessor = Lessor(clock=environment.clock, slack_seconds=options.election_seconds)
        self.state = ReplicatedState(
            self.store,
            self.membership,
            Responder(
                self.proposals,
                self.headers,
                scheduler=self.scheduler,
                on_damage=self.fail_stop.fail,
                timings=self.timings,
                clock=environment.clock,
            ),
            tokens=self.tokens if isinstance(self.tokens, SimpleTokens) else None,
            lease_observer=self.lessor,
            on_conf_change=self.conf_changes.applied,
        )
        self.consensus = Consensus(
            node, self.state, self.proposals, self.reads, self.fail_stop, self.wakeup, self.conditions.until
        )

    def _build_requests(self) -> None:
        """Build the components that serve requests, and the scrubber, which checks the store for a new member."""
        node, state, environment, options = self.node, self.state, self.environment, self.options
        self.status = MemberStatus(node, state.store, self.headers, self.conf_changes, self.disk, self.fail_stop)
        self.reader = KeyReader(
            state,
            self.consensus,
            self.status,
            self.scheduler,
            timings=self.timings,
            clock=environment.clock,
        )
        self.authenticator = Authenticator(
            state.auth,
            self.tokens,
            scheduler=environment.scheduler,
            propose=self.consensus.propose,
            linearizable=self.consensus.linearizable,
            passwords=PasswordChecker(environment.auth_threads, environment.auth_thread_count, options.bcrypt_cost),
        )
        forwarder = Forwarder(node, self.conditions.until, options.request_seconds)
        self.commit_lag = CommitLag(node)
        self.leases = LeaseManager(
            node,
            state.leases,
            self.lessor,
            propose=self.consensus.propose,
            linearizable=self.consensus.linearizable,
            apply_committed=self.consensus.apply_committed,
            peers=environment.peers,
            forwarder=forwarder,
            scheduler=self.scheduler,
            between_entries=state.between_entries,
            log_is_slow=self.commit_lag.is_high,
            counts=state.store.counts,
            rng=environment.rng,
            election_seconds=options.election_seconds,
        )
        self.renewal_access = RenewalAccess(
            state.auth,
            state.authorizer,
            self.authenticator,
            linearizable=self.consensus.linearizable,
            scheduler=self.scheduler,
            forwarder=forwarder,
            peers=environment.peers,
            call_seconds=2 * options.election_seconds,
        )
        self.scrubber = Scrubber(state.store, jobs=self.jobs, thread=environment.background_thread)
        self.member_changes = MemberChanges(
            node,
            state.membership,
            self.conf_changes,
            linearizable=self.consensus.linearizable,
            transfer_leadership=self.leadership.transfer_leadership,
            wake=self.wakeup.set,
            until=self.conditions.until,
            peers=environment.peers,
            forwarder=forwarder,
            is_connected=environment.is_connected,
            is_damaged=lambda: state.store.backend.damage is not None,
            index_bytes=lambda: min(index_bytes(state.store), environment.memory.limits.max_index_bytes),
            scrub=self.scrubber.scrub_now,
            rng=environment.rng,
            timeout_seconds=options.request_seconds,
            strict=options.strict_reconfig_check,
            max_learners=options.max_learners,
        )
        self.prober = Prober(node, state.membership, self.consensus.linearizable, environment.peers, environment.rng)
        self.rolling_restart = RollingRestart(
            node, self.prober, environment.peers, self.conditions.until, environment.rng
        )
        self.reconciler = Reconciler(
            node,
            state.membership,
            self.member_changes,
            self.prober,
            until=self.conditions.until,
            linearizable=self.consensus.linearizable,
            transfer_leadership=self.leadership.transfer_leadership,
            peers=environment.peers,
            forwarder=forwarder,
            max_learners=options.max_learners,
        )
        self.standing = Standing(state.membership)
        self.standing.subscribe(lambda: self.lessor.set_frozen(frozen=self.standing.successor is not None))
        self.availability = Availability(node, self.disk, lambda: state.index, options.request_ticks)

    def _build_persistence(self) -> None:
        """Build `persistence/`, and the log writer, which compacts the log after a flush."""
        node, state, environment, options = self.node, self.state, self.environment, self.options
        self.founding = Founding(node, state, environment.rng, options.history)
        self.space = DiskSpace(
            environment.volume,
            state.store,
            confirm=self.member_changes.confirm_majority,
            thread=environment.background_thread,
        )
        self.compaction = CompactionTask(state.store, self.timings, clock=environment.clock, fail=self.fail_stop.fail)
        self.outgoing = OutgoingSnapshots(
            state.store,
            space=self.space,
            match_indexes=node.match_indexes,
            send_snapshot=environment.send_snapshot,
            report=self.inbox.snapshot_sent,
            fetch_value=ValueFetcher(node, environment.peers).fetch_value,
            thread=environment.background_thread,
        )
        self.fetcher = EntryFetcher(
            node,
            self.wal,
            state.store,
            just_installed=self.outgoing.just_installed,
            jobs=self.jobs,
            thread=environment.background_thread,
            fail_stop=self.fail_stop,
            wake=self.wakeup.set,
            memory=Holding(environment.memory),
        )
        self.retired = RetiredLog(
            node, self.wal, state.store, self.space, jobs=self.jobs, thread=environment.reclaim_thread
        )
        retention = LogRetention(
            node,
            snapshot_count=options.snapshot_count,
            catch_up_entries=options.catch_up_entries,
            memory=Holding(environment.memory),
            spare_bytes=self.space.spare_bytes,
        )
        self.writer = LogWriter(
            node,
            self.wal,
            retention,
            send=environment.send,
            jobs=self.jobs,
            thread=environment.wal_thread,
            fail_stop=self.fail_stop,
            wakeup=self.wakeup,
            timer=self.disk.log,
            clock=environment.clock,
            on_synced=self.timings.synced,
            on_compacted=state.membership.compact,
            on_retired=self.retired.grown,
            take_identity_suffix=self.founding.take_identity_suffix,
            reserve_bytes=self.space.needed_bytes,
        )
        self.flusher = Flusher(
            state,
            when_durable=self.writer.when_durable,
            on_flushed=lambda index: self.writer.compact(
                index, disk_full=self.space.refuses_puts, sending=self.outgoing.holding(index)
            ),
            jobs=self.jobs,
            thread=environment.flush_thread,
            fail_stop=self.fail_stop,
            disk=self.disk,
            max_bytes=environment.memory.limits.window_bytes,
            log_compaction_due=lambda index: retention.is_due(index, disk_full=self.space.refuses_puts),
            log_fills_disk=retention.fills_disk,
            persist_commit=node.persist_commit,
            on_attempt=self.space.flush_ended,
        )
        self.reclaimer = Reclaimer(
            state.store,
            self.flusher,
            space=self.space,
            snapshot_refused=lambda: bool(self.outgoing.pausing),
            jobs=self.jobs,
            thread=environment.reclaim_thread,
            flush_thread=environment.flush_thread,
            fail_stop=self.fail_stop,
            timings=self.timings,
        )
        self.quota = Quota(
            node,
            state.store,
            state.alarms,
            self.space,
            self.disk,
            propose=self.consensus.propose,
            linearizable=self.consensus.linearizable,
            max_bytes=options.quota_bytes,
            memory=environment.memory,
            reclaim=self.reclaimer.free_memory,
            jobs=self.jobs,
            thread=environment.wal_thread,
            fail_stop=self.fail_stop,
        )
        self.maintenance = Maintenance(
            state,
            self.reclaimer,
            space=self.space,
            fail_stop=self.fail_stop,
            until=self.conditions.until,
            wait_for_compaction=self.compaction.wait,
            jobs=self.jobs,
            thread=environment.background_thread,
            timings=self.timings,
            clock=environment.clock,
        )

    def _build_appliers(self) -> None:
        """Build the components of `driver/` that change the state, by applying entries or by installing a snapshot."""
        node, state, environment, options = self.node, self.state, self.environment, self.options
        unsynced = Wakeup(self.fail_stop)
        self.hub = WatchHub(
            state.store,
            self.status.header,
            on_unsynced=unsynced.set,
            rng=random.Random(environment.rng.getrandbits(64)),
            clock=environment.clock,
            is_catching_up=lambda: state.index < node.leader_commit,
            fragment_bytes=options.watch_fragment_bytes,
            memory=environment.memory,
        )
        self.watches = Watches(
            self.hub, unsynced, run_job=self.read_job, fail_stop=self.fail_stop, budget=options.watch_budget
        )
        self.applier = Applier(
            node,
            state,
            budget=options.apply_budget,
            watches=self.watches,
            run_job=self.read_job,
            held_back=self.flusher.falls_behind,
            after_flush=self.flusher.after_write,
            reads=self.reads,
            proposals=self.proposals,
            quota=self.quota,
            slow_seconds=options.slow_request_seconds,
            start_compaction=self.compaction.start,
            on_puts=self.scheduler.groups.applied,
            on_term=self.leases.observe,
            fail_stop=self.fail_stop,
            wakeup=self.wakeup,
            clock=environment.clock,
        )

        def restored(previous: Backend) -> None:
            self.applier.discard()
            self.conf_changes.refresh()
            self.watches.store_replaced()
            self.proposals.entries_skipped(self.leadership.timeout_error)
            self.reads.applied(state.index)
            self.reclaimer.remove(previous)
            self.compaction.start()

        self.installer = SnapshotInstaller(
            state,
            self.writer,
            offer=self.inbox.offer_snapshot,
            on_received=environment.on_snapshot_received,
            on_restored=restored,
        )

        def accept(message: InstallSnapshot) -> SnapshotReceiver:
            self.quota.doubt()
            return receiver_beside(state.store, message)

        self.incoming = IncomingSnapshots(
            accept=accept,
            install=self.installer.install,
            space=self.space,
            memory=environment.memory,
            purpose=SNAPSHOT,
            thread=environment.background_thread,
            fail=self.fail_stop.fail,
        )

    def _build_integrity(self) -> None:
        """Build `integrity/`, which compares the state with other members and starts repairs."""
        node, state, environment = self.node, self.state, self.environment
        hashes = StateHashes(
            state, self.maintenance, self.consensus.propose, self.conditions.until, lambda: node.log.durable
        )
        self.consistency_checker = ConsistencyChecker(
            node,
            state.alarms,
            hashes,
            is_damaged=lambda: state.store.backend.damage is not None,
            wait_for_leader=self.leadership.wait,
            peers=environment.peers,
            propose=self.consensus.propose,
            fail=self.fail_stop.fail,
        )
        self.repairs = Repairs(
            node,
            state,
            hashes,
            self.consistency_checker,
            until=self.conditions.until,
            lasting_damage=self.scrubber.lasting_damage,
            flusher=self.flusher,
            outgoing=self.outgoing,
            space=self.space,
            prepare_to_leave=partial(
                self.availability.leave,
                self.leadership.transfer_leadership,
                self.proposals,
                self.conditions.until,
            ),
            stay=self.availability.stay,
            transfer_leadership=self.leadership.transfer_leadership,
            in_thread=self.maintenance.in_thread,
            fail=self.fail_stop.fail,
        )
        self.votes = VoteExchange(node, self.fail_stop, self.wakeup, self.conditions.until)

    def _build_loops(self) -> None:
        """Build the rest of `driver/`: the ticker and the Ready loop, which call all other components."""
        node, state, environment, options = self.node, self.state, self.environment, self.options
        self.ticker = Ticker(
            node,
            self.disk,
            # Tick `availability` before `leadership`, because both can end the same watch. The first ends it with
            # LeaderChanged, after which etcd's client resumes it elsewhere; after NoLeader from the second, the client
            # gives up.
            (
                self.reads,
                self.availability,
                self.leadership,
                self.inbox,
                self.commit_lag,
                self.leases,
                self.reader.shared,
                self.quota,
                self.space,
                self.fetcher,
                self.retired,
                self.flusher,
                self.reclaimer,
                self.hub,
                RecoveryLog(node),
                self.conditions,
            ),
            stalled_leader=StalledLeaderPolicy(node),
            tick_seconds=options.tick_seconds,
            rng=environment.rng,
            proposals=self.proposals,
            timeout_error=self.leadership.timeout_error,
            update_addresses=self.conf_changes.update_addresses,
            fail_stop=self.fail_stop,
            wakeup=self.wakeup,
        )
        ready_loop = ReadyLoop(
            node,
            state,
            proposals=self.proposals,
            reads=self.reads,
            writer=self.writer,
            applier=self.applier,
            leadership=self.leadership,
            send=environment.send,
            is_connected=environment.is_connected,
            on_not_leading=self.outgoing.stop,
        )
        self.wakeup.subscribe(ready_loop.run)
        self.wakeup.subscribe(self.fetcher.run)
        self.wakeup.subscribe(self.conditions.check)

    def _build_interfaces(self) -> None:
        """Build what the services and the continuous backup see of the replica."""
        self.api = ReplicaApi(
            consensus=self.consensus,
            proposal_check=ProposalCheck(self.state, self.consensus, self.quota, self.scheduler),
            state=self.state,
            status=self.status,
            reader=self.reader,
            scheduler=self.scheduler,
            memory=self.environment.memory,
            quota=self.quota,
            hub=self.hub,
            authenticator=self.authenticator,
            leases=self.leases,
            renewal_access=self.renewal_access,
            leadership=self.leadership,
            member_changes=self.member_changes,
            reconciler=self.reconciler,
            standing=self.standing,
            maintenance=self.maintenance,
            peers=self.environment.peers,
            timings=self.timings,
            until=self.conditions.until,
        )
        self.archive_source = ArchiveSource(
            self.node,
            self.state,
            propose=self.consensus.propose,
            linearizable=self.consensus.linearizable,
            flushed=self.flusher.flushed,
            space=self.space,
            until=self.conditions.until,
            agreed_hash=self.consistency_checker.agreed_hash,
            peers=self.environment.peers,
            jobs=self.jobs,
            cluster_id=self.headers.cluster_id,
        )
