"""--auto-rejoin: a member whose data is lost asks the leader for a new ID (docs/decisions/0028).

1. `Rejoiner.replace` asks until the leader has committed the replacement. It does not touch the disk.
2. `start_anew` moves the old files aside, and creates the data of the new member.

After a crash before the new log exists, the data is still lost, and both steps begin again.

With --wait-to-join, a member that the cluster does not list uses `Rejoiner.wait_until_added` as its first step
(docs/decisions/0039).
"""

import asyncio
import dataclasses
import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence

from google.protobuf.message import DecodeError

from raftkv.pb.log_pb2 import Lineage
from raftkv.pb.peer_pb2 import KnownMembers, MembersRequest, RejoinRequest, RejoinResponse
from raftkv.protocol.status import StatusError
from raftkv.replica.requests.replacement import listed_at
from raftkv.replica.state.membership import Membership, stored_members
from raftkv.server.assembly import replica_options
from raftkv.server.config.settings import DEFAULT_PEER_URLS, Config, StartError
from raftkv.server.datadir import known_peers
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import bootstrap, open_store
from raftkv.server.datadir.identity import DataLost, Identity, NotAMember, TookPart
from raftkv.server.datadir.quarantine import DIFFERED, LOST, Quarantine
from raftkv.server.recovery import markers
from raftkv.server.recovery.join import all_members, check_cluster_version, check_never_started
from raftkv.server.recovery.rejoin_check import check_rejoin
from raftkv.server.recovery.repair import quarantine_differing_store
from raftkv.store.engine import MANIFEST, StoreDamaged, UnsupportedFormat, read_tables
from raftkv.store.wal.log import SEGMENT_BYTES
from raftkv.system.disk import Disk
from raftkv.system.failpoints import failpoint
from raftkv.transport.peer.authentication import LogThrottle
from raftkv.transport.peer.client import CallUrl
from raftkv.transport.peer.paths import MEMBERS, REJOIN

logger = logging.getLogger(__name__)

Spell = Callable[[Sequence[str], Sequence[str]], Awaitable[Sequence[str]]]
"""Takes URLs and known URLs, and replaces each of the former with a known URL of the same address, if any."""

LOG_SECONDS = 10.0
"""Interval at which an unchanged reason for waiting is logged."""
CALLERS_SECONDS = 2.0
"""Time within which running members try again to open their streams to this one."""
ADDED_POLL_SECONDS = 0.5
"""Interval at which a waiting member checks whether it has been added."""
_CALL_ERRORS = (StatusError, OSError, DecodeError)
_ADD = "Add one with `raftctl member reconcile`, or stop this process"
_TAKEN = "Stop this process if that member runs elsewhere. If its data is lost, remove it, and add it again"
_NO_MAJORITY = (
    "Nothing has been deleted. Start the other members. If this member's data was only moved or not mounted, stop the "
    "member, put the data back in place of its --data-dir (never an older copy), and start it again. If a majority is "
    "lost for good, stop all members, move their data away, and restore a backup (--restore-from; in the Helm chart, "
    "restore.from). If members have separate flags, unlike in the chart, you can instead restart one that has its data "
    "with --force-new-cluster"
)


class RejoinRefused(StartError):
    """The member cannot rejoin: it was removed, another process runs in its place, or it knows no other member."""


async def _as_given(urls: Sequence[str], known: Sequence[str]) -> Sequence[str]:
    return urls


def _has_successor(member: int, lineages: Iterable[Lineage]) -> bool:
    return any(member in lineage.predecessors for lineage in lineages)


