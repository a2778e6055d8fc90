"""Builds the components of a replica and connects them.

`connect` builds them in stages, about one for each subpackage. `driver/` takes three, because it both serves the other
subpackages and calls them. Each stage returns a record of the components that later stages need.

A component is complete before it is passed to another. Calls in the other direction go through subscriptions, such as
that of the Ready loop to the `Wakeup` (docs/decisions/0019).
"""

import asyncio
import random
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from raftkv.load.memory import Holding
from raftkv.raft import InstallSnapshot, NodeId, RaftNode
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
from raftkv.replica.runtime.protocols import RunJob
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.auth.tokens import JwtTokens, SimpleTokens
from raftkv.store.engine import Backend
from raftkv.store.lease import Lessor
from raftkv.store.mvcc import Store
from raftkv.store.wal import Log
from raftkv.store.watch import WatchHub

TOKEN_TTL_SECONDS = 300.0


class Components(NamedTuple):
    """All components of a replica, for code that starts, stops, measures or simulates a member.

    No component receives this record.
    """

    api: ReplicaApi
    """The components that the services see."""
    archive_source: ArchiveSource
    """What the continuous backup sees."""
    node: RaftNode
    state: ReplicatedState
    fail_stop: FailStop
    wakeup: Wakeup
    conditions: Conditions
    jobs: BackgroundJobs
    timings: Timings
    clock: Callable[[], float]
    disk: DiskMonitor
    space: DiskSpace
    prober: Prober
    rolling_restart: RollingRestart
    availability: Availability
    proposals: Proposals
    reads: LinearizableReads
    conf_changes: ConfChanges
    inbox: Inbox
    compaction: CompactionTask
    applier: Applier
    watches: Watches
    writer: LogWriter
    flusher: Flusher
    reclaimer: Reclaimer
    installer: SnapshotInstaller
    outgoing: OutgoingSnapshots
    incoming: IncomingSnapshots
    scrubber: Scrubber
    consistency_checker: ConsistencyChecker
    repairs: Repairs
    votes: VoteExchange
    founding: Founding
    ticker: Ticker
    is_connected: Callable[[NodeId], bool]
    """Returns whether messages reach a member."""


def connect(
    node: RaftNode,
    wal: Log,
    store: Store,
    membership: Membership,
    headers: HeaderEncoder,
    environment: Environment,
    options: ReplicaOptions,
) -> Components:
    """Build all components of a replica. Nothing runs until `Replica.start`.

    Args:
        node: the Raft node, restarted from `wal` and `store`.
        wal: the write-ahead log.
        store: the keys, and the tables of all other replicated state.
        membership: the members, loaded from `store`.
        headers: encodes the headers of this member's responses.
        environment: the network, threads, clock and randomness.
        options: timeouts and limits.
    """
    runtime = _build_runtime(node, environment, options)
    inputs = _build_inputs(runtime, membership)
    core = _build_core(runtime, inputs, store, membership, headers)
    requests = _build_requests(runtime, inputs, core, headers)
    founding = Founding(node, core.state, environment.rng, options.history)
    persistence = _build_persistence(runtime, inputs, core, requests, wal, founding)
    appliers = _build_appliers(runtime, inputs, core, requests, persistence)
    integrity = _build_integrity(runtime, inputs, core, requests, persistence)
    ticker = _build_loops(runtime, inputs, core, requests, persistence, appliers)

    api = ReplicaApi(
        consensus=core.consensus,
        proposal_check=ProposalCheck(core.state, core.consensus, persistence.quota, runtime.scheduler),
        state=core.state,
        status=requests.status,
        reader=requests.reader,
        scheduler=runtime.scheduler,
        memory=environment.memory,
        quota=persistence.quota,
        hub=appliers.hub,
        authenticator=requests.authenticator,
        leases=requests.leases,
        renewal_access=requests.renewal_access,
        leadership=inputs.leadership,
        member_changes=requests.member_changes,
        reconciler=requests.reconciler,
        standing=requests.standing,
        maintenance=persistence.maintenance,
        peers=environment.peers,
        timings=runtime.timings,
        until=runtime.conditions.until,
    )
    return Components(
        api=api,
        archive_source=ArchiveSource(
            node,
            core.state,
            propose=core.consensus.propose,
            linearizable=core.consensus.linearizable,
            flushed=persistence.flusher.flushed,
            space=persistence.space,
            until=runtime.conditions.until,
            agreed_hash=integrity.consistency_checker.agreed_hash,
            peers=environment.peers,
            jobs=runtime.jobs,
            cluster_id=headers.cluster_id,
        ),
        node=node,
        state=core.state,
        fail_stop=runtime.fail_stop,
        wakeup=runtime.wakeup,
        conditions=runtime.conditions,
        jobs=runtime.jobs,
        timings=runtime.timings,
        clock=environment.clock,
        disk=runtime.disk,
        space=persistence.space,
        prober=requests.prober,
        rolling_restart=requests.rolling_restart,
        availability=requests.availability,
        proposals=inputs.proposals,
        reads=inputs.reads,
        conf_changes=inputs.conf_changes,
        inbox=inputs.inbox,
        compaction=persistence.compaction,
        applier=appliers.applier,
        watches=appliers.watches,
        writer=persistence.writer,
        flusher=persistence.flusher,
        reclaimer=persistence.reclaimer,
        installer=appliers.installer,
        outgoing=persistence.outgoing,
        incoming=appliers.incoming,
        scrubber=requests.scrubber,
        consistency_checker=integrity.consistency_checker,
        repairs=integrity.repairs,
        votes=VoteExchange(node, runtime.fail_stop, runtime.wakeup, runtime.conditions.until),
        founding=founding,
        ticker=ticker,
        is_connected=environment.is_connected,
    )


