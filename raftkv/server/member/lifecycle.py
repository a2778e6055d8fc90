"""The life of a member: one state machine, which real members and the simulation both run.

Normally a member opens its data once, and its replica runs until the member is stopped. If the replica fails because of
its data or its removal, the member begins again like a new process (`raftkv.server.member.starter`).
"""

import asyncio
import contextlib
import logging
import os
from dataclasses import replace
from functools import partial

from raftkv import errors
from raftkv.pb.rpc_pb2 import Member
from raftkv.raft import ConflictingHistories, LostEntries
from raftkv.replica.persistence.compaction import AutoCompactor
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.failures import Removed, StateDiffers, explain_conflict
from raftkv.server.assembly import replica_options
from raftkv.server.config import Config, StartError
from raftkv.server.datadir import markers
from raftkv.server.datadir.data_dir import disk_error
from raftkv.server.datadir.identity import Identity
from raftkv.server.member.host import Host
from raftkv.server.member.launcher import launch
from raftkv.server.member.peer_port import PeerPort
from raftkv.server.member.publishing import confirm_cluster_versions, publish
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.starter import Starter
from raftkv.server.member.states import START_WAIT_SECONDS, CurrentState, State
from raftkv.server.repair.status import RepairStatus
from raftkv.server.start.directory import Directory
from raftkv.server.start.survey import Surveyor
from raftkv.store.engine import StoreDamaged
from raftkv.store.wal import WalError
from raftkv.transport.peer.client import PeerClient
lazy from raftkv.server.member.timers import ResumedTimers

logger = logging.getLogger(__name__)

HEALTHY_SECONDS = 60.0
"""Time after which a replica counts as healthy. Repairs that follow each other more closely are slowed down."""
PROMPT_REPAIRS = 3
"""Number of consecutive repairs that begin without a delay."""
MAX_REPAIR_PAUSE_SECONDS = 600.0
SAVE_SECONDS = 1.0
"""Maximum time by which saving the timers delays the transfer of leadership at a stop."""
_REMOVED = "this member has been removed from its cluster"