class Rejoiner:
    """Finds the cluster of a member without usable data, and asks the leader to give that member a new ID."""

    def __init__(
        self, config: Config, call: CallUrl, hints: Callable[[], Iterable[str]] = tuple, spell: Spell = _as_given
    ) -> None:
        """Prepare to look for members at the URLs in --initial-cluster, in `hints`, and in any response.

        Args:
            config: the member's settings.
            call: calls another member by its URL.
            hints: returns further peer URLs to try.
            spell: translates this member's URLs into the equivalent ones in a member list.
        """
        self._config = config
        self._call = call
        self._hints = hints
        self._spell = spell
        self._options = replica_options(config)
        self._own = {*config.initial_advertise_peer_urls, *dict(config.initial_cluster).get(config.name, ())}
        self._urls = {url for _, urls in config.initial_cluster for url in urls}
        self._log = LogThrottle(LOG_SECONDS)

    async def check_first_start(self) -> None:
        """Check with the members that respond now that an empty directory means a first start, and not lost data.

        Unlike `rejoin_check`, this finds members by URL alone. Members that have rejoined no longer have the IDs
        derived from the flags, and refuse calls addressed to those IDs.

        Raises:
            DataLost: a running cluster shows that this is not the first start.
            NotAMember: with --wait-to-join, a running cluster must add this member, or has just done so.
        """
        config = self._config
        answers = await self._ask(self._options.request_seconds)
        for known in [known for known in answers.values() if known.leading] or answers.values():
            own = listed_at(known.members, await self._own_urls(known))
            started = own is not None and bool(own.name)
            is_initial = (
                own is not None and not known.lineages and any(own.ID == one.ID for one in known.initial_members)
            )
            if started or (config.initial_cluster_state == "new" and not is_initial):
                problem = f"there is no data in {config.data_dir}, but cluster {known.cluster_id:x} is running"
                raise TookPart(problem) if started else (NotAMember if config.wait_to_join else DataLost)(problem)

    async def wait_for_cluster(self) -> None:
        """Before a first start, give a running cluster the chance to be found.

        A joining member waits until another member responds. A member whose flags name no other waits `CALLERS_SECONDS`
        for incoming calls, because its cluster may have grown since the flags were written.
        """
        if not self._peers():
            await asyncio.sleep(CALLERS_SECONDS)
        joins = self._config.initial_cluster_state == "existing"
        while joins and self._peers() and not await self._ask(self._options.request_seconds):
            self._waiting(f"no member responds at {', '.join(self._peers())}. {_NO_MAJORITY}")
            await asyncio.sleep(self._options.election_seconds / 2)

    async def leaders_members(self, identity: Identity) -> KnownMembers | None:
        """Return the member list of the leader of this member's cluster, or None if no leader responds."""
        answers = await self._ask(self._options.request_seconds, identity)
        return next((known for known in answers.values() if known.leading), None)

    async def was_replaced(self, former: Identity, membership: Membership) -> bool:
        """Return whether a member that has learned of its removal was replaced, rather than removed by an operator.

        Unless its own `membership` has the change, this asks until another member knows, however long that takes.
        """
        member = former.member_id
        if membership.is_removed(member):
            return _has_successor(member, membership.lineages.values())
        while True:
            # This member's URLs may have been given to a new member, which may be the leader.
            answers = (await self._ask(self._options.request_seconds, former, also=self._own)).values()
            if any(_has_successor(member, known.lineages) for known in answers):
                return True
            # Only the leader's list proves a removal: a follower's may be from before this member was added.
            if any(known.leading and all(member != one.ID for one in known.members) for known in answers):
                return False
            await asyncio.sleep(self._options.election_seconds / 2)

    async def wait_until_removed(self, former: Identity, has_leader: Callable[[], bool]) -> None:
        """Return when a running member turns out to have been removed or replaced.

        Such a member usually finds out when the others refuse its messages as those of a removed member. If they
        all have new IDs too, they only report a wrong recipient. So this polls their member lists while there is no
        leader.
        """
        while True:
            await asyncio.sleep(self._options.request_seconds)
            answers = {} if has_leader() else await self._ask(self._options.request_seconds, former)
            if any(former.member_id in known.removed for known in answers.values()):
                return

    async def wait_until_added(self, *, has_data: bool) -> tuple[Identity, KnownMembers]:
        """Wait until the cluster lists a member that has never started at this member's URLs. This asks for no change.

        Return the identity of that member, and the members. A caller that `has_data` is known to be a former member, so
        it never takes the place of one that has started, which may run elsewhere.

        Raises:
            TookPart: the member at these URLs has started before, and the caller has no data, so it may be that one.
            StartError: this member is too old for the cluster.
        """
        config = dataclasses.replace(self._config, initial_cluster_state="existing")
        timeout = self._options.request_seconds
        while True:
            answers = await self._ask(timeout)
            reason = f"no member responds at {', '.join(self._peers()) or 'any known address'}"
            # Without a leader, any list will do, because the election may need this member's vote.
            for known in [known for known in answers.values() if known.leading] or answers.values():
                members, urls = all_members(known), await self._own_urls(known)
                own = listed_at(members, urls)
                cluster = f"cluster {known.cluster_id:x}"
                if own is None:
                    reason = f"{cluster} has no member at {','.join(urls)}. {_ADD}"
                    continue
                if own.name == config.name and known.leading and not has_data:
                    check_never_started(config, own)
                taken = f"{cluster} has member {own.ID:x} at {','.join(urls)}, which has started before. {_TAKEN}"
                if own.name:
                    reason = taken
                    continue
                check_cluster_version(known)
                identity = Identity(
                    cluster_id=known.cluster_id,
                    member_id=own.ID,
                    cluster_token=known.cluster_token,
                    history=known.history,
                )
                # Look at the list again after a while, because the voters that do not answer may have been removed.
                try:
                    async with asyncio.timeout(2 * timeout):
                        await check_rejoin(config, identity, [one for one in members if not one.isLearner], self._call)
                        return identity, known
                except TimeoutError:
                    reason = "too few voters confirm that this is a first start"
                except TookPart:
                    # A member that has started has no name until it has caught up, or in the list of one that has not.
                    if not has_data:
                        raise
                    reason = taken
            if self._log.allows(reason):
                logger.warning("waiting to be added: %s", reason)
            await asyncio.sleep(ADDED_POLL_SECONDS)

    async def replace(self, lost: DataLost) -> tuple[Identity, KnownMembers]:
        """Ask until the leader has replaced this member, however long it takes.

        Return the new identity, which no other process has, and the members.

        Raises:
            RejoinRefused: this member was removed, another process runs in its place, or it knows no other member.
            NotAMember: instead of the first of these, with --wait-to-join.
            StartError: it is too old for the cluster.
        """
        logger.warning("%s; this member will rejoin its cluster with a new ID", lost.problem)
        failpoint("rejoin-asking")
        clock, request_timeout = asyncio.get_running_loop().time, self._options.request_seconds
        election = self._options.election_seconds
        began = silent_at = clock()
        while True:
            response = await self._request(lost.former)
            if response.outcome == RejoinResponse.REPLACED:
                known = response.known
                identity = Identity(
                    cluster_id=known.cluster_id,
                    member_id=response.member_id,
                    cluster_token=known.cluster_token,
                    history=known.history,
                )
                return identity, known
            if response.outcome == RejoinResponse.NOT_A_MEMBER:
                if self._config.wait_to_join:
                    raise NotAMember(response.reason)
                raise self._refusal(
                    lost, response.reason, "correct its flags, or run `raftctl member add` and use an empty --data-dir"
                )
            # The leader briefly reports a dead process as alive, so give up only if it keeps doing so.
            if response.outcome != RejoinResponse.ALIVE:
                silent_at = clock()
            elif clock() - silent_at > request_timeout:
                raise self._refusal(lost, response.reason, "another process has its --name and URLs; stop one of them")
            if not self._peers() and clock() - began > request_timeout:
                raise self._refusal(
                    lost,
                    "no other member is known",
                    "name one in --initial-cluster, or restore a backup (`raftctl snapshot restore`)",
                )
            # Give the advice on a lost majority only after more time than an ordinary election takes.
            stuck = response.outcome == RejoinResponse.NO_MAJORITY and clock() - began > 4 * election
            self._waiting(f"{response.reason}. {_NO_MAJORITY}" if stuck else response.reason)
            await asyncio.sleep(election / 2)

    def _refusal(self, lost: DataLost, reason: str, remedy: str) -> RejoinRefused:
        name = self._config.name
        return RejoinRefused(
            f"{lost.problem}. Member {name} cannot rejoin, and has deleted nothing: {reason}: {remedy}"
        )

    def _waiting(self, reason: str) -> None:
        if self._log.allows(reason):
            logger.warning("waiting to rejoin: %s", reason)

    async def _request(self, former: Identity | None) -> RejoinResponse:
        """Find the leader, and ask it once."""
        config, timeout = self._config, self._options.request_seconds
        # Ask our own URLs too: if this process duplicates a running member, that member may be the leader.
        answers = await self._ask(timeout, former, also=self._own)
        url = next((url for url, known in answers.items() if known.leading), None)
        if url is None:
            reason = f"there is no leader at {', '.join(self._peers()) or 'any known address'}"
            return RejoinResponse(outcome=RejoinResponse.NO_MAJORITY, reason=reason)
        check_cluster_version(answers[url])
        # --initial-advertise-peer-urls may be omitted after the first start. Do not send its default as our URL.
        omitted = former is not None and config.initial_advertise_peer_urls == DEFAULT_PEER_URLS
        request = RejoinRequest(
            cluster_id=answers[url].cluster_id,
            history=answers[url].history,
            name=config.name,
            peer_urls=() if omitted else await self._own_urls(answers[url]),
            former_id=0 if former is None else former.member_id,
        )
        try:
            return RejoinResponse.FromString(
                await self._call(url, REJOIN, request.SerializeToString(), timeout=timeout)
            )
        except _CALL_ERRORS as error:
            return RejoinResponse(outcome=RejoinResponse.WAIT, reason=f"the leader at {url}: {error}")

    async def _own_urls(self, known: KnownMembers) -> Sequence[str]:
        urls: Sequence[str] = self._config.initial_advertise_peer_urls
        for member in known.members:
            if listed_at(known.members, urls) is None and member.name in ("", self._config.name):
                urls = await self._spell(urls, member.peerURLs)
        return urls

    def _peers(self) -> list[str]:
        return sorted({*self._urls, *self._hints()} - self._own)

    async def _ask(
        self, timeout: float, former: Identity | None = None, also: Iterable[str] = ()
    ) -> dict[str, KnownMembers]:
        """Return the member lists by URL, once a leader has responded or all calls have ended.

        With a `former` identity, other clusters are ignored.
        """
        answers: dict[str, KnownMembers] = {}
        urls = [*self._peers(), *sorted(also)]
        ended: asyncio.Queue[bool] = asyncio.Queue()

        async def ask(url: str) -> None:
            try:
                known = KnownMembers.FromString(
                    await self._call(url, MEMBERS, MembersRequest().SerializeToString(), timeout=timeout)
                )
                if former is None or former.authenticator().is_own(known.cluster_id, known.history):
                    answers[url] = known
                    self._urls.update(listed for member in known.members for listed in member.peerURLs)
            except _CALL_ERRORS as error:
                logger.debug("no member list from %s: %s", url, error)
            finally:
                ended.put_nowait(url in answers and answers[url].leading)

        asking = [asyncio.ensure_future(ask(url)) for url in urls]
        try:
            for _ in urls:
                if await ended.get():
                    break
        finally:
            for task in asking:
                task.cancel()
        return answers