class _Runtime(NamedTuple):
    node: RaftNode
    environment: Environment
    options: ReplicaOptions
    fail_stop: FailStop
    wakeup: Wakeup
    conditions: Conditions
    jobs: BackgroundJobs
    read_job: RunJob
    timings: Timings
    disk: DiskMonitor
    scheduler: ReadScheduler


def _build_runtime(node: RaftNode, environment: Environment, options: ReplicaOptions) -> _Runtime:
    """Build `runtime/`, which all other components share."""
    fail_stop = FailStop(node.id)
    jobs = BackgroundJobs(fail_stop)
    read_job = partial(jobs.run, environment.read_threads)
    index_limit = environment.memory.limits.max_index_bytes if environment.memory.limits.limited else 0
    return _Runtime(
        node=node,
        environment=environment,
        options=options,
        fail_stop=fail_stop,
        wakeup=Wakeup(fail_stop),
        conditions=Conditions(),
        jobs=jobs,
        read_job=read_job,
        timings=Timings(),
        disk=DiskMonitor(
            election_ticks=options.election_ticks, tick_seconds=options.tick_seconds, max_index_bytes=index_limit
        ),
        scheduler=ReadScheduler(options.read_budget, read_job, memory=environment.memory, groups=environment.scheduler),
    )


class _Inputs(NamedTuple):
    leadership: Leadership
    proposals: Proposals
    reads: LinearizableReads
    conf_changes: ConfChanges
    inbox: Inbox


def _build_inputs(runtime: _Runtime, membership: Membership) -> _Inputs:
    """Build the components of `driver/` that hold the inputs of Raft, and the calls that wait for their results."""
    node, environment, options = runtime.node, runtime.environment, runtime.options
    leadership = Leadership(
        node,
        runtime.wakeup.set,
        runtime.conditions.until,
        environment.scheduler,
        timeout_seconds=options.request_seconds,
        election_ticks=options.election_ticks,
    )
    proposals = Proposals(
        asyncio.get_running_loop(),
        node.id,
        environment.rng,
        runtime.timings,
        timeout_seconds=options.request_seconds,
        max_pending_bytes=options.max_pending_bytes,
        memory=environment.memory,
    )
    reads = LinearizableReads(
        node,
        environment.rng,
        runtime.timings,
        options.request_seconds,
        runtime.wakeup.set,
        environment.scheduler,
    )
    conf_changes = ConfChanges(
        node, membership, set_addresses=environment.set_addresses, on_removed=runtime.fail_stop.set_removed
    )
    inbox = Inbox(
        node,
        leadership,
        runtime.fail_stop,
        runtime.wakeup,
        max_delay_ticks=options.request_ticks,
        max_unapplied_bytes=environment.memory.limits.log_bytes,
        memory=environment.memory,
    )
    return _Inputs(leadership, proposals, reads, conf_changes, inbox)


