"""What the members' disks hold, for runs in which the members cannot show it by recovering.

The disks must agree (I5), and hold all acknowledged writes (I7). Everything is read from a copy of what is durable, as
a start after a power failure would find it.
"""

from typing import NamedTuple

from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import EntryKind, NodeId
from raftkv.replica.persistence.snapshot_files import open_backend
from raftkv.replica.state.state_machine import applied_position
from raftkv.simulation.cluster import SimulatedCluster
from raftkv.simulation.invariants.copies import log_holds, read_log
from raftkv.simulation.world.machine import Machine
from raftkv.store.engine import StoreDamaged
from raftkv.store.mvcc import Store
from raftkv.store.wal import WalContents
from raftkv.testing.checkers.violation import Violation


class StoredData(NamedTuple):
    """The log and the store of one machine. Each is None if it is missing, or cannot be opened."""

    log: WalContents | None
    store: Store | None

    @property
    def applied_index(self) -> int:
        """The index of the last entry in the store; 0 without one."""
        return 0 if self.store is None else applied_position(self.store.backend).index

    def put_keys(self) -> set[bytes]:
        """Return the keys in the store, and those that the log puts. Deletions and transactions are ignored."""
        keys: set[bytes] = set()
        if self.store is not None:
            everything = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)
            keys.update(kv.key for kv in rpc_pb2.RangeResponse.FromString(b"".join(self.store.range(everything))).kvs)
        for _, _, kind, data in self.log.entries if self.log is not None else ():
            if EntryKind(kind) is EntryKind.NORMAL:
                keys.update(one.put.key for one in log_pb2.Batch.FromString(data).proposals if one.HasField("put"))
        return keys


def read_data(machine: Machine) -> StoredData:
    """Return the data of a machine's member. If a fault has replaced its volume, that is on the original one."""
    disk, paths = machine.unmounted or machine.disk, machine.data_dir
    log = read_log(disk.copy(paths.wal, durable=True), paths.wal)
    if log is None:
        return StoredData(None, None)
    try:
        return StoredData(
            log, Store(open_backend(disk.copy(paths.store, durable=True), paths.store, log.snapshot.index))
        )
    except StoreDamaged:
        return StoredData(log, None)


def check_disks(cluster: SimulatedCluster) -> dict[int, StoredData]:
    """Check that the committed entries are on the disks. Return the data of each machine, by its number.

    Raises:
        Violation: a disk lacks or contradicts a committed entry, and no fault explains that.
    """
    found = {machine.number: read_data(machine) for machine in cluster.machines}
    members = {number: member for member, number in cluster.members.items()}
    for number, data in found.items():
        if members[number] not in cluster.invariants.removed:
            _check_member(cluster, members[number], data)
    # No fault destroys the last copy of an entry. A log that holds the newest one holds all earlier ones.
    for last in cluster.invariants.committed[-1:]:
        if not any(log_holds(data.log, last.index, last.term) for data in found.values()):
            raise Violation(f"I7: no disk holds the committed entry {last.index}")
    return found


def _check_member(cluster: SimulatedCluster, member: NodeId, data: StoredData) -> None:
    machine, committed, log = cluster.machines[cluster.members[member]], cluster.invariants.committed, data.log
    if machine.rejoining:
        # A fault has destroyed its data, and it will get another ID.
        return
    index = cluster.invariants.acknowledged_index(member)
    lost_tail = (machine.unmounted or machine.disk).torn_log and log is not None and log.recovering
    # Winning ends a recovery, even if all voters have lost a membership change. The run stops there.
    won_without_tail = log is not None and log.losses > 0 and member == cluster.leader_without_change
    if index and not (lost_tail or won_without_tail) and not log_holds(log, index, committed[index - 1].term):
        raise Violation(f"I7: the disk of member {machine.number} lacks entry {index}, which it has acknowledged")
    if log is None:
        return
    for term, index, _, payload in log.entries:
        known = committed[index - 1] if index <= min(log.hard_state.commit, len(committed)) else None
        if known is not None and (known.term, known.data) != (term, payload):
            raise Violation(f"I5: the disk of member {machine.number} has another entry {index} than was committed")
    if data.applied_index < log.compacted() and not (lost_tail or machine.needs_repair or _differs(cluster, member)):
        raise Violation(f"I7: neither the store nor the log of member {machine.number} has entry {log.compacted()}")


def _differs(cluster: SimulatedCluster, member: NodeId) -> bool:
    """Return whether a member's store may be in quarantine, because a fault has changed its state."""
    return bool(cluster.repair_checks.marks.get(member))
