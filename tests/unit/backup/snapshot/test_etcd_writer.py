"""Stores written as the database of an etcd. The expected content is that of a snapshot of etcd 3.7.4 with the same
data."""

import contextlib
import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.backup.snapshot.bbolt.database import Database
from raftkv.backup.snapshot.conversion import convert
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.backup.snapshot.etcd_writer import etcd_database
from raftkv.pb import auth_pb2, log_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.replica.state.alarms import Alarms
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import set_applied_position
from raftkv.store.auth import AuthStore
from raftkv.store.engine import LEASES, Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store, etcd_history, etcd_history_sizes, write_bump
from tests.support.builders.store_steps import apply_delete, apply_put, open_backend
from tests.unit.store.mvcc.requests import Requests

FIRST, SECOND, LEARNER = 0x2129635DEEBC8846, 0xB7B6D52E22074EDB, 0xDDAB8CC04BE387A2


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    backend = open_backend(str(tmp_path / "store"))
    yield Store(backend)
    backend.close()


@pytest.fixture
def written(store: Store, tmp_path: Path) -> Callable[[], Path]:
    """Return a function that writes the store to a file."""

    def write() -> Path:
        view = store.view()
        with (tmp_path / "db").open("wb") as file:
            file.writelines(etcd_database(view)[1])
        view.close()
        return tmp_path / "db"

    return write


def revision(main: int, mark: bytes = b"") -> bytes:
    return main.to_bytes(8) + b"_" + bytes(8) + mark


