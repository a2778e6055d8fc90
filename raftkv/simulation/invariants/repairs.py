"""The rules of a repair (docs/design.md#repair), judged with what only the simulation knows.

A fault makes a state differ by adding a *mark* to a table. No client can see it, so all other checks still apply. The
mark travels with the store, also in the snapshots of a leader, and so shows where every store has come from.
"""

import os
from collections import defaultdict
from collections.abc import Callable

from raftkv.raft import NOBODY, ConfState, NodeId
from raftkv.replica.replica import Replica
from raftkv.replica.state.alarms import CORRUPT
from raftkv.replica.state.state_machine import applied_position
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.quarantine import DIFFERED, Quarantine
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import MANIFEST, META, Tables, read_meta
from raftkv.store.wal import Wal, WalContents
from raftkv.testing.checkers.violation import Violation

MARK = b"simulated_difference"


def mark_of(tables: Tables) -> bytes:
    """Return the mark of a store; empty if it has none."""
    return tables.get(META, MARK) or b""


class RepairChecks:
    """The checks of all repairs in one cluster. A check that fails raises `Violation`.

    A repair loses nothing (I34), is made only where a member differs (I35), and leaves a majority running (I36).
    """

    def __init__(self) -> None:
        self.repairs = self.differences = 0
        """Number of completed repairs, and of members that have found that they differ."""
        self.marks: dict[NodeId, bytes] = {}
        """The mark that each member had when it was last seen."""
        self.conf_state = ConfState(voters=())
        """The newest configuration that any member has applied."""
        self.corrupt = False
        """Whether CORRUPT has been raised rightly. Only an operator can disarm the alarm."""
        self._index = -1
        self._few_voters = False
        """Whether there have been fewer than three voters since the first mark."""
        self._holders: defaultdict[bytes, set[NodeId]] = defaultdict(set)
        """The members that have ever had each mark."""
        self._applied: dict[NodeId, int] = {}
        self._left: set[NodeId] = set()
        """The members that have stopped voluntarily for a repair, and have not returned."""
        self._differed: list[tuple[FaultyDisk, str, dict[str, bytes]]] = []

    def observe(self, replica: Replica, lacks_majority: Callable[[], bool]) -> None:
        """Record a replica's mark and applied index after an event loop iteration.

        Raises:
            Violation: CORRUPT is raised, although a majority agrees (I35).
        """
        member, state = replica.node.id, replica.state
        self._left.discard(member)
        self._applied[member] = max(self._applied.get(member, 0), state.index)
        if state.index > self._index:
            self._index, self.conf_state = state.index, state.membership.conf_state
        self._note(member, mark_of(state.store.backend))
        if not self.corrupt and state.alarms.is_on(CORRUPT, member):
            if not (self._holders and (any(map(self.is_contested, self._holders)) or lacks_majority())):
                raise Violation(f"I35: CORRUPT is raised for {member:x}, although a majority agrees")
            self.corrupt = True

    def _note(self, member: NodeId, mark: bytes) -> None:
        self.marks[member] = mark
        if mark:
            self._holders[mark].add(member)
        self._few_voters |= bool(self._holders) and len(self.conf_state.voters) < 3

    def is_contested(self, mark: bytes) -> bool:
        """Return whether a mark may have been on half of the voters."""
        return mark in self._holders and (len(self._holders[mark]) > 1 or self._few_voters)

    def differs(self, member: NodeId) -> None:
        """Check a member that has found that it differs from a majority (I35).

        Raises:
            Violation: no fault explains the difference.
        """
        self.differences += 1
        if not any(member in holders or self.is_contested(mark) for mark, holders in self._holders.items()):
            raise Violation(f"I35: {member:x} is declared different, but no fault has changed its state")

    def leaves(self, member: NodeId, voters: ConfState) -> None:
        """Record that a member stops for a repair, although it could keep serving.

        Raises:
            Violation: the remaining voters are not a majority (I36).
        """
        self._left.add(member)
        if not voters.has_quorum({*voters.voters} - self._left):
            raise Violation(f"I36: {member:x} leaves for a repair, but the remaining voters are no majority")

    def repaired(self, member: NodeId, disk: FaultyDisk, data_dir: DataDir, before: WalContents) -> None:
        """Check that a repair has installed the majority's store, and kept the term and the vote (I34).

        Args:
            disk: the disk of the repaired member's machine.
            before: the contents of that member's log when the repair began.

        Raises:
            Violation: the new store is too old or not the majority's, the term or vote was lost, or the member was
                repaired although it had differed twice.
        """
        self.repairs += 1
        tables = read_meta(disk.copy(data_dir.store), os.path.join(data_dir.store, MANIFEST))
        (index, _), mark = applied_position(tables), mark_of(tables)
        if index < self._applied.get(member, 0):
            raise Violation(f"I34: {member:x} had applied {self._applied[member]}, but its new store only {index}")
        if mark and not self.is_contested(mark):
            raise Violation(f"I34: {member:x} has installed a store that no majority has")
        self._note(member, mark)
        _, after = Wal.open(disk.copy(data_dir.wal), data_dir.wal)
        old, new = before.hard_state, after.hard_state
        # A member that has not voted in its term may do so during the repair.
        vote_changed = new.term == old.term and old.voted_for not in (NOBODY, new.voted_for)
        if new.term < old.term or vote_changed:
            raise Violation(f"I34: the repair has changed term and vote of {member:x} from {old} to {new}")
        if len(differed := self._directories(disk, data_dir)) > 1:
            raise Violation(f"I34: {member:x} is repaired although it has differed again: {differed}")

    def _directories(self, disk: FaultyDisk, data_dir: DataDir) -> list[str]:
        return Quarantine(disk, data_dir.path).directories(DIFFERED)

    def quarantined(self, disk: FaultyDisk, directory: str, files: dict[str, bytes]) -> None:
        """Note that `files`, by their former paths, have been moved to a directory because they differed."""
        self._differed.append((disk, directory, files))

    def check_quarantined(self) -> None:
        """Check that every store that has differed is still complete (I34).

        Raises:
            Violation: a quarantined file is missing or has changed.
        """
        for disk, directory, files in self._differed:
            found = disk.copy(directory)
            for path, image in files.items():
                name = os.path.basename(path)
                if name not in found.list(directory) or found.read(os.path.join(directory, name)) != image:
                    raise Violation(f"I34: {name} of a store that has differed is no longer in {directory}")

    def clear_differed(self, disk: FaultyDisk, data_dir: DataDir) -> bool:
        """Delete the quarantined stores of a member that has differed twice, as an operator would to allow a repair.

        Return False, and delete nothing, if there are fewer than two.

        Raises:
            Violation: a quarantined file is missing or has changed.
        """
        directories = self._directories(disk, data_dir)
        if len(directories) < 2:
            return False
        self.check_quarantined()
        self._differed = [(owner, directory, files) for owner, directory, files in self._differed if owner is not disk]
        for directory in directories:
            for name in disk.list(directory):
                disk.lose(os.path.join(directory, name))
        return True
