"""Stores on disk, and the snapshots that replicas make of them."""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path

from raftkv.load.tasks import finish
from raftkv.pb import kv_pb2, log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind, InstallSnapshot
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.responder import Responder
from raftkv.replica.persistence import snapshot_files as snapshots
from raftkv.replica.persistence.snapshot_files import SnapshotReceiver, StoreCopy
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.budgets import read_scheduler
from tests.support.builders.store_steps import open_backend
from tests.support.replica.idle import idle_proposals

OLD, NEW = 3, 40


def make_store(directory: Path, entries: int, term: int) -> None:
    """Create a store that has applied this number of entries: a lease and puts, one of them with the lease."""
    backend = open_backend(directory / "store")
    store = Store(backend)
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1), rpc_pb2.Member(ID=2)])
    proposals = idle_proposals()
    state = ReplicatedState(store, membership, Responder(proposals, HeaderEncoder(1, 1), scheduler=read_scheduler()))
    grant = log_pb2.Proposal(lease_grant=rpc_pb2.LeaseGrantRequest(ID=9, TTL=60))
    puts = [
        log_pb2.Proposal(put=rpc_pb2.PutRequest(key=b"k%d" % number, value=b"%d" % term, lease=9 * (number == 2)))
        for number in range(2, entries + 1)
    ]
    batches = [log_pb2.Batch(proposals=[proposal]).SerializeToString() for proposal in (grant, *puts)]
    for index, data in enumerate(batches, 1):
        finish(state.apply(Entry(term, index, EntryKind.NORMAL, data)))
    store.flush()
    backend.close()


@contextmanager
def copy_of(directory: Path) -> Iterator[StoreCopy]:
    with closing(open_backend(directory / "store")) as backend, closing(StoreCopy(backend)) as copy:
        yield copy


def receive(current: Backend, leader: Path) -> SnapshotReceiver:
    """Write the store of a leader beside the current one."""
    with copy_of(leader) as copy:
        files = current.files
        receiver = SnapshotReceiver(
            files.disk,
            files.directory,
            files.generation + 1,
            InstallSnapshot(sender=1, to=2, term=5, metadata=copy.metadata()),
        )
        while data := copy.read(500):
            receiver.write(data)
    return receiver


def generations(directory: Path) -> set[str]:
    """Return the generations that have files in a store's directory, and the names of its manifests."""
    return {path.name.partition("-")[0].lstrip("0") for path in (directory / "store").iterdir()}


def all_keys(store: Store) -> Sequence[kv_pb2.KeyValue]:
    body = store.range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))
    return rpc_pb2.RangeResponse.FromString(b"".join(body)).kvs


def contents(directory: Path) -> tuple[int, int, set[bytes]]:
    backend = open_backend(directory / "store")
    store = Store(backend)
    index = snapshots.metadata_of(backend).index
    values = {kv.value for kv in all_keys(store)}
    backend.close()
    return index, store.count((b"", None)), values