class MemberLifecycle:
    """Takes one member through its states.

    Invariants:
    1. `replica` is set while the member is joining, catching up, serving, draining or superseded, and in no other
       state.
    2. A problem that the next start could not find again is marked on disk before the state changes.
    3. The member is serving or draining only once `replica` has applied a read index that it has requested itself.
    """

    def __init__(
        self,
        config: Config,
        host: Host,
        scope: ResourceScope,
        peer_port: PeerPort,
        current: CurrentState,
        repairs: RepairStatus,
    ) -> None:
        """Describe a member that is starting, and has locked its data directory. `live` runs it.

        Args:
            scope: collects the open resources. The caller ends it after `live` has returned or was cancelled.
            peer_port: serves the other members.
            current: updated with each change of state.
            repairs: updated with each repair, for metrics.
        """
        self._config = config
        self._host = host
        self._scope = scope
        self._current = current
        self._repairs = repairs
        self._peer_port = peer_port
        self._starter = Starter(config, host, scope, peer_port, current, repairs)
        self._identity: Identity | None = None
        self._timers: ResumedTimers | None = None
        # This imports the class now, because a repair may delay the replica until a deployment has deleted the file.
        self._timers_class = ResumedTimers if config.resume_timers else None
        self._stopping = False
        self._relapses = 0
        """Number of replicas in a row that have stopped before they counted as healthy."""
        self._wait_until = 0.0
        """Time until which connections to the client port may wait, on the event loop's clock."""
        self._caught_up = asyncio.Event()
        """Set once the current replica has applied its first read index."""
        self.replica: Replica | None = None
        self.started = asyncio.Event()
        """Set once the first replica runs."""
        self.ready = asyncio.Event()
        """Set once the member has caught up since its start, and has published its name."""
        self.removed = asyncio.Event()
        """Set once the member has been removed from its cluster. The caller should stop it then."""

    @property
    def identity(self) -> Identity:
        """IDs of the cluster and of this member, known once it has started."""
        assert self._identity is not None, "the data has not been opened"
        return self._identity

    def prepare_to_stop(self) -> None:
        """Let the next problem stop the member, instead of beginning a repair or a rejoin."""
        self._stopping = True

    async def save_timers(self) -> None:
        """In an embedded member, save the timers for the next start."""
        if self._timers is not None and self.replica is not None and not self.replica.fail_stop.stopped:
            await asyncio.wait([self._scope.task(self._timers.save())], timeout=SAVE_SECONDS)

    async def live(self) -> BaseException:
        """Run the member until a problem stops it, and return the problem. A refusal to start is a StartError."""
        self._wait_until = asyncio.get_running_loop().time() + START_WAIT_SECONDS
        cause: BaseException | None = None
        while True:
            try:
                state, cause = await self._serve(await self._start(cause))
            except ConflictingHistories as error:
                await self._starter.write_marker(error)
                state, cause = State.STOPPED, StartError(explain_conflict(str(error)))
            except WalError as error:
                state, cause = State.STOPPED, StartError(f"{error}: check the disk and its free space")
            except OSError as error:
                state, cause = State.STOPPED, disk_error(error, os.path.abspath(self._config.data_dir))
            except Exception as error:
                state, cause = State.STOPPED, error
            if state is State.STOPPED or self._stopping:
                self._current.enter(State.STOPPED, cause)
                return cause
            # Drop the traceback and chained errors, whose frames would keep the previous replica and store in memory.
            cause.__traceback__ = cause.__context__ = cause.__cause__ = None
            self._current.enter(state, cause)
            self.replica = self._timers = None

    async def _start(self, failure: BaseException | None) -> Replica:
        data = await self._starter.start(failure)
        self._identity = data.identity
        return await launch(data, self._host, self._scope, self._peer_port)

    def _after_failure(self, replica: Replica) -> State:
        """Return the state in which the process goes on after its replica has failed, until the starter decides."""
        error = replica.fail_stop.failed.result()
        if isinstance(error, StoreDamaged | StateDiffers) and len(replica.state.membership.peers) > 1:
            return State.REPAIRING
        if isinstance(error, LostEntries) and self._config.auto_rejoin:
            return State.REJOINING
        return State.WAITING if isinstance(error, Removed) else State.STOPPED

    # Joining, catching up, serving and draining

    async def _serve(self, replica: Replica) -> tuple[State, BaseException]:
        """Serve with a replica until it fails. Return the next state, and the failure."""
        clock = asyncio.get_running_loop().time
        began, self.replica = clock(), replica
        self._caught_up.clear()
        self._repairs.returned()
        self._current.enter(State.JOINING if lacks_data(replica) else State.CATCHING_UP)
        replica.components.availability.subscribe(lambda _: self._follow(replica))
        replica.api.standing.subscribe(partial(self._follow, replica))
        if replica.api.standing.successor:
            self._follow(replica)
        replica.fail_stop.subscribe(partial(self._drain_before_leaving, replica))
        stay_seconds = min(2.0 ** min(max(0, self._relapses - PROMPT_REPAIRS), 10) - 1, MAX_REPAIR_PAUSE_SECONDS)
        self._start_tasks(replica, stay_seconds)
        await self._start_timers(replica)
        self._host.serve_clients(replica)
        # Joining usually takes less than `START_WAIT_SECONDS`, so let connections wait for it.
        seconds = max(0.0, self._wait_until - clock())
        if not await replica.until(lambda: not lacks_data(replica) or replica.fail_stop.stopped, seconds):
            logger.info("this member serves no data until it has caught up with its cluster")
        await self._host.accept_clients()
        self.started.set()

        error = await asyncio.shield(replica.fail_stop.failed)
        if markers.needs_marker(error):
            # Hold calls back explicitly, because a failed replica would still answer serializable reads.
            self._current.withhold_data("this member has found that its data is wrong")
            await self._starter.write_marker(error)
        self._relapses = self._relapses + 1 if clock() - began < HEALTHY_SECONDS + stay_seconds else 0
        return self._after_failure(replica), error

    def _follow(self, replica: Replica) -> None:
        """Enter the state that the replica is in now."""
        current = self._current
        # Another state would end `withhold_data`.
        is_leaving = current.refuses_all or (current.absence and replica.fail_stop.failed.done())
        if replica is not self.replica or (is_leaving and not current.superseded):
            return
        if replica.api.standing.successor:
            current.enter(State.SUPERSEDED)
        elif current.state in (State.JOINING, State.SUPERSEDED) and lacks_data(replica):
            current.enter(State.JOINING)
        elif not self._caught_up.is_set():
            current.enter(State.CATCHING_UP)
        else:
            current.serve(replica.components.availability.problem, replica.components.availability.outage)

    def _drain_before_leaving(self, replica: Replica) -> None:
        """Drain clients from a replica that has just failed, unless the process exits at once."""
        following = self._after_failure(replica)
        if following is State.WAITING:
            self._current.withhold_data(_REMOVED, refuse_all=True)
        elif following is not State.STOPPED or markers.needs_marker(replica.fail_stop.failed.result()):
            replica.components.availability.damaged()

    def _start_tasks(self, replica: Replica, stay_seconds: float) -> None:
        """Start the background tasks of a replica.

        During the first `stay_seconds`, the replica stops for a repair only if it cannot serve with the damage.
        """
        config, api, task = self._config, replica.api, self._scope.task
        task(self._catch_up(replica))
        task(self._publish(replica))
        task(self._finish_joining(replica))
        task(self._end_if_removed(replica))
        if config.auto_rejoin:
            task(self._notice_removal(replica))
        checker, scrubber = replica.components.consistency_checker, replica.components.scrubber
        task(checker.follow())
        task(checker.run(at_start=config.initial_corrupt_check, interval_seconds=config.corrupt_check_time_seconds))
        task(
            scrubber.run(interval_seconds=config.scrub_interval_seconds, bytes_per_second=config.scrub_bytes_per_second)
        )
        task(replica.components.repairs.leave_when_damaged(stay_seconds))
        task(api.member_changes.promote_learners())

    async def _start_timers(self, replica: Replica) -> None:
        """Start automatic compaction. In an embedded member, first continue it and the leases from the last run."""
        config, propose = self._config, replica.api.consensus.propose
        mode, retention = config.auto_compaction_mode, config.auto_compaction_retention
        compactor = AutoCompactor(replica.node, replica.state.store, propose, mode, retention)
        if self._timers_class is not None:
            timers = self._timers_class(config.data_dir, self._host, replica, compactor)
            await timers.catch_up()
            self._timers = timers
            self._scope.task(timers.run())
            # Such a member is embedded, and idle for most of its life.
            replica.components.ticker.rest_when_idle(lambda: len(replica.state.leases) > 0)
        self._scope.task(compactor.run(paused=lambda: replica.api.standing.successor))

    async def _catch_up(self, replica: Replica) -> None:
        """Apply all that was committed before this replica started (dissertation section 6.4).

        A read index that takes longer than a request to apply is requested again, because it has become old itself.
        """
        while not self._caught_up.is_set():
            await replica.api.leadership.wait()
            # Renewals can be passed on now.
            self._follow(replica)
            with contextlib.suppress(errors.Timeout):
                await replica.api.consensus.linearizable()
                # Otherwise the streams that have waited for this moment could get `no leader`.
                replica.components.availability.reached_quorum()
                self._caught_up.set()
        self._follow(replica)

    async def _publish(self, replica: Replica) -> None:
        await publish(self._config, replica, self._host.version)
        await self._caught_up.wait()
        await replica.until(lambda: not replica.api.standing.successor, lazy=True)
        self._follow(replica)
        # Scripts and test containers wait for this phrase of etcd.
        logger.info("ready to serve client requests")
        self.ready.set()
        await confirm_cluster_versions(replica)

    async def _finish_joining(self, replica: Replica) -> None:
        await replica.until(lambda: not lacks_data(replica))
        self._follow(replica)

    async def _end_if_removed(self, replica: Replica) -> None:
        await asyncio.shield(replica.fail_stop.removed)
        if self._config.auto_rejoin:
            replica.fail_stop.fail(Removed())
        else:
            self._current.withhold_data(_REMOVED, refuse_all=True)
            self.removed.set()

    async def _notice_removal(self, replica: Replica) -> None:
        """While there is no leader, ask the others whether this member has been removed or replaced.

        They usually say so when they refuse its messages. If they all have new IDs, they only report a wrong recipient.
        """
        config, membership, peers = self._config, replica.state.membership, PeerClient(self._host.caller())
        while True:
            await replica.until(lambda: not replica.node.leader, lazy=True)
            await asyncio.sleep(replica_options(config).request_seconds)
            if not replica.node.leader:
                identity = replace(self.identity, history=self.identity.authenticator(membership).history)
                own = Directory(identity=identity, members=[Member(peerURLs=one) for one in membership.peers.values()])
                survey = await Surveyor(config, own, peers, self._peer_port.callers, self._host.look_up).ask()
                if any(identity.member_id in one.known.removed for one in survey.clusters):
                    replica.fail_stop.set_removed()


def lacks_data(replica: Replica) -> bool:
    """Return whether a replica has never caught up with its cluster, so that its store may be empty."""
    return replica.state.membership.is_joining(replica.node.id)
