"""Act: carries out the decisions of `raftkv.server.start`, until a member has data with which a replica can run.

After founding, joining, a repair or a restore, the member looks at its directory again, exactly as a new process would.
A crash at any point therefore leaves a case that the next start handles in the same way.
"""

import asyncio
import itertools
import logging
from dataclasses import replace
from functools import partial

from raftkv.pb.peer_pb2 import Description, KnownMembers, RejoinRequest
from raftkv.replica.runtime.failures import Removed
from raftkv.replica.state.membership import Membership
from raftkv.server.config import Config, StartError
from raftkv.server.config.settings import DEFAULT_PEER_URLS
from raftkv.server.datadir import markers
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import bootstrap, continue_from_store, force_new_cluster
from raftkv.server.datadir.host_names import with_listed_urls
from raftkv.server.datadir.identity import DataLost, Identity, derived_identity, ignored_settings
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.datadir.quarantine import Quarantine
from raftkv.server.member.host import Host, OpenData
from raftkv.server.member.peer_port import PeerPort
from raftkv.server.member.resource_scope import ResourceScope
from raftkv.server.member.states import CurrentState, State
from raftkv.server.repair import rejoin
from raftkv.server.repair.status import RepairStatus
from raftkv.server.repair.store_repair import StoreRepair, quarantine_differing_store
from raftkv.server.restore.offers import Offers
from raftkv.server.restore.prepared import PreparedRestore
from raftkv.server.start.cases import Action, Case
from raftkv.server.start.decision import Decision, decide, describe_loss, offers_in
from raftkv.server.start.directory import Directory, Files, look
from raftkv.server.start.registration import ASK_SECONDS
from raftkv.server.start.survey import Survey, Surveyor
from raftkv.store.engine import StoreDamaged
from raftkv.system.backoff import Backoff
from raftkv.system.failpoints import failpoint
from raftkv.transport.peer.client import PeerClient
from raftkv.transport.peer.histories import FOUNDED, history_id
lazy from raftkv.server.restore.restorer import Restorer
lazy from raftkv.server.start.archive_check import ArchiveCheck

logger = logging.getLogger(__name__)

PAUSE_SECONDS = (0.05, 0.5)
"""Shortest and longest pause between two surveys."""
QUIET_SECONDS = 3.0
"""Time for which a starting member waits without saying why, because its peers are usually starting too."""
MARKER_RETRY_SECONDS = 1.0
"""Pause between attempts to write a marker file."""
_GOALS = {Case.ARCHIVED: "for an operator", Case.ARCHIVE_NOT_LISTED: "for the archive"}


class Refused(StartError):
    """The decision to refuse a start."""

    def __init__(self, decision: Decision) -> None:
        super().__init__(decision.reason)
        self.case = decision.case


