"""Checks that committed entries are on the disks of a majority, and flushed ones on the member's own (I9).

The checks compare with `ObservedWal`, so they find a fault even if no power failure exposes it.
docs/design.md#slow-disks says what a member may do with entries that its disk lacks.
"""

from collections import defaultdict
from collections.abc import Sequence

from raftkv.raft import Entry, EntryKind, NodeId, Role
from raftkv.raft.log import ENTRY_OVERHEAD_BYTES
from raftkv.replica.replica import Replica
from raftkv.replica.state.state_machine import applied_position
from raftkv.simulation.world.machine import Process
from raftkv.store.engine import MANIFEST
from raftkv.store.engine.manifest import decode_manifest, meta_of
from raftkv.testing.checkers.violation import Violation


class DurabilityChecks:
    """Compares the members of one cluster with their logs on disk. Each check raises `Violation`."""

    def __init__(self) -> None:
        self._written: dict[NodeId, list[set[tuple[int, int]]]] = defaultdict(list)
        """`ObservedWal.written` of each start of each member."""
        self._manifests: dict[NodeId, bytes] = {}
        """The manifest of each member at its last check."""

    def started(self, process: Process) -> None:
        """Observe a process that has just opened its log."""
        self._written[process.replica.node.id].append(process.wal.written)

    def check_disk(self, process: Process) -> None:
        """Check that the log on disk holds what Raft takes for durable, and what the store has flushed."""
        node = process.replica.node
        durable, term = node.log.durable, node.log.term(node.log.durable)
        if term is not None and not process.wal.holds(durable, term):
            raise Violation(f"I9: {node.id:x} takes entry {durable} of term {term} for durable, but its disk lacks it")
        manifest = process.replica.state.store.backend.durable.manifest
        if manifest and manifest is not self._manifests.get(node.id):
            self._manifests[node.id] = manifest
            index, term = applied_position(meta_of(decode_manifest(MANIFEST, manifest)))
            if not process.wal.holds(index, term):
                raise Violation(f"I9: {node.id:x} has flushed entry {index}, which is not in its durable log")

    def check_commit(self, replica: Replica, entry: Entry) -> None:
        """Check that a majority has written an entry that a leader is the first to commit."""
        node = replica.node
        if node.role is not Role.LEADER or node.term != entry.term:
            return
        position = entry.index, entry.term
        holders = {member for member, starts in self._written.items() if any(position in one for one in starts)}
        before = [conf_state for index, conf_state in replica.state.membership.points if index < entry.index]
        if not before[-1].has_quorum(holders):
            raise Violation(f"I9: {node.id:x} commits entry {entry.index}, which no majority has made durable")

    def check_applied(self, process: Process, committed: Sequence[Entry]) -> None:
        """Check the applied entries that a member's disk lacks. `committed` begins at index 1."""
        node, size = process.replica.node, 0
        for index in range(process.replica.state.index, 0, -1):
            entry = committed[index - 1]
            if process.wal.holds(index, entry.term):
                break
            if entry.kind is EntryKind.CONF_CHANGE:
                raise Violation(f"I9: {node.id:x} has applied membership change {index}, which is not on its disk")
            if index == 1 or committed[index - 2].term != entry.term:
                raise Violation(f"I9: {node.id:x} has applied entry {index}, but its disk has none of that term")
            size += len(entry.data) + ENTRY_OVERHEAD_BYTES
        if size > node.config.max_early_bytes:
            raise Violation(f"I9: {node.id:x} has applied {size} bytes that are not on its disk")
