"""Replacing a damaged or differing store with that of another member (docs/design.md#repair).

This member has no replica meanwhile, so the same steps serve a store that cannot be opened at all:

1. Another member sends its store as of a new consistency check in the log, with the hash that a majority has there.
2. The store is received like any snapshot, beside the old one if it fits there, and its hash is computed here.
3. The log records it like any snapshot. Term and vote stay, unless the store is from a later term.
4. The damaged files are quarantined (`raftkv.server.datadir.quarantine`), and the new manifest is renamed into place.

Until step 3, this member still votes (`raftkv.server.repair.log_voter`). Nothing is removed before that step. After a
crash, the store is still damaged or already replaced.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial

from raftkv import errors
from raftkv.load.memory import MemoryBudget
from raftkv.pb import peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import ConflictingHistories, InstallSnapshot, NodeId, SnapshotMetadata
from raftkv.replica.persistence.disk_space import REPAIR, DiskSpace
from raftkv.replica.persistence.snapshot_files import LoadedStore, SnapshotReceiver
from raftkv.replica.persistence.snapshot_transfer import IncomingSnapshots
from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.replica.runtime.failures import Removed, removal
from raftkv.replica.runtime.protocols import Volume
from raftkv.replica.state.changes import hash_state
from raftkv.replica.state.membership import encode_conf_state
from raftkv.server.config import StartError
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.identity import Identity
from raftkv.server.datadir.known_peers import KnownPeers
from raftkv.server.datadir.quarantine import DAMAGED, DIFFERED, Quarantine
from raftkv.server.repair.log_voter import LogVoter
from raftkv.store.engine import MANIFEST, Backend, StoreDamaged, UnsupportedFormat, unused_generation
from raftkv.store.mvcc import Store
from raftkv.store.wal import Log, WalContents
from raftkv.system.backoff import Backoff
from raftkv.system.disk import Disk
from raftkv.system.failpoints import failpoint
from raftkv.system.timeouts import SEND_STORE_CALL_SECONDS, SILENCE_SECONDS
from raftkv.transport.grpc import Context, Method, Requests
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.authentication import REMOVED
from raftkv.transport.peer.client import CallUrl, PeerClient

logger = logging.getLogger(__name__)
type Ask = Callable[[], Awaitable[Mapping[str, peer_pb2.Description]]]

REPAIR_TIMEOUT_SECONDS = 15.0
"""Time after which no further member is asked. The caller may then serve the undamaged part of the old store."""
PAUSE_SECONDS = (0.1, 2.0)
"""Shortest and longest pause after all members have been asked."""
RECONNECT_SECONDS = 5.0
"""Time in which a sender must continue after a broken connection. It may have died, and no other is asked meanwhile."""
_WITHOUT_MAJORITY = (
    "if the others are too few for a majority, as in a cluster of two or because some are lost for good, stop all "
    "members and delete nothing. Salvage each (`raftctl snapshot salvage DATA_DIR FILE --assume-committed -w json`), "
    "and restore the file with the highest lastTerm and then lastEntry, or restore a backup. A file that ends before "
    "term %d, entry %d may lack acknowledged writes"
)


def quarantine_differing_store(disk: Disk, data_dir: DataDir, reason: str) -> str:
    """Move the whole store into quarantine, so that it is never served again. Return its new path. Blocks."""
    # Move the manifest first, so that the files left by a crash cannot be opened as a store.
    names = sorted(disk.list(data_dir.store), key=lambda name: name != MANIFEST)
    return Quarantine(disk, data_dir.path).add(DIFFERED, (os.path.join(data_dir.store, name) for name in names), reason)


async def _confirm_majority(ask: Ask) -> bool:
    # This is not a method, because the metrics keep `StoreRepair.space` after the repair has ended.
    return any(answer.known.healthy_majority for answer in (await ask()).values())


class StoreRepair:
    """One attempt to repair the store. The peer port must serve `methods` during `run`."""

    def __init__(
        self,
        damage: StoreDamaged,
        disk: Disk,
        data_dir: DataDir,
        wal: Log,
        contents: WalContents,
        *,
        known_peers: KnownPeers,
        ask: Ask,
        call: CallUrl,
        thread: Blocking,
        volume: Volume | None,
        memory: MemoryBudget,
    ) -> None:
        """Prepare the attempt. `run` makes it.

        Args:
            damage: what is wrong with the store. The file that it names is quarantined.
            data_dir: the locked data directory.
            wal: the log, open for writing.
            contents: what the log held when it was opened.
            known_peers: the record of the members that have taken part.
            ask: makes a survey, and returns the answers from this member's cluster by URL.
            call: calls another member by its URL.
            thread: the thread for all disk access.
            volume: reports and frees disk space; None: space is not checked.
            memory: counts the index of the new store.
        """
        self._damage = damage
        self._disk = disk
        self._data_dir = data_dir
        self._wal = wal
        self._contents = contents
        self._thread = thread
        self._identity = Identity.decode(contents.identity)
        self._authenticator = authenticator = self._identity.authenticator()
        self._peers = PeerClient(call, authenticator.metadata)
        self._ask = ask
        self._quarantine = Quarantine(disk, data_dir.path)
        self._known_peers = known_peers
        self._voter = LogVoter(wal, contents, peers=self._peers, remember=known_peers.remember_now, thread=thread)
        self._voting: dict[tuple[str, NodeId], asyncio.Task[None]] = {}
        self._request: _Request | None = None
        self._confirmed = peer_pb2.StateHash()
        """The hash that the store being received must have."""
        self.space = DiskSpace(volume, Store(Backend()), confirm=partial(_confirm_majority, ask), thread=thread)
        """Checks that another member's store fits on the disk, and remembers if the last one did not."""
        self._incoming = IncomingSnapshots(
            accept=self._accept,
            install=self._install,
            space=self.space,
            purpose=REPAIR,
            thread=thread,
            fail=self._refuse,
            memory=memory,
            reconnect_seconds=RECONNECT_SECONDS,
        )
        self._generation = 0
        """The generation of the new store."""
        self._replaced = False
        self._failure: Exception | None = None
        """The error that ends the repair, which `run` raises.

        It is a conflict of histories, a store that is too new, a vote that cannot be written, or any error after the
        log may have recorded the new store.
        """
        self.methods = {
            rpcs.INTRODUCE.path: Method.unary(self._answer_introduction),
            rpcs.SNAPSHOT.path: Method.bidi(self._receive, limited=False),
        }

    async def run(self) -> bool:
        """Replace the store. Return False if no member has provided one for `REPAIR_TIMEOUT_SECONDS`.

        Raises:
            Removed: this member was removed from its cluster.
            ConflictingHistories: it has committed entries that the others lack.
            StartError: it has differed before, or is too old for the others.
            OSError, WalError: the disk fails.
        """
        await in_thread(self._thread, self._inspect)
        try:
            return await self._ask_all()
        finally:
            for task in self._voting.values():
                task.cancel()

    async def _sources(self) -> list[tuple[str, NodeId]]:
        """Return the other members that have a replica, each with the listed URL at which it has answered."""
        return [
            (url, member.ID)
            for url, answer in (await self._ask()).items()
            for member in answer.known.members
            if url in member.peerURLs and self._identity.member_id != member.ID
        ]

    async def _vote(self, url: str, candidate: NodeId) -> None:
        try:
            await self._voter.serve(url, candidate)
        except Exception as error:
            self._failure = self._failure or error

    async def _ask_all(self) -> bool:
        clock = asyncio.get_running_loop().time
        deadline = clock() + REPAIR_TIMEOUT_SECONDS
        backoff = Backoff(*PAUSE_SECONDS)
        problem = "no other member responds"
        while clock() < deadline:
            sources = await self._sources()
            for one in sources:
                if one not in self._voting:
                    self._voting[one] = asyncio.ensure_future(self._vote(*one))
            # Ask the leader first: only it can retain the log entries that this member will need after the repair.
            for as_leader, (url, source) in [(first, one) for first in (True, False) for one in sources]:
                problem = await self._fetch(url, source, as_leader=as_leader) or problem
                if self._failure is not None:
                    raise self._failure
                if self._replaced:
                    return True
            await asyncio.sleep(backoff.next_delay())
            if self._failure is not None:
                raise self._failure
        logger.error(
            "cannot repair the store yet, and nothing was deleted: %s. A repair needs room for a second store, and a "
            "running majority of the voters without this member. Free space, or start those that are down. If the "
            "others have a majority, you can also %s",
            *(self.space.problem(REPAIR) or problem, removal(self._identity.member_id)),
        )
        if not self.space.problem(REPAIR):
            log = self._contents
            last = log.entries[-1] if log.entries else None
            term, index = (log.snapshot.term, log.compacted()) if last is None else (last.term, last.index)
            logger.error(_WITHOUT_MAJORITY, term, index)
        return False

    async def close(self) -> None:
        """Wait until nothing changes the log or the store any more. The peer port must have been stopped."""
        await self._incoming.close()
        await in_thread(self._thread, lambda: None)

    def _inspect(self) -> None:
        if self._quarantine.unfinished(DIFFERED):
            quarantine_differing_store(self._disk, self._data_dir, "it differed from a majority")
        self._quarantine.check_differences()
        self._generation = unused_generation(self._disk, self._data_dir.store)

    async def _fetch(self, url: str, source: NodeId, *, as_leader: bool) -> str | None:
        """Ask one member for its store, and wait for the end of the transfer. Return what went wrong, if anything."""
        wanted = peer_pb2.StoreRequest(only_as_leader=as_leader)
        request = self._request = _Request(source)
        try:
            request.confirmed = await self._peers.call(
                source, rpcs.SEND_STORE, wanted, timeout=SEND_STORE_CALL_SECONDS, url=url
            )
            request.answered.set()
            logger.info("repairing the store from member %x, at index %d", source, request.confirmed.index)
            async with asyncio.timeout(SILENCE_SECONDS):
                await request.began.wait()
            await self._incoming.idle.wait()
            # The peer port closes after a repair, but the sender keeps its log for us only if it learns of its success.
            await self._incoming.service.settle()
        except errors.NotLeader:
            return None
        except OSError as error:
            if str(error) == REMOVED:
                raise Removed from error
            return f"member {source:x}: {str(error) or 'its store has not arrived'}"
        finally:
            self._request = None
            request.answered.set()
        return f"the transfer from member {source:x} has failed"

    # The peer port

    def describe(self) -> peer_pb2.Description:
        """Return the answer to a survey. The majority that this repair needs may depend on the caller's first start."""
        # Read `complete` first, because another thread may load the known peers between the two reads. In the opposite
        # order, we could miss a known peer and still claim to be sure.
        empty, unsure, known = self._voter.empty, not self._known_peers.complete, self._known_peers.members
        return peer_pb2.Description(identity=self._identity.message(), empty=empty, known_peers=known, unsure=unsure)

    async def _answer_introduction(self, request: bytes, context: Context) -> bytes:
        """Register a new member as a known peer."""
        sender = self._authenticator.sender(context)
        try:
            recorded = await in_thread(self._thread, lambda: self._known_peers.remember_now(sender))
        except OSError as error:
            raise StatusError(Code.UNAVAILABLE, f"raftkv: cannot record member {sender:x}: {error}") from error
        if not recorded:
            raise StatusError(Code.UNAVAILABLE, "raftkv: cannot read which members have taken part")
        return b""

    def _receive(self, parts: Requests, context: Context) -> AsyncIterator[bytes]:
        return self._incoming.service.receive(parts, partial(self._admit, context), self._identity.member_id)

    async def _admit(self, context: Context) -> NodeId:
        sender, request = self._authenticator.sender(context), self._request
        if request is None or request.source != sender:
            # This status tells a sender that wants to continue a transfer that it must begin a new one.
            raise StatusError(Code.NOT_FOUND, "raftkv: this member has not asked for this store")
        await request.answered.wait()
        return sender

    def _accept(self, message: InstallSnapshot) -> SnapshotReceiver:
        request = self._request
        if request is None or request.source != message.sender or request.began.is_set():
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member has not asked for this store")
        if request.confirmed is None or request.confirmed.index != message.metadata.index:
            raise StatusError(Code.UNAVAILABLE, "raftkv: no majority has confirmed this store")
        receiver = SnapshotReceiver(self._disk, self._data_dir.store, self._generation, message)
        # Remove files of this generation that a crash has left. The thread does so before it measures the free space.
        self._thread(partial(self._prepare, receiver), lambda error: None)
        self._confirmed = request.confirmed.hash
        request.began.set()
        return receiver

    def _refuse(self, error: UnsupportedFormat) -> None:
        self._failure = StartError(str(error))

    def _prepare(self, receiver: SnapshotReceiver) -> None:
        self._disk.make_directory(self._data_dir.store)
        receiver.discard()

    # The new store

    async def _install(self, message: InstallSnapshot, loaded: LoadedStore) -> bool:
        if not await in_thread(self._thread, partial(self._is_usable, self._confirmed, message.metadata, loaded)):
            return False
        try:
            with contextlib.closing(loaded.store.backend):
                await in_thread(self._thread, partial(self._replace, message.metadata, loaded))
        except Exception as error:
            self._failure = self._failure or error
            raise errors.Stopped from error
        self._replaced = True
        logger.warning("repaired the store from member %x, at index %d", message.sender, message.metadata.index)
        return True

    def _is_usable(self, confirmed: peer_pb2.StateHash, metadata: SnapshotMetadata, loaded: LoadedStore) -> bool:
        store = loaded.store
        while store.compacting:
            store.compaction_step()
        found = hash_state(store.view(), metadata.index)
        if (found.version, found.digest) != (confirmed.version, confirmed.digest):
            logger.error("the received store does not have the hash that a majority has confirmed")
            return False
        committed = max(self._contents.hard_state.commit, self._contents.compacted())
        if metadata.index <= committed:
            self._failure = ConflictingHistories(
                f"the others are at entry {metadata.index}, but {committed} is committed here"
            )
            return False
        return True

    def _replace(self, metadata: SnapshotMetadata, loaded: LoadedStore) -> None:
        failpoint("repair-confirmed")
        term, voted_for, _ = self._voter.retire()
        hard_state = (term, voted_for, metadata.index) if term >= metadata.term else (metadata.term, 0, metadata.index)
        # Discard all entries. The consistency check at which the store was copied is newer than this log, so each entry
        # is either in the new store or can never be committed.
        snapshot = metadata.index, metadata.term, encode_conf_state(metadata.conf_state)
        self._wal.write([self._wal.encode(hard_state, (), snapshot=snapshot, restored=True)])
        failpoint("repair-recorded")
        directory = self._data_dir.store
        damaged = {MANIFEST, os.path.basename(self._damage.path)} & {*self._disk.list(directory)}
        if damaged:
            paths = [os.path.join(directory, name) for name in sorted(damaged)]
            logger.info(
                "the damaged files are quarantined in %s", self._quarantine.add(DAMAGED, paths, self._damage.problem)
            )
        failpoint("repair-quarantined")
        loaded.store.backend.install()


class _Request:
    """The progress of one request for another member's store."""

    def __init__(self, source: NodeId) -> None:
        self.source = source
        self.confirmed: peer_pb2.ConfirmedStore | None = None
        self.answered = asyncio.Event()
        """Set when `confirmed` is known, or will never be. The store may arrive earlier."""
        self.began = asyncio.Event()