class Starter:
    """Takes a member from its directory, whatever that holds, to open data."""

    def __init__(
        self,
        config: Config,
        host: Host,
        scope: ResourceScope,
        peer_port: PeerPort,
        current: CurrentState,
        repairs: RepairStatus,
    ) -> None:
        """Create the starter of one process, whose data directory is locked.

        Args:
            scope: collects the open resources. It is ended before each look at the directory.
            peer_port: answers the other members meanwhile.
            current: updated with each change of state, and with the reason for waiting.
            repairs: updated with each repair, for metrics.
        """
        self._config = config
        self._data_dir = DataDir(config.data_dir)
        self._host = host
        self._scope = scope
        self._peer_port = peer_port
        self._current = current
        self._repairs = repairs
        self._is_first_look = True

    async def start(self, failure: BaseException | None = None) -> OpenData:
        """Look, ask, decide and act until the data is open. `failure` is what has ended the last replica.

        Raises:
            StartError: the start is refused.
            ConflictingHistories: a repair has found committed entries that the others lack.
            OSError, WalError: the disk fails.
        """
        if self._is_first_look:
            may_force = partial(
                markers.may_force, self._host.disk, self._data_dir, given=self._config.force_new_cluster
            )
            self._config = replace(self._config, force_new_cluster=await self._host.blocking(may_force))
        try:
            return await self._until_open(failure)
        except StartError:
            # Files or flags can be refused before the decision on --force-new-cluster.
            if self._config.force_new_cluster:
                await self._host.blocking(partial(markers.use_up_force, self._host.disk, self._data_dir))
            raise

    async def _until_open(self, failure: BaseException | None) -> OpenData:
        host = self._host
        while True:
            if not self._is_first_look:
                await self._scope.end()
            if self._current.state not in (State.STARTING, State.RESTORING):
                host.collect_garbage()
                await host.accept_clients()
            files = Files()
            self._scope.closing.callback(files.close)
            await host.blocking(partial(self._repairs.count, Quarantine(host.disk, self._data_dir.path)))
            directory = await host.blocking(partial(look, self._config, host, files, failure))
            try:
                data, failure = await self._decide_and_act(directory, files), None
            except Removed:
                data, failure = None, Removed()
            self._is_first_look = False
            if data is not None:
                return data

    async def _decide_and_act(self, directory: Directory, files: Files) -> OpenData | None:
        """Ask and decide until an action is complete. Return None if it has changed the directory."""
        host, restorer = self._host, None
        if directory.empty:
            self._config = await with_listed_urls(self._config, host.look_up)
            if self._config.restore_from:
                prepared = PreparedRestore(host.disk, self._data_dir, host.segment_bytes)
                restorer = Restorer(self._config, prepared, directory.offer, host, self._current.wait_for)
                self._current.enter(State.RESTORING)
        peers = PeerClient(host.caller())
        surveyor = Surveyor(self._config, directory, peers, self._peer_port.callers, host.look_up)
        archive = self._check_archive(directory)
        describe = partial(self._describe, directory, restorer, archive)

        async def ask() -> Survey:
            return replace(await surveyor.ask(), own=describe(), timelines=archive.timelines if archive else ())

        async def ask_for_offers() -> Offers:
            return offers_in(self._config, await ask())

        survey, backoff, decision = None, Backoff(*PAUSE_SECONDS), Decision(Case.NOT_ASKED)
        while True:
            previous, decision = decision, decide(self._config, directory, survey)
            await self._note(decision, directory)
            match decision.case.action:
                case Action.OPEN:
                    return await host.blocking(partial(self._open, files, force=decision.case is Case.FORCED))
                case Action.FOUND | Action.JOIN:
                    assert decision.identity is not None
                    if archive and decision.case is Case.NEW_CLUSTER:
                        archive.warn_if_not_listed()
                    await self._create(directory, files, decision.identity, decision.known)
                    return None
                case Action.REPLACE:
                    assert survey is not None
                    if await self._replace(decision, directory, files, survey, peers):
                        return None
                case Action.REPAIR:
                    await self._repair(directory, files, surveyor)
                    return None
                case Action.RESTORE:
                    assert restorer is not None
                    if await restorer.restore(decision.token, ask_for_offers):
                        return None
                    directory.offer = restorer.offer
                case Action.WAIT:
                    if survey and self._shows_reason(decision.case, previous.case, survey):
                        self._current.wait_for(decision.reason, _GOALS.get(decision.case, ""))
                case Action.REFUSE:
                    raise Refused(decision)
            if survey is None:
                await self._peer_port.serve_without_replica(describe)
            else:
                await asyncio.sleep(backoff.next_delay())
            survey = await ask()

    def _check_archive(self, directory: Directory) -> ArchiveCheck | None:
        """Begin to list --backup-url, if this member has one and may found a cluster."""
        config = self._config
        may_found = directory.empty and not directory.took_part and config.initial_cluster_state == "new"
        if not may_found or config.restore_from or config.backup_url in ("", "none"):
            return None
        archive = ArchiveCheck(self._host.open_bucket(config.backup_url), self._host.repair_thread())
        self._scope.task(archive.run())
        return archive

    def _shows_reason(self, case: Case, previous: Case, survey: Survey) -> bool:
        """Return whether the operator should learn why this member waits."""
        if case is Case.ARCHIVED:
            # Faster founders may have begun the timeline after they had answered. A survey that began later shows that.
            return previous is Case.ARCHIVED
        return survey.seconds >= QUIET_SECONDS or self._current.state is not State.STARTING

    def _describe(self, directory: Directory, restorer: Restorer | None, archive: ArchiveCheck | None) -> Description:
        """Return what this member answers to the surveys of others while it decides."""
        if restorer is not None:
            return Description(restore=restorer.shown, unsure=True)
        if directory.empty and not directory.took_part:
            founds = self._config.initial_cluster_state == "new"
            identity = derived_identity(self._config).message() if founds else None
            return Description(identity=identity, empty=True, archive=archive.state if archive else None)
        return Description(identity=directory.identity.message() if directory.identity else None, unsure=True)

    async def _note(self, decision: Decision, directory: Directory) -> None:
        """Record what a decision has revealed, and enter the state that goes with it."""
        case, config = decision.case, self._config
        if config.force_new_cluster:
            if directory.identity and case in (Case.NOT_ASKED, Case.FORCE_DELAYED):
                return
            self._config = replace(config, force_new_cluster=False)
            if case is not Case.FORCED:
                await self._host.blocking(partial(markers.use_up_force, self._host.disk, self._data_dir))
            if case not in (Case.FORCED, Case.FORCE_IMPOSSIBLE):
                why = (
                    "a running leader lists a member at this URL"
                    if directory.identity
                    else "this member has no log to continue"
                )
                markers.warn_of_ignored_force(self._data_dir, why)
        lost = directory.lost or DataLost(describe_loss(config, directory))
        if decision.proof and directory.empty and not directory.took_part:
            await self.write_marker(DataLost(decision.proof))
            directory.took_part = True
        if (state := _state_in(case, directory)) and state is not self._current.state:
            self._current.enter(state, None if state is State.RESTORING else lost)
            await self._host.accept_clients()

    async def write_marker(self, error: BaseException) -> None:
        """Write the marker file for an error, retrying until that succeeds.

        If the member exited without the file, a restart would use the wrong data again.
        """
        for attempt in itertools.count():
            try:
                return await self._host.blocking(partial(markers.write_marker, self._host.disk, self._data_dir, error))
            except OSError as failure:
                if not attempt:
                    logger.error(
                        "cannot mark the data as unusable: %s. Retrying until that succeeds. Repair the disk, and do "
                        "not restart this member until then, because it would use that data again",
                        failure,
                    )
            await asyncio.sleep(MARKER_RETRY_SECONDS)
        return None

    # The actions

    def _open(self, files: Files, *, force: bool) -> OpenData:
        """Complete or undo what a crash has interrupted, and carry out --force-new-cluster. Blocks."""
        assert files.log is not None
        assert files.store is not None
        (wal, contents), store, disk = files.log, files.store, self._host.disk
        membership, known_peers = Membership(store), KnownPeers(disk, self._data_dir.path)
        if self._is_first_look:
            for warning in ignored_settings(self._config, Identity.decode(contents.identity), membership.members):
                logger.warning(warning)
            if self._config.restore_from:
                logger.info("--restore-from is ignored, because this member has data")
        wal.repair()
        store.backend.tidy()
        known_peers.repair(membership, contents)
        continue_from_store(wal, contents, store)
        if force:
            force_new_cluster(self._config, wal, contents, self._host.rng)
            markers.remove_markers(disk, self._data_dir)
            # This comes last, so that a crash repeats the forced start. Nothing has been served in between.
            markers.use_up_force(disk, self._data_dir)
        identity = Identity.decode(contents.identity)
        successor = markers.read_successor(disk, self._data_dir, identity.history)
        return OpenData(identity, wal, contents, store, membership, known_peers, self._data_dir, successor)

    async def _create(self, directory: Directory, files: Files, identity: Identity, known: KnownMembers) -> None:
        config, disk, data_dir, segment_bytes = self._config, self._host.disk, self._data_dir, self._host.segment_bytes
        if config.restore_from:
            logger.warning("--restore-from is ignored, because cluster %x is running", identity.cluster_id)
        if not identity.history and len(known.initial_members) == 1 and not known.members:
            # A sole founder has nobody to agree with. Without an ID, it would accept the leader of an earlier founding.
            identity = replace(identity, history=history_id(FOUNDED, self._host.rng.randbytes(8)))
        for warning in ignored_settings(config, identity, ()):
            logger.warning(warning)

        def create() -> None:
            files.close()
            if directory.empty and data_dir.has_log(disk):
                raise StartError(f"data has appeared in {config.data_dir} while this member waited: start it again")
            PreparedRestore(disk, data_dir).discard()
            if not directory.empty:
                rejoin.quarantine_old_files(disk, data_dir, describe_loss(config, directory), known, segment_bytes)
            failpoint("rejoin-moved")
            bootstrap(disk, data_dir, identity, known, segment_bytes)

        await self._host.blocking(create)
        if self._current.state is State.WAITING:
            logger.warning("member %s (%x) has been added, and joins its cluster", config.name, identity.member_id)

    async def _replace(
        self, decision: Decision, directory: Directory, files: Files, survey: Survey, peers: PeerClient
    ) -> bool:
        """Get a new ID from the leader, and create its data. Return False if this leader cannot give one."""
        config, cluster = self._config, decision.identity
        assert cluster is not None
        request = RejoinRequest(cluster_id=cluster.cluster_id, history=cluster.history, name=config.name)
        if directory.identity:
            request.former_id = directory.identity.member_id
        # --initial-advertise-peer-urls may be omitted after the first start. Do not send its default as our URL.
        if not request.former_id or config.initial_advertise_peer_urls != DEFAULT_PEER_URLS:
            request.peer_urls.extend(survey.spelled(config.initial_advertise_peer_urls))
        response = await rejoin.ask_leader(config, peers, decision.leader, request, self._current.wait_for)
        if not response.member_id:
            return False
        failpoint("rejoin-committed")
        await self._create(directory, files, replace(cluster, member_id=response.member_id), response.known)
        failpoint("rejoin-created")
        logger.warning("member %s (%x) has rejoined as a learner", config.name, response.member_id)
        return True

    async def _repair(self, directory: Directory, files: Files, surveyor: Surveyor) -> None:
        """Try to replace the store. If no member provides one, the old store is still there."""
        host, data_dir, damage = self._host, self._data_dir, directory.damage
        if damage is not self._current.cause:
            self._current.enter(State.REPAIRING, damage)
            await host.accept_clients()
        if not isinstance(damage, StoreDamaged):
            # The store differs from the majority's. The next look finds it missing, which begins an ordinary repair.
            await host.blocking(files.close)
            quarantine = partial(quarantine_differing_store, host.disk, data_dir, str(damage))
            logger.warning("the store that differed is quarantined in %s", await host.blocking(quarantine))
            return

        async def ask() -> dict[str, Description]:
            clusters = (await surveyor.ask(ASK_SECONDS)).clusters
            return {url: answer for one in clusters for url, answer in one.answers.items()}

        assert files.log is not None
        wal, contents = files.log
        logger.warning("%s; fetching a store from another member", damage.problem)
        await host.blocking(wal.repair)
        known_peers = await host.blocking(partial(KnownPeers, host.store_disk, data_dir.path))
        repair = StoreRepair(
            damage,
            host.store_disk,
            data_dir,
            wal,
            contents,
            known_peers=known_peers,
            ask=ask,
            call=host.caller(),
            thread=host.repair_thread(),
            volume=host.volume,
            memory=host.memory,
        )
        self._scope.closing.push_async_callback(repair.close)
        self._repairs.attempt(repair.space)
        await self._peer_port.serve_without_replica(repair.describe, repair.methods)
        if await repair.run():
            self._repairs.repaired()


def _state_in(case: Case, directory: Directory) -> State | None:
    """Return the state of a member that waits or rejoins; None if it stays as it is."""
    if case in (Case.NO_LEADER, Case.REPLACEABLE):
        return State.REJOINING
    if case in (Case.NOT_ADDED, Case.TAKEN):
        return State.WAITING
    if case is Case.RESTORE_BLOCKED or case.action is Action.RESTORE:
        return State.RESTORING
    if case in (Case.NOT_ASKED, Case.NO_ANSWER) and directory.removed:
        return State.WAITING
    if (case is Case.NOT_ASKED and directory.lost) or (case is Case.NO_ANSWER and directory.took_part):
        return State.REJOINING
    return None
