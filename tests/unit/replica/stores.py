"""Stores on disk, and the snapshots that replicas make of them."""

from pathlib import Path

from raftkv.mvcc import LmdbBackend, Store
from raftkv.mvcc.encoding import decode_kv
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind, InstallSnapshot
from raftkv.replica import snapshot_files as snapshots
from raftkv.replica.headers import HeaderEncoder
from raftkv.replica.membership import Membership
from raftkv.replica.snapshot_files import SnapshotReceiver, StoreCopy, copy_store
from raftkv.replica.state import ReplicatedState
from tests.unit.replica.idle import idle_proposals

OLD, NEW = 3, 40


def make_store(directory: Path, entries: int, term: int) -> None:
    """Create a store that has applied this number of entries: a lease and puts, one of them with the lease."""
    backend = LmdbBackend(str(directory / "store"))
    store = Store(backend)
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1), rpc_pb2.Member(ID=2)])
    proposals = idle_proposals()
    state = ReplicatedState(store, membership, proposals, HeaderEncoder(1, 1))
    grant = log_pb2.Proposal(lease_grant=rpc_pb2.LeaseGrantRequest(ID=9, TTL=60))
    puts = [
        log_pb2.Proposal(put=rpc_pb2.PutRequest(key=b"k%d" % number, value=b"%d" % term, lease=9 * (number == 2)))
        for number in range(2, entries + 1)
    ]
    batches = [log_pb2.Batch(proposals=[proposal]).SerializeToString() for proposal in (grant, *puts)]
    state.apply([Entry(term, index, EntryKind.NORMAL, data) for index, data in enumerate(batches, 1)])
    flush = store.begin_flush()
    assert flush is not None
    flush.write()
    backend.close()


def copy_of(directory: Path) -> StoreCopy:
    backend = LmdbBackend(str(directory / "store"))
    try:
        return copy_store(backend, str(directory), 2)
    finally:
        backend.close()


def receive(directory: Path, copy: StoreCopy) -> SnapshotReceiver:
    receiver = SnapshotReceiver(str(directory), InstallSnapshot(1, 2, 5, copy.metadata))
    for offset in range(0, copy.size_bytes, 10_000):
        receiver.write(copy.read(offset, 10_000))
    return receiver


def contents(directory: Path) -> tuple[int, int, set[bytes]]:
    backend = LmdbBackend(str(directory / "store"))
    store = Store(backend)
    index = snapshots.metadata_of(backend).index
    values = {decode_kv(encoded_kv).value for encoded_kv in store.select((b"", None))}
    backend.close()
    return index, store.count((b"", None)), values