class _Core(NamedTuple):
    tokens: SimpleTokens | JwtTokens
    lessor: Lessor
    state: ReplicatedState
    consensus: Consensus


def _build_core(
    runtime: _Runtime, inputs: _Inputs, store: Store, membership: Membership, headers: HeaderEncoder
) -> _Core:
    """Build `state/`, and `Consensus`, through which later components propose changes to that state."""
    node, environment, options = runtime.node, runtime.environment, runtime.options
    tokens = (
        SimpleTokens(TOKEN_TTL_SECONDS, asyncio.get_running_loop().time) if options.tokens is None else options.tokens
    )
    # Avoid the event loop's clock, which may stand still within an iteration: a renewed lease would expire early.
    lessor = Lessor(clock=environment.clock, slack_seconds=options.election_seconds)
    state = ReplicatedState(
        store,
        membership,
        Responder(
            inputs.proposals,
            headers,
            scheduler=runtime.scheduler,
            on_damage=runtime.fail_stop.fail,
            timings=runtime.timings,
            clock=environment.clock,
        ),
        tokens=tokens if isinstance(tokens, SimpleTokens) else None,
        lease_observer=lessor,
        on_conf_change=inputs.conf_changes.applied,
    )
    consensus = Consensus(
        node, state, inputs.proposals, inputs.reads, runtime.fail_stop, runtime.wakeup, runtime.conditions.until
    )
    return _Core(tokens, lessor, state, consensus)


class _Requests(NamedTuple):
    status: MemberStatus
    reader: KeyReader
    authenticator: Authenticator
    leases: LeaseManager
    renewal_access: RenewalAccess
    scrubber: Scrubber
    member_changes: MemberChanges
    reconciler: Reconciler
    standing: Standing
    prober: Prober
    rolling_restart: RollingRestart
    availability: Availability
    commit_lag: CommitLag


