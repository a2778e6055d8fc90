"""Builds the components of a replica and connects them: the one place that knows who receives what.

Each component is complete when it is passed to the next, so the order below is that of the dependencies. Calls in the
other direction go through subscriptions, such as that of the Ready loop to the `Wakeup`. docs/decisions/0019 lists
them.
"""

import asyncio
import random
from dataclasses import dataclass
from functools import partial

from raftkv.raft import InstallSnapshot, RaftNode
from raftkv.replica.api import ReplicaApi
from raftkv.replica.archive_source import Feed
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.consensus import Consensus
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
from raftkv.replica.driver.ticker import Ticker
from raftkv.replica.driver.watches import Watches
from raftkv.replica.environment import Environment, ReplicaOptions
from raftkv.replica.integrity.consistency import Comparisons
from raftkv.replica.integrity.repairs import Repairs
from raftkv.replica.integrity.scrubber import Scanner
from raftkv.replica.integrity.state_hashes import StateHashes
from raftkv.replica.integrity.value_fetcher import Borrower
from raftkv.replica.integrity.vote_exchange import VoteExchange
from raftkv.replica.persistence.alarm_owners import AlarmOwners
from raftkv.replica.persistence.compaction import CompactionTask
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.persistence.low_space import Shortage
from raftkv.replica.persistence.maintenance import Maintenance
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.persistence.reclaimer import Reclaimer
from raftkv.replica.persistence.snapshot_files import SnapshotReceiver
from raftkv.replica.persistence.snapshot_transfer import IncomingSnapshots, OutgoingSnapshots, receiver_beside
from raftkv.replica.requests.authentication import Authenticator
from raftkv.replica.requests.availability import Availability
from raftkv.replica.requests.key_reader import KeyReader
from raftkv.replica.requests.leases import LeaseManager
from raftkv.replica.requests.member_changes import MemberChanges
from raftkv.replica.requests.status import MemberStatus
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.runtime.timings import SlowRequestLog, Timings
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Components:
    """The finished components, for code that starts, stops, measures or simulates a member. No component receives
    this."""

    api: ReplicaApi
    """The components that the services see."""
    feed: Feed
    """What the continuous backup sees."""
    node: RaftNode
    state: ReplicatedState
    fail_stop: FailStop
    wakeup: Wakeup
    jobs: BackgroundJobs
    timings: Timings
    slow_requests: SlowRequestLog
    disk: DiskMonitor
    shortage: Shortage
    availability: Availability
    proposals: Proposals
    reads: LinearizableReads
    conf_changes: ConfChanges
    inbox: Inbox
    compaction: CompactionTask
    applier: Applier
    watches: Watches
    flusher: Flusher
    reclaimer: Reclaimer
    installer: SnapshotInstaller
    outgoing: OutgoingSnapshots
    incoming: IncomingSnapshots
    scanner: Scanner
    comparisons: Comparisons
    repairs: Repairs
    votes: VoteExchange
    ticker: Ticker


