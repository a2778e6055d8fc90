"""A running member's part in a repair: it leaves when its own store is damaged, and sends its store to others.

To *leave* is to stop the replica while remaining a member of the cluster. The member then fetches an intact store from
another one (`raftkv.server.repair.store_repair`). docs/design.md#repair has the rules.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial

from raftkv import errors
from raftkv.pb import peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import InstallSnapshot, NodeId, Role, SnapshotMetadata
from raftkv.replica.integrity.consistency import Comparison, ConsistencyChecker
from raftkv.replica.integrity.state_hashes import StateHashes
from raftkv.replica.persistence.disk_space import REPAIR, DiskSpace
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.persistence.snapshot_transfer import REPAIR_TERM, OutgoingSnapshots
from raftkv.replica.runtime.protocols import RaftView, Until
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import StoreDamaged
from raftkv.store.engine.files import OVERWRITE_REMEDY, SALVAGE_REMEDY
from raftkv.system.backoff import Backoff
from raftkv.transport.peer.authentication import REMOVED

logger = logging.getLogger(__name__)

SETTLE_SECONDS = 0.1
"""Pause before damaged files are read again, so that an error that comes and goes does not keep the disk busy."""
RETRY_SECONDS = (1.0, 30.0)
"""Shortest and longest pause before a damaged member asks again whether the others can do without it."""
FLUSH_ATTEMPTS = 3


def may_leave(member: NodeId, found: Comparison) -> bool:
    """Return whether the others can do without a damaged member, and can repair it.

    If several members are damaged, the one with the lowest ID leaves first. Damaged members with a lower ID than
    `member` therefore do not count towards the majority.
    """
    agreed = found.majority(without={member, *(other for other in found.damaged if other < member)})
    return any(digest == agreed and other not in found.damaged for other, digest in found.digests.items())


@dataclass(eq=False, repr=False)
class Repairs:
    """Decides when this member leaves for a repair, and answers members that have left."""

    node: RaftView
    state: ReplicatedState
    hashes: StateHashes
    checker: ConsistencyChecker
    until: Until
    lasting_damage: Callable[[], Awaitable[StoreDamaged | None]]
    """Reads damaged files again, and returns the error if it persists."""
    flusher: Flusher
    outgoing: OutgoingSnapshots
    space: DiskSpace
    prepare_to_leave: Callable[[], Awaitable[None]]
    """Drains clients and transfers leadership."""
    stay: Callable[[], None]
    """Accepts clients again after `prepare_to_leave`."""
    transfer_leadership: Callable[[Collection[NodeId]], Awaitable[None]]
    """Transfers leadership to one of the given members."""
    in_thread: Callable[[Callable[[], bytes]], Awaitable[bytes]]
    """Runs a disk read in a thread."""
    fail: Callable[[StoreDamaged], None]
    """Stops the replica, so that the member can replace its store."""

    def __post_init__(self) -> None:
        self._preparing = asyncio.Lock()
        self._leaving = False
        """Whether this member is about to leave, so that no other may count on it."""
        self._flushed_at: SnapshotMetadata | None = None
        self.state.subscribe_to_checks(self._checked)

    async def leave_when_damaged(self, after_seconds: float = 0.0) -> None:
        """Stop this member once its store is damaged, as soon as the others can do without it.

        Until then it keeps serving everything else: two flipped bits must not stop a cluster of three. It also
        stays for `after_seconds` from now. Meanwhile it reads the damaged files again, because the error may pass.
        """
        clock = asyncio.get_running_loop().time
        earliest = clock() + after_seconds
        backoff = Backoff(*RETRY_SECONDS)
        while True:
            if self.state.store.backend.damage is None:
                backoff.reset()
                await self.until(lambda: self.state.store.backend.damage, lazy=True)
            await asyncio.sleep(SETTLE_SECONDS)
            if (damage := await self.lasting_damage()) is None:
                continue
            if clock() < earliest:
                await asyncio.sleep(min(earliest - clock(), backoff.max_seconds))
                continue
            voters = self.node.conf_state.voters
            if await self._may_leave():
                await self.prepare_to_leave()
                if self.node.conf_state.voters == voters:
                    self.fail(damage)
                    return
                # The voters have changed, so those that agreed may no longer be a majority.
                self._leaving = False
                self.stay()
                continue
            if any(map(self.outgoing.is_sending, self.node.conf_state.voters)):
                # A voter is waiting for our snapshot, and the repair may need that voter. Transfer leadership to an
                # intact member: it sends its store faster, because it need not fetch damaged values. A damaged
                # successor would only transfer leadership back.
                await self.transfer_leadership(await self._intact_members())
            pause = backoff.next_delay()
            if pause == backoff.first_seconds and not self.space.missing_bytes[REPAIR]:
                logger.warning("this member keeps serving its undamaged data, because %s", self._why_it_stays())
            await asyncio.sleep(pause)

    def _why_it_stays(self) -> str:
        voters = self.node.conf_state.voters
        if voters == (self.node.id,):
            return (
                "it is the only voter. Do not add a voter, because a damaged store cannot be sent to it. If the error "
                f"names a key, {OVERWRITE_REMEDY}. Otherwise {SALVAGE_REMEDY}"
            )
        if len(voters) == 2 and self.node.id in voters:
            return (
                "a repair needs two other voters. Keep the second one running, and add a third (`raftctl member add`). "
                "If the second one cannot catch up, stop it for good, and restart this one with --force-new-cluster"
            )
        return "a repair needs a healthy majority of the other voters. Start those that are down"

    async def _may_leave(self) -> bool:
        voters = self.node.conf_state
        if not voters.has_quorum({*voters.voters} - {self.node.id}):
            return False
        # Stay unless the replacement store would fit on the disk. It is about as large as this one.
        if not await self.space.make_room(REPAIR, self.state.store.backend.size_bytes, leaving=True):
            return False
        try:
            index, enough = await self.hashes.check(), partial(may_leave, self.node.id)
            self._leaving = enough(await self.checker.compare(index, enough))
            # Compare again, now that `_leaving` makes this member withhold its hash. Another member may have found
            # damage since it answered, and may count on this one. If both withhold their hashes and then ask again, at
            # least one gets no answer from the other, so they cannot both count on each other.
            if self._leaving:
                self._leaving = enough(await self.checker.compare(index, enough))
        except StatusError as error:
            logger.debug("not compared with the others: %s", error)
            self._leaving = False
        return self._leaving

    async def _intact_members(self) -> list[NodeId]:
        """Return the members that are up to date, and know of no damage."""
        try:
            found = await self.checker.compare(await self.hashes.check(), lambda found: False)
        except StatusError:
            return []
        return [member for member in found.digests if member not in found.damaged]

    async def read_value(self, to: NodeId, wanted: peer_pb2.ValueRequest) -> peer_pb2.StoredValue:
        """Return a value for a member whose own copy is damaged (`raftkv.replica.integrity.value_fetcher`).

        Raises:
            StatusError: `to` was removed, or this member has no intact copy.
        """
        if self.state.membership.is_removed(to):
            raise StatusError(Code.FAILED_PRECONDITION, REMOVED)
        found = self.state.store.backend.history.locate(wanted.revision, wanted.sub_revision)
        if found is None:
            raise StatusError(Code.NOT_FOUND, f"raftkv: this member has no such value in revision {wanted.revision}")
        segment, row = found
        return peer_pb2.StoredValue(value=await self.in_thread(partial(segment.read, row)))

    async def hash_at(self, index: int) -> peer_pb2.StateHash:
        """Return this member's hash at a state check, for another member.

        Raises:
            StatusError: `StateHashes.at` has no such hash, or this member is about to leave for a repair.
        """
        answer = await self.checker.answer(index)
        if self._leaving:
            raise StatusError(Code.UNAVAILABLE, "raftkv: this member is leaving for a repair")
        return answer

    async def send_store(self, to: NodeId, *, only_as_leader: bool) -> peer_pb2.ConfirmedStore:
        """Begin to send the store as of a new check, and return the hash that a majority without `to` has there.

        The check follows everything that has been committed, so this store is further applied than that of `to`.

        Raises:
            NotLeader: `only_as_leader` is set, and this member does not lead.
            StatusError: `to` was removed, this member cannot send a store now, or no majority confirms it.
        """
        if self.state.membership.is_removed(to):
            raise StatusError(Code.FAILED_PRECONDITION, REMOVED)
        if only_as_leader and self.node.role is not Role.LEADER:
            raise errors.NotLeader
        async with self._preparing:
            if self.state.store.backend.damage is not None or self.outgoing.is_sending(to):
                raise StatusError(Code.UNAVAILABLE, "raftkv: this member cannot send its store now")
            with self.flusher.postponed():
                metadata = await self._flush_at_check()
                self.outgoing.send(InstallSnapshot(self.node.id, to, REPAIR_TERM, metadata))
                # Yield, so that the transfer's task starts while flushes are still postponed. It sends the store as of
                # the latest flush, which must be the one at the state check whose hashes are compared below.
                await asyncio.sleep(0)
        found = await self.checker.compare(metadata.index, lambda found: found.majority(without={to}))
        own = await self.checker.answer(metadata.index)
        if found.majority(without={to}) != own.digest:
            raise StatusError(Code.UNAVAILABLE, "raftkv: no majority of the voters confirms this member's store")
        return peer_pb2.ConfirmedStore(index=metadata.index, hash=own)

    async def _flush_at_check(self) -> SnapshotMetadata:
        for _ in range(FLUSH_ATTEMPTS):
            await self.flusher.ended()
            index = await self.hashes.check()
            if (flushed := self._flushed_at) is not None and flushed.index == index:
                await self.flusher.ended()
                return flushed
        raise StatusError(Code.UNAVAILABLE, "raftkv: this member is busy with other flushes")

    def _checked(self) -> None:
        if self._preparing.locked() and not self.flusher.busy:
            state = self.state
            self._flushed_at = SnapshotMetadata(
                index=state.index, term=state.term, conf_state=state.membership.conf_state
            )
            self.flusher.begin()