def _build_requests(runtime: _Runtime, inputs: _Inputs, core: _Core, headers: HeaderEncoder) -> _Requests:
    """Build the components that serve requests, and the scrubber, with which a membership change checks the store."""
    node, state, environment, options = runtime.node, core.state, runtime.environment, runtime.options
    status = MemberStatus(node, state.store, headers, inputs.conf_changes, runtime.disk, runtime.fail_stop)
    reader = KeyReader(
        state,
        core.consensus,
        status,
        runtime.scheduler,
        timings=runtime.timings,
        clock=environment.clock,
    )
    authenticator = Authenticator(
        state.auth,
        core.tokens,
        scheduler=runtime.environment.scheduler,
        propose=core.consensus.propose,
        linearizable=core.consensus.linearizable,
        passwords=PasswordChecker(environment.auth_threads, environment.auth_thread_count, options.bcrypt_cost),
    )
    forwarder = Forwarder(node, runtime.conditions.until, options.request_seconds)
    commit_lag = CommitLag(node)
    leases = LeaseManager(
        node,
        state.leases,
        core.lessor,
        propose=core.consensus.propose,
        linearizable=core.consensus.linearizable,
        apply_committed=core.consensus.apply_committed,
        peers=environment.peers,
        forwarder=forwarder,
        scheduler=runtime.scheduler,
        between_entries=state.between_entries,
        log_is_slow=commit_lag.is_high,
        counts=state.store.counts,
        rng=environment.rng,
        election_seconds=options.election_seconds,
    )
    renewal_access = RenewalAccess(
        state.auth,
        state.authorizer,
        authenticator,
        linearizable=core.consensus.linearizable,
        scheduler=runtime.scheduler,
        forwarder=forwarder,
        peers=environment.peers,
        call_seconds=2 * options.election_seconds,
    )
    scrubber = Scrubber(state.store, jobs=runtime.jobs, thread=environment.background_thread)
    member_changes = MemberChanges(
        node,
        state.membership,
        inputs.conf_changes,
        linearizable=core.consensus.linearizable,
        transfer_leadership=inputs.leadership.transfer_leadership,
        wake=runtime.wakeup.set,
        until=runtime.conditions.until,
        peers=environment.peers,
        forwarder=forwarder,
        is_connected=environment.is_connected,
        is_damaged=lambda: state.store.backend.damage is not None,
        index_bytes=lambda: min(index_bytes(state.store), environment.memory.limits.max_index_bytes),
        scrub=scrubber.scrub_now,
        rng=environment.rng,
        timeout_seconds=options.request_seconds,
        strict=options.strict_reconfig_check,
        max_learners=options.max_learners,
    )
    prober = Prober(node, state.membership, core.consensus.linearizable, environment.peers, environment.rng)
    restart = RollingRestart(node, prober, environment.peers, runtime.conditions.until, environment.rng)
    reconciler = Reconciler(
        node,
        state.membership,
        member_changes,
        prober,
        until=runtime.conditions.until,
        linearizable=core.consensus.linearizable,
        transfer_leadership=inputs.leadership.transfer_leadership,
        peers=environment.peers,
        forwarder=forwarder,
        max_learners=options.max_learners,
    )
    standing = Standing(state.membership)
    standing.subscribe(lambda: core.lessor.set_frozen(frozen=standing.successor is not None))
    availability = Availability(node, runtime.disk, lambda: state.index, options.request_ticks)
    return _Requests(
        status,
        reader,
        authenticator,
        leases,
        renewal_access,
        scrubber,
        member_changes,
        reconciler,
        standing,
        prober,
        restart,
        availability,
        commit_lag,
    )


class _Persistence(NamedTuple):
    quota: Quota
    space: DiskSpace
    compaction: CompactionTask
    outgoing: OutgoingSnapshots
    fetcher: EntryFetcher
    retired: RetiredLog
    writer: LogWriter
    flusher: Flusher
    reclaimer: Reclaimer
    maintenance: Maintenance