def connect(
    node: RaftNode,
    wal: Log,
    store: Store,
    membership: Membership,
    headers: HeaderEncoder,
    environment: Environment,
    options: ReplicaOptions,
) -> Components:
    """Build all components around a Raft node and the log and store that it was restarted from. Nothing runs yet."""
    loop, rng, clock, timeout = asyncio.get_running_loop(), environment.rng, environment.clock, options.request_seconds

    # Shared by all
    fail_stop = FailStop(node.id)
    wakeup = Wakeup(fail_stop)
    jobs = BackgroundJobs(fail_stop)
    read_job = partial(jobs.run, environment.read_threads)
    timings = Timings()
    slow_requests = SlowRequestLog(clock, options.slow_request_seconds)
    disk = DiskMonitor(election_ticks=options.election_ticks, tick_seconds=options.tick_seconds)

    # Calls that wait for Raft
    leadership = Leadership(node, wakeup.set, timeout_seconds=timeout, election_ticks=options.election_ticks)
    proposals = Proposals(
        loop, node.id, rng, timings, timeout_seconds=timeout, max_pending_bytes=options.max_pending_bytes
    )
    reads = LinearizableReads(node, rng, slow_requests, timings, timeout, wakeup.set)
    scheduler = ReadScheduler(options.read_budget, read_job)
    conf_changes = ConfChanges(
        node, membership, set_addresses=environment.set_addresses, on_removed=fail_stop.set_removed
    )
    inbox = Inbox(node, leadership, fail_stop, wakeup)

    # The replicated state
    tokens = SimpleTokens(TOKEN_TTL_SECONDS, loop.time) if options.tokens is None else options.tokens
    # A lease runs from its renewal, so it needs the clock that advances within an event loop iteration.
    lessor = Lessor(clock=clock, slack_seconds=options.election_seconds)
    state = ReplicatedState(
        store,
        membership,
        Responder(proposals, headers, scheduler=scheduler, on_damage=fail_stop.fail, timings=timings, clock=clock),
        tokens=tokens if isinstance(tokens, SimpleTokens) else None,
        lease_observer=lessor,
        on_conf_change=conf_changes.applied,
    )
    status = MemberStatus(node, store, headers, conf_changes, disk, fail_stop)
    consensus = Consensus(node, state, proposals, reads, fail_stop, wakeup)
    propose, linearizable = consensus.propose, consensus.linearizable

    # Requests
    reader = KeyReader(state, consensus, status, scheduler, timings=timings, slow_requests=slow_requests, clock=clock)
    unsynced = Wakeup(fail_stop)
    hub = WatchHub(
        store,
        status.header,
        on_unsynced=unsynced.set,
        rng=random.Random(rng.getrandbits(64)),
        clock=clock,
        fragment_bytes=options.watch_fragment_bytes,
        max_bytes=options.max_watch_bytes,
    )
    watches = Watches(hub, unsynced, run_job=read_job, fail_stop=fail_stop, budget=options.watch_budget)
    authenticator = Authenticator(
        state.auth,
        tokens,
        propose=propose,
        linearizable=linearizable,
        threads=environment.auth_threads,
        bcrypt_cost=options.bcrypt_cost,
    )
    leases = LeaseManager(
        node,
        state.leases,
        lessor,
        propose=propose,
        linearizable=linearizable,
        call_peer=environment.call_peer,
        scheduler=scheduler,
        between_entries=state.between_entries,
        counts=store.counts,
        rng=rng,
        election_seconds=options.election_seconds,
        timeout_seconds=timeout,
    )
    scanner = Scanner(store, jobs=jobs, thread=environment.background_thread)
    member_changes = MemberChanges(
        node,
        membership,
        conf_changes,
        linearizable=linearizable,
        transfer_leadership=leadership.transfer_leadership,
        wake=wakeup.set,
        call_peer=environment.call_peer,
        is_connected=environment.is_connected,
        is_damaged=lambda: store.backend.damage is not None,
        scan=scanner.scan_now,
        rng=rng,
        timeout_seconds=timeout,
        strict=options.strict_reconfig_check,
        max_learners=options.max_learners,
    )
    alarm_owners = AlarmOwners(node, state.alarms, propose=propose)
    quota = Quota(
        node,
        store,
        state.alarms,
        propose=propose,
        may_raise=alarm_owners.may_raise,
        max_bytes=options.quota_bytes,
        volume=environment.volume,
        jobs=jobs,
        thread=environment.wal_thread,
        fail_stop=fail_stop,
    )

    # The disk
    shortage = Shortage(
        node,
        store,
        quota,
        disk,
        volume=environment.volume,
        confirm=member_changes.confirm_majority,
        thread=environment.background_thread,
    )
    compaction = CompactionTask(store, timings, clock=clock, fail=fail_stop.fail)
    outgoing = OutgoingSnapshots(
        store,
        match_indexes=node.match_indexes,
        send=environment.send_snapshot,
        report=inbox.snapshot_sent,
        borrow=Borrower(node, environment.call_peer).borrow,
        thread=environment.background_thread,
    )
    retention = LogRetention(node, snapshot_count=options.snapshot_count, catch_up_entries=options.catch_up_entries)
    writer = LogWriter(
        node,
        wal,
        retention,
        send=environment.send,
        jobs=jobs,
        thread=environment.wal_thread,
        reclaim_thread=environment.reclaim_thread,
        fail_stop=fail_stop,
        wakeup=wakeup,
        timer=disk.log,
        clock=clock,
        on_synced=slow_requests.synced,
        on_compacted=membership.compact,
    )
    flusher = Flusher(
        state,
        on_flushed=lambda index: writer.compact(index, disk_full=quota.disk_full, sending=outgoing.holding(index)),
        jobs=jobs,
        thread=environment.flush_thread,
        fail_stop=fail_stop,
        disk=disk,
    )
    reclaimer = Reclaimer(
        store,
        flusher,
        fits=quota.fits,
        jobs=jobs,
        thread=environment.reclaim_thread,
        flush_thread=environment.flush_thread,
        fail_stop=fail_stop,
        timings=timings,
    )
    maintenance = Maintenance(
        state,
        reclaimer,
        fail_stop=fail_stop,
        wait_for_compaction=compaction.wait,
        jobs=jobs,
        thread=environment.background_thread,
        timings=timings,
        clock=clock,
    )

    # Changes of the state: entries and snapshots
    applier = Applier(
        node,
        state,
        budget=options.apply_budget,
        watches=watches,
        run_job=read_job,
        held_back=flusher.falls_behind,
        reads=reads,
        proposals=proposals,
        quota=quota,
        slow_requests=slow_requests,
        start_compaction=compaction.start,
        on_puts=scheduler.wrote,
        on_term=leases.observe,
        fail_stop=fail_stop,
        wakeup=wakeup,
        clock=clock,
    )

    def restored(previous: Backend) -> None:
        applier.discard()
        conf_changes.refresh()
        watches.store_replaced()
        proposals.entries_skipped(leadership.timeout_error)
        reads.applied(state.index)
        reclaimer.remove(previous)
        compaction.start()

    installer = SnapshotInstaller(
        state, writer, offer=inbox.offer_snapshot, on_received=environment.on_snapshot_received, on_restored=restored
    )

    def accept(message: InstallSnapshot) -> SnapshotReceiver:
        alarm_owners.doubt()
        return receiver_beside(store, message)

    incoming = IncomingSnapshots(
        accept=accept,
        install=installer.install,
        room=shortage.for_snapshot,
        thread=environment.background_thread,
        fail=fail_stop.fail,
    )

    availability = Availability(node, disk, lambda: state.index)

    # Damage
    hashes = StateHashes(state, maintenance, propose)
    comparisons = Comparisons(
        node,
        state.alarms,
        hashes,
        is_damaged=lambda: store.backend.damage is not None,
        wait_for_leader=leadership.wait,
        call_peer=environment.call_peer,
        propose=propose,
        fail=fail_stop.fail,
    )
    repairs = Repairs(
        node,
        state,
        hashes,
        comparisons,
        lasting_damage=scanner.lasting_damage,
        flusher=flusher,
        outgoing=outgoing,
        room=shortage.for_repair,
        prepare_to_leave=partial(availability.leave, leadership.transfer_leadership, proposals),
        stay=availability.stay,
        transfer_leadership=leadership.transfer_leadership,
        in_thread=maintenance.in_thread,
        fail=fail_stop.fail,
    )

    # What drives them
    ticker = Ticker(
        node,
        disk,
        # An outage ends watches with an error after which clients resume them, before `leadership` ends them for good.
        (reads, availability, leadership, leases, alarm_owners, quota, shortage, flusher, reclaimer, RecoveryLog(node)),
        stalled_leader=StalledLeaderPolicy(node),
        tick_seconds=options.tick_seconds,
        rng=rng,
        proposals=proposals,
        timeout_error=leadership.timeout_error,
        update_addresses=conf_changes.update_addresses,
        fail_stop=fail_stop,
        wakeup=wakeup,
    )
    ready_loop = ReadyLoop(
        node,
        state,
        proposals=proposals,
        reads=reads,
        writer=writer,
        applier=applier,
        leadership=leadership,
        send=environment.send,
        is_connected=environment.is_connected,
        on_not_leading=outgoing.stop,
    )
    wakeup.subscribe(ready_loop.run)

    api = ReplicaApi(
        consensus=consensus,
        state=state,
        status=status,
        reader=reader,
        scheduler=scheduler,
        quota=quota,
        hub=hub,
        authenticator=authenticator,
        leases=leases,
        leadership=leadership,
        member_changes=member_changes,
        maintenance=maintenance,
    )
    return Components(
        api=api,
        feed=Feed(node, state, propose=propose, linearizable=linearizable, flushed=flusher.flushed, jobs=jobs),
        node=node,
        state=state,
        fail_stop=fail_stop,
        wakeup=wakeup,
        jobs=jobs,
        timings=timings,
        slow_requests=slow_requests,
        disk=disk,
        shortage=shortage,
        availability=availability,
        proposals=proposals,
        reads=reads,
        conf_changes=conf_changes,
        inbox=inbox,
        compaction=compaction,
        applier=applier,
        watches=watches,
        flusher=flusher,
        reclaimer=reclaimer,
        installer=installer,
        outgoing=outgoing,
        incoming=incoming,
        scanner=scanner,
        comparisons=comparisons,
        repairs=repairs,
        votes=VoteExchange(node, fail_stop, wakeup),
        ticker=ticker,
    )