def test_every_bucket_matches_etcd(store: Store, written: Callable[[], Path]) -> None:
    leases = LeaseStore(store)
    membership = Membership(store)
    membership.bootstrap(rpc_pb2.Member(ID=one, peerURLs=[f"http://h:{one % 10}"]) for one in (FIRST, SECOND))
    membership.publish(log_pb2.MemberAttributes(member_id=FIRST, name="m0", client_urls=["http://h:2379"]))
    membership.apply(log_pb2.ConfChange(remove=SECOND), 7)
    learner = rpc_pb2.Member(ID=LEARNER, peerURLs=["http://127.0.0.1:1"], isLearner=True)
    membership.apply(log_pb2.ConfChange(add=learner), 8)
    leases.grant(5, 600)
    apply_put(store, rpc_pb2.PutRequest(key=b"k0", value=b"v"))
    apply_put(store, rpc_pb2.PutRequest(key=b"k0", value=b"w"))
    apply_put(store, rpc_pb2.PutRequest(key=b"l", value=b"x", lease=5))
    apply_delete(store, rpc_pb2.DeleteRangeRequest(key=b"k0"))
    store.compact(4)
    while store.compacting:
        store.compaction_step()
    auth = AuthStore(store)
    auth.load()
    auth.user_add(rpc_pb2.AuthUserAddRequest(name="root"), b"$2a$10$")
    auth.role_add("root")
    auth.user_grant_role("root", "root")
    auth.role_add("r")
    granted = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"a", range_end=b"z")
    auth.role_grant_permission(rpc_pb2.AuthRoleGrantPermissionRequest(name="r", perm=granted))
    auth.enable()
    Alarms(store).apply(rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=FIRST, alarm="NOSPACE"))
    set_applied_position(store, 39, 2)

    with Database(str(written())) as database:
        buckets = {name: dict(bucket.items()) for name, bucket in database.root.buckets()}
    version = b"3.6.0"
    assert buckets == {
        b"alarm": {b"\x08\xc6\x90\xf2\xf5\xde\xeb\xd8\x94!\x10\x01": b""},
        b"auth": {b"authEnabled": b"\1", b"authRevision": b"\0\0\0\0\0\0\0\6"},
        b"authRoles": {b"r": b"\n\x01r\x12\x08\x08\x02\x12\x01a\x1a\x01z", b"root": b"\n\x04root"},
        b"authUsers": {b"root": b'\n\x04root\x12\x07$2a$10$\x1a\x04root"\x00'},
        b"cluster": {b"clusterVersion": version},
        b"key": {
            revision(3): b"\n\x02k0\x10\x02\x18\x03 \x02*\x01w",
            revision(4): b"\n\x01l\x10\x04\x18\x04 \x01*\x01x0\x05",
            revision(5, b"t"): b"\n\x02k0",
        },
        b"lease": {b"\0\0\0\0\0\0\0\5": b"\x08\x05\x10\xd8\x04"},
        b"members": {
            b"2129635deebc8846": b'{"id":2389550332385200198,"peerURLs":["http://h:8"],"name":"m0",'
            b'"clientURLs":["http://h:2379"]}',
            b"ddab8cc04be387a2": b'{"id":15973015260934408098,"peerURLs":["http://127.0.0.1:1"],"isLearner":true}',
        },
        b"members_removed": {b"b7b6d52e22074edb": b"removed"},
        b"meta": {
            b"confState": b'{"voters":[2389550332385200198],"learners":[15973015260934408098],"auto_leave":false}',
            b"consistent_index": b"\0\0\0\0\0\0\0'",
            b"finishedCompactRev": revision(4),
            b"scheduledCompactRev": revision(4),
            b"storageVersion": version,
            b"term": b"\0\0\0\0\0\0\0\2",
        },
    }


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_a_written_store_can_be_read_back_without_previous_values(
    seed: int, store: Store, written: Callable[[], Path]
) -> None:
    leases = LeaseStore(store)
    for lease in (-7, 1, 77, 1 << 62):
        leases.grant(lease, 1 + abs(lease) % 1000)
    requests = Requests(seed)
    for step in range(600):
        requests.revision = store.revision
        with contextlib.suppress(StatusError):
            store.txn(requests.txn())
        if step % 250 == 0:
            store.flush()
        if step == 300:
            store.compact(store.revision - 20)
            while store.compacting:
                store.compaction_step()
    apply_put(store, rpc_pb2.PutRequest(key=b"large", value=random.Random(seed).randbytes(100_000)))
    read = Backend()
    with EtcdFile(str(written()), skip_hash_check=True) as file:
        assert file.compacted_revision == store.compacted_revision
        convert(file, read)
    records = list(store.view().records())
    # Of each key, etcd keeps only the last record up to the compacted revision.
    last = {record[2]: record for record in records if record[0] <= store.compacted_revision}
    expected = [one for one in records if one[0] > store.compacted_revision or not one[3] or last[one[2]] is one]
    assert list(read.view().records()) == expected
    assert [(key, record[:16]) for key, record in read.scan(LEASES)] == [
        (key, record[:16]) for key, record in store.backend.scan(LEASES)
    ]
    assert Store(read).revision == store.revision


def test_the_sizes_of_the_history_are_known_without_reading_it() -> None:
    store = Store(Backend())
    # Around the sizes at which a length needs another byte.
    for size in (*range(100, 135), *range(16_360, 16_390)):
        apply_put(store, rpc_pb2.PutRequest(key=b"k", value=bytes(size)))
    apply_delete(store, rpc_pb2.DeleteRangeRequest(key=b"k"))
    write_bump(store.backend, 1)
    view = store.view()
    expected = [(key, len(value)) for key, value in etcd_history(view)]
    assert [(key, len(value)) for key, value in etcd_history_sizes(view)] == expected


def test_deadlines_become_remaining_ttls_and_back(store: Store, written: Callable[[], Path]) -> None:
    leases = LeaseStore(store)
    for lease_id in (1, 2, 3):
        leases.grant(lease_id, 600)
    leases.checkpoint([(2, 5400), (3, 4990)], 5000, leases.grants)
    backend = Backend()
    with EtcdFile(str(written()), skip_hash_check=True) as file:
        convert(file, backend)
    restored = LeaseStore(Store(backend))
    assert [lease.remaining_ttl(restored.clock) for lease in restored.leases.values()] == [0, 400, 1]