def _build_persistence(
    runtime: _Runtime, inputs: _Inputs, core: _Core, requests: _Requests, wal: Log, founding: Founding
) -> _Persistence:
    """Build `persistence/`, and the log writer, which compacts the log after a flush."""
    node, state, environment, options = runtime.node, core.state, runtime.environment, runtime.options
    space = DiskSpace(
        environment.volume,
        state.store,
        confirm=requests.member_changes.confirm_majority,
        thread=environment.background_thread,
    )
    compaction = CompactionTask(state.store, runtime.timings, clock=environment.clock, fail=runtime.fail_stop.fail)
    outgoing = OutgoingSnapshots(
        state.store,
        space=space,
        match_indexes=node.match_indexes,
        send_snapshot=environment.send_snapshot,
        report=inputs.inbox.snapshot_sent,
        fetch_value=ValueFetcher(node, environment.peers).fetch_value,
        thread=environment.background_thread,
    )
    fetcher = EntryFetcher(
        node,
        wal,
        state.store,
        just_installed=outgoing.just_installed,
        jobs=runtime.jobs,
        thread=environment.background_thread,
        fail_stop=runtime.fail_stop,
        wake=runtime.wakeup.set,
        memory=Holding(environment.memory),
    )
    retired = RetiredLog(node, wal, state.store, space, jobs=runtime.jobs, thread=environment.reclaim_thread)
    retention = LogRetention(
        node,
        snapshot_count=options.snapshot_count,
        catch_up_entries=options.catch_up_entries,
        memory=Holding(environment.memory),
    )
    writer = LogWriter(
        node,
        wal,
        retention,
        send=environment.send,
        jobs=runtime.jobs,
        thread=environment.wal_thread,
        fail_stop=runtime.fail_stop,
        wakeup=runtime.wakeup,
        timer=runtime.disk.log,
        clock=environment.clock,
        on_synced=runtime.timings.synced,
        on_compacted=state.membership.compact,
        on_retired=retired.grown,
        take_identity_suffix=founding.take_identity_suffix,
    )
    flusher = Flusher(
        state,
        when_durable=writer.when_durable,
        on_flushed=lambda index: writer.compact(index, disk_full=space.refuses_puts, sending=outgoing.holding(index)),
        jobs=runtime.jobs,
        thread=environment.flush_thread,
        fail_stop=runtime.fail_stop,
        disk=runtime.disk,
        max_bytes=environment.memory.limits.window_bytes,
        log_compaction_due=lambda index: retention.is_due(index, disk_full=space.refuses_puts),
        persist_commit=node.persist_commit,
        on_attempt=space.flush_ended,
    )
    reclaimer = Reclaimer(
        state.store,
        flusher,
        space=space,
        snapshot_refused=outgoing.pauses,
        jobs=runtime.jobs,
        thread=environment.reclaim_thread,
        flush_thread=environment.flush_thread,
        fail_stop=runtime.fail_stop,
        timings=runtime.timings,
    )
    quota = Quota(
        node,
        state.store,
        state.alarms,
        space,
        runtime.disk,
        propose=core.consensus.propose,
        linearizable=core.consensus.linearizable,
        max_bytes=options.quota_bytes,
        memory=environment.memory,
        reclaim=reclaimer.free_memory,
        jobs=runtime.jobs,
        thread=environment.wal_thread,
        fail_stop=runtime.fail_stop,
    )
    maintenance = Maintenance(
        state,
        reclaimer,
        space=space,
        fail_stop=runtime.fail_stop,
        until=runtime.conditions.until,
        wait_for_compaction=compaction.wait,
        jobs=runtime.jobs,
        thread=environment.background_thread,
        timings=runtime.timings,
        clock=environment.clock,
    )
    return _Persistence(quota, space, compaction, outgoing, fetcher, retired, writer, flusher, reclaimer, maintenance)


class _Appliers(NamedTuple):
    hub: WatchHub
    watches: Watches
    applier: Applier
    installer: SnapshotInstaller
    incoming: IncomingSnapshots


def _build_appliers(
    runtime: _Runtime, inputs: _Inputs, core: _Core, requests: _Requests, persistence: _Persistence
) -> _Appliers:
    """Build the components of `driver/` that change the state, by applying entries or by installing a snapshot."""
    node, state, environment, options = runtime.node, core.state, runtime.environment, runtime.options
    unsynced = Wakeup(runtime.fail_stop)
    hub = WatchHub(
        state.store,
        requests.status.header,
        on_unsynced=unsynced.set,
        rng=random.Random(environment.rng.getrandbits(64)),
        clock=environment.clock,
        is_catching_up=lambda: state.index < node.leader_commit,
        fragment_bytes=options.watch_fragment_bytes,
        memory=environment.memory,
    )
    watches = Watches(hub, unsynced, run_job=runtime.read_job, fail_stop=runtime.fail_stop, budget=options.watch_budget)
    applier = Applier(
        node,
        state,
        budget=options.apply_budget,
        watches=watches,
        run_job=runtime.read_job,
        held_back=persistence.flusher.falls_behind,
        after_flush=persistence.flusher.after_write,
        reads=inputs.reads,
        proposals=inputs.proposals,
        quota=persistence.quota,
        slow_seconds=options.slow_request_seconds,
        start_compaction=persistence.compaction.start,
        on_puts=runtime.scheduler.groups.applied,
        on_term=requests.leases.observe,
        fail_stop=runtime.fail_stop,
        wakeup=runtime.wakeup,
        clock=environment.clock,
    )

    def restored(previous: Backend) -> None:
        applier.discard()
        inputs.conf_changes.refresh()
        watches.store_replaced()
        inputs.proposals.entries_skipped(inputs.leadership.timeout_error)
        inputs.reads.applied(state.index)
        persistence.reclaimer.remove(previous)
        persistence.compaction.start()

    installer = SnapshotInstaller(
        state,
        persistence.writer,
        offer=inputs.inbox.offer_snapshot,
        on_received=environment.on_snapshot_received,
        on_restored=restored,
    )

    def accept(message: InstallSnapshot) -> SnapshotReceiver:
        persistence.quota.doubt()
        return receiver_beside(state.store, message)

    incoming = IncomingSnapshots(
        accept=accept,
        install=installer.install,
        space=persistence.space,
        memory=environment.memory,
        purpose=SNAPSHOT,
        thread=environment.background_thread,
        fail=runtime.fail_stop.fail,
    )
    return _Appliers(hub, watches, applier, installer, incoming)


