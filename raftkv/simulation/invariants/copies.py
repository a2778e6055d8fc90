"""Which members durably hold an entry, and the one loss of entries that elections need not survive.

A member learns of a new voter only from its log. If all voters that committed a membership change lose it, they elect
a leader without it, even if the new voter holds every entry (docs/design.md#a-shortened-log).
"""

from collections.abc import Callable

from raftkv.raft import EntryKind, NodeId, RaftNode
from raftkv.simulation.invariants.safety import Invariants
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.simulation.world.machine import Machine
from raftkv.store.wal import RefusedLog, Wal, WalContents


def read_log(disk: FaultyDisk, directory: str) -> WalContents | None:
    """Return the contents of a log, or None if it is missing or refused. `disk` should be a copy."""
    try:
        _, contents = Wal.open(disk, directory)
    except RefusedLog, FileNotFoundError:
        return None
    return contents


def holds(machine: Machine, index: int, term: int) -> bool:
    """Return whether the log on a machine durably holds an entry, or a snapshot of its index."""
    directory = machine.data_dir.wal
    return log_holds(read_log(machine.disk.copy(directory, durable=True), directory), index, term)


def log_holds(log: WalContents | None, index: int, term: int) -> bool:
    """Return whether a result of `read_log` holds an entry, or a snapshot of its index."""
    return log is not None and (
        index <= log.snapshot.index or any((one.term, one.index) == (term, index) for one in log.entries)
    )


def lost_change(leader: RaftNode, invariants: Invariants, machine_of: Callable[[NodeId], Machine | None]) -> int:
    """Return the index of a membership change that is lost on all voters that committed it, or 0.

    Only the first committed change that the new leader lacks is considered.
    """
    for entry in invariants.committed[leader.log.snapshot_index :]:
        if entry.kind is EntryKind.CONF_CHANGE and leader.log.term(entry.index) != entry.term:
            machines = filter(None, map(machine_of, invariants.committed_by[entry.index]))
            return 0 if any(holds(machine, entry.index, entry.term) for machine in machines) else entry.index
    return 0