def stored_urls(disk: Disk, data_dir: DataDir) -> list[str]:
    """Return the peer URLs in a store, if it is readable. They may be newer than the flags. Blocks."""
    try:
        members, _ = stored_members(read_tables(disk, os.path.join(data_dir.store, MANIFEST)))
    except (OSError, StoreDamaged, UnsupportedFormat):
        return []
    return [url for member in members for url in member.peerURLs]


def check_not_interrupted(disk: Disk, data_dir: DataDir) -> None:
    """Raise DataLost if a crash has interrupted `start_anew`. The remaining old files must not be used."""
    quarantine = Quarantine(disk, data_dir.path)
    if quarantine.unfinished(LOST) or (quarantine.directories(LOST) and not data_dir.has_log(disk)):
        problem = f"{data_dir.path} has no usable log, and this member has rejoined before"
        raise DataLost(problem, f"{problem}: remove the member and add it as a new one, with an empty --data-dir")


def start_anew(
    disk: Disk,
    data_dir: DataDir,
    lost: DataLost | NotAMember,
    identity: Identity,
    known: KnownMembers,
    segment_bytes: int = SEGMENT_BYTES,
) -> None:
    """Quarantine the old files, and create a log and a store for the member's new identity. Blocks.

    Args:
        disk: the disk that holds the data directory.
        data_dir: the locked data directory.
        lost: the cause of the rejoin, which is recorded with the quarantined files.
        identity: the new identity, from `Rejoiner.replace` or `Rejoiner.wait_until_added`.
        known: the leader's member list, from the same call. Old files are deleted for space only if it reports a
            healthy majority.
        segment_bytes: the size of a log segment.

    Raises:
        StartError, OSError: the disk is full or not writable.
    """
    failpoint("rejoin-committed")
    quarantine = Quarantine(disk, data_dir.path)
    # The new log needs a segment, and the store must still be able to flush.
    wanted_bytes = 2 * segment_bytes
    if known.healthy_majority:
        _make_room_for_quarantine(disk, data_dir, wanted_bytes)
    if markers.DIFFERS in disk.list(data_dir.store) or quarantine.unfinished(DIFFERED):
        # Quarantine a differing store separately, because the other old files may be deleted for space.
        quarantine_differing_store(disk, data_dir, "it differed from a majority")
    paths = [os.path.join(part, name) for part in (data_dir.wal, data_dir.store) for name in disk.list(part)]
    if known_peers.FILE in disk.list(data_dir.path):
        paths.append(os.path.join(data_dir.path, known_peers.FILE))

    def moving() -> Iterable[str]:
        for path in paths:
            yield path
            failpoint("rejoin-moving")

    if paths or quarantine.unfinished(LOST):
        logger.warning("the old files are quarantined in %s", quarantine.add(LOST, moving(), lost.problem))
    failpoint("rejoin-moved")
    if known.healthy_majority:
        quarantine.make_room(wanted_bytes)
    store = open_store(disk, data_dir, None)
    try:
        initial_members, members = known.initial_members, all_members(known)
        bootstrap(
            disk, data_dir, store, identity, initial_members, introduced=members, segment_bytes=segment_bytes
        ).close()
    finally:
        store.backend.close()
    failpoint("rejoin-created")


def _make_room_for_quarantine(disk: Disk, data_dir: DataDir, wanted_bytes: int) -> None:
    """Delete quarantined files, and then the segments of the replaced member, until this much space is free.

    On a full disk, not even the directory for the old files could be created. All segments of a directory are deleted,
    the oldest first. Votes, marker files and the manifest stay, so after a crash the rest still counts as damaged or
    lost.
    """
    quarantine = Quarantine(disk, data_dir.path)
    quarantine.make_room(wanted_bytes)
    differed = markers.DIFFERS in disk.list(data_dir.store) or quarantine.unfinished(DIFFERED)
    for directory in filter(None, (quarantine.unfinished(LOST), None if differed else data_dir.store, data_dir.wal)):
        names = sorted(name for name in disk.list(directory) if name.endswith((".seg", ".wal")))
        if names and disk.free_bytes(directory) < wanted_bytes:
            logger.warning("deleting the segments in %s: their space is needed", directory)
            for name in names:
                disk.remove(os.path.join(directory, name))
                if name.endswith(".wal"):
                    # Sync each removal, so that segments vanish oldest first even if the power fails. Otherwise older
                    # segments could survive without the newer ones.
                    disk.sync_directory(directory)
            disk.sync_directory(directory)