class _Integrity(NamedTuple):
    consistency_checker: ConsistencyChecker
    repairs: Repairs


def _build_integrity(
    runtime: _Runtime, inputs: _Inputs, core: _Core, requests: _Requests, persistence: _Persistence
) -> _Integrity:
    """Build `integrity/`, which compares the state with other members and starts repairs."""
    node, state, environment = runtime.node, core.state, runtime.environment
    hashes = StateHashes(
        state, persistence.maintenance, core.consensus.propose, runtime.conditions.until, lambda: node.log.durable
    )
    consistency_checker = ConsistencyChecker(
        node,
        state.alarms,
        hashes,
        is_damaged=lambda: state.store.backend.damage is not None,
        wait_for_leader=inputs.leadership.wait,
        peers=environment.peers,
        propose=core.consensus.propose,
        fail=runtime.fail_stop.fail,
    )
    repairs = Repairs(
        node,
        state,
        hashes,
        consistency_checker,
        until=runtime.conditions.until,
        lasting_damage=requests.scrubber.lasting_damage,
        flusher=persistence.flusher,
        outgoing=persistence.outgoing,
        space=persistence.space,
        prepare_to_leave=partial(
            requests.availability.leave,
            inputs.leadership.transfer_leadership,
            inputs.proposals,
            runtime.conditions.until,
        ),
        stay=requests.availability.stay,
        transfer_leadership=inputs.leadership.transfer_leadership,
        in_thread=persistence.maintenance.in_thread,
        fail=runtime.fail_stop.fail,
    )
    return _Integrity(consistency_checker, repairs)


def _build_loops(
    runtime: _Runtime, inputs: _Inputs, core: _Core, requests: _Requests, persistence: _Persistence, appliers: _Appliers
) -> Ticker:
    """Build the rest of `driver/`: the ticker and the Ready loop, which call all other components."""
    node, state, environment, options = runtime.node, core.state, runtime.environment, runtime.options
    ticker = Ticker(
        node,
        runtime.disk,
        # Tick `availability` before `leadership`, because both can end the same watch. The first ends it with
        # LeaderChanged, after which etcd's client resumes it elsewhere; after NoLeader from the second, the client
        # gives up.
        (
            inputs.reads,
            requests.availability,
            inputs.leadership,
            inputs.inbox,
            requests.commit_lag,
            requests.leases,
            requests.reader.shared,
            persistence.quota,
            persistence.space,
            persistence.fetcher,
            persistence.retired,
            persistence.flusher,
            persistence.reclaimer,
            appliers.hub,
            RecoveryLog(node),
            runtime.conditions,
        ),
        stalled_leader=StalledLeaderPolicy(node),
        tick_seconds=options.tick_seconds,
        rng=environment.rng,
        proposals=inputs.proposals,
        timeout_error=inputs.leadership.timeout_error,
        update_addresses=inputs.conf_changes.update_addresses,
        fail_stop=runtime.fail_stop,
        wakeup=runtime.wakeup,
    )
    ready_loop = ReadyLoop(
        node,
        state,
        proposals=inputs.proposals,
        reads=inputs.reads,
        writer=persistence.writer,
        applier=appliers.applier,
        leadership=inputs.leadership,
        send=environment.send,
        is_connected=environment.is_connected,
        on_not_leading=persistence.outgoing.stop,
    )
    runtime.wakeup.subscribe(ready_loop.run)
    runtime.wakeup.subscribe(persistence.fetcher.run)
    runtime.wakeup.subscribe(runtime.conditions.check)
    return ticker
