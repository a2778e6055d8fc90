"""Leases and their keys after log entries and restarts."""

from pathlib import Path

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.engine import LEASES, Backend
from raftkv.store.lease import MAX_TTL_SECONDS, LeaseStore
from raftkv.store.mvcc import Events, Store
from raftkv.system.resources import UNLIMITED
from tests.support.builders.store_steps import apply_delete, apply_put, open_backend
from tests.support.replica.lease_world import LeaseCluster
from tests.unit.store.mvcc.contents import contents


def make() -> tuple[Store, LeaseStore]:
    store = Store(Backend())
    return store, LeaseStore(store)


def put(store: Store, key: bytes, lease: int = 0, **options: bool) -> None:
    apply_put(store, pb.PutRequest(key=key, lease=lease, **options))


def keys(leases: LeaseStore, lease_id: int) -> set[bytes]:
    lease = leases.get(lease_id)
    assert lease is not None
    return set(lease.keys)


@pytest.mark.parametrize(
    ("lease_id", "ttl", "error"),
    [
        (1, 10, errors.LeaseExist),
        (0, 10, errors.LeaseNotFound),
        (2, MAX_TTL_SECONDS + 1, errors.LeaseTTLTooLarge),
        (1, MAX_TTL_SECONDS + 1, errors.LeaseTTLTooLarge),
    ],
)
def test_a_refused_grant_changes_nothing(lease_id: int, ttl: int, error: type[Exception]) -> None:
    _, leases = make()
    leases.grant(1, 5)
    with pytest.raises(error):
        leases.grant(lease_id, ttl)
    assert list(leases.leases) == [1]
    assert leases.grants == 1


def test_revoking_deletes_all_keys_at_one_revision() -> None:
    store, leases = make()
    leases.grant(1, 5)
    for key in (b"c", b"a", b"b"):
        put(store, key, 1)
    put(store, b"other")
    before, position = store.revision, store.position
    finish(leases.revoke(1))
    assert store.revision == before + 1
    encoded = finish(Events(store, position, UNLIMITED).encode(range(position, store.position), True))
    events = pb.WatchResponse.FromString(b"".join(encoded)).events
    assert [event.kv.key for event in events] == [b"a", b"b", b"c"]
    for event in events:
        assert (event.type, event.prev_kv.lease, event.kv.mod_revision) == (event.DELETE, 1, before + 1)
    assert store.count((b"", None)) == 1
    with pytest.raises(errors.LeaseNotFound):
        finish(leases.revoke(1))


def test_a_lease_and_all_its_keys_remain_until_the_last_step_of_its_revocation() -> None:
    store = Store(Backend(), batch_keys=2)
    leases = LeaseStore(store)
    leases.grant(1, 5)
    for number in range(9):
        put(store, b"%d" % number, 1)
    before, unfinished = contents(store), 0
    for _ in leases.revoke(1):
        unfinished += store.writing
        assert (contents(store), len(keys(leases, 1))) == (before, 9)
    assert unfinished >= 4
    assert (contents(store), leases.get(1)) == ([], None)


def test_revoking_a_lease_without_keys_keeps_the_revision() -> None:
    store, leases = make()
    leases.grant(1, 5)
    finish(leases.revoke(1))
    assert store.revision == 1


def test_each_expired_lease_has_its_own_revision() -> None:
    store, leases = make()
    for lease_id in (1, 2):
        leases.grant(lease_id, 5)
        for number in range(3):
            put(store, b"%d-%d" % (lease_id, number), lease_id)
    before = store.revision
    finish(leases.expire([2, 1, 9], leases.grants))
    assert store.revision == before + 2
    assert not leases


def test_a_key_is_attached_to_the_lease_of_its_newest_version() -> None:
    store, leases = make()
    leases.grant(1, 5)
    leases.grant(2, 5)
    put(store, b"k", 1)
    assert (keys(leases, 1), keys(leases, 2)) == ({b"k"}, set())
    put(store, b"k", 2)
    assert (keys(leases, 1), keys(leases, 2)) == (set(), {b"k"})
    put(store, b"k", ignore_lease=True)
    assert keys(leases, 2) == {b"k"}
    put(store, b"k")
    assert keys(leases, 2) == set()
    put(store, b"k", 2)
    apply_delete(store, pb.DeleteRangeRequest(key=b"a", range_end=b"z"))
    assert keys(leases, 2) == set()
    finish(leases.revoke(2))
    with pytest.raises(errors.LeaseNotFound):
        put(store, b"k", 2)


def test_transactions_attach_and_detach_keys() -> None:
    store, leases = make()
    leases.grant(1, 5)
    put(store, b"gone", 1)
    request = pb.TxnRequest()
    request.success.add().request_put.CopyFrom(pb.PutRequest(key=b"a", lease=1))
    request.success.add().request_delete_range.key = b"gone"
    nested = request.success.add().request_txn
    nested.success.add().request_put.CopyFrom(pb.PutRequest(key=b"b", lease=1))
    store.txn(request)
    assert keys(leases, 1) == {b"a", b"b"}
    nested.success[0].request_put.lease = 99
    with pytest.raises(errors.LeaseNotFound):
        store.txn(request)
    assert keys(leases, 1) == {b"a", b"b"}


def test_leases_and_their_keys_survive_a_restart(tmp_path: Path) -> None:
    path = str(tmp_path / "store")
    backend = open_backend(path)
    store = Store(backend)
    leases = LeaseStore(store)
    for lease_id in (1, 2, -3):
        leases.grant(lease_id, 100)
        put(store, b"k%d" % lease_id, lease_id)
    put(store, b"k1", 2)
    finish(leases.revoke(-3))
    leases.checkpoint([(2, 110)], 70, leases.grants)
    store.flush()
    leases.grant(4, 5)
    backend.close()

    backend = open_backend(path)
    store = Store(backend)
    reopened = LeaseStore(store)
    assert {
        lease.id: (lease.ttl, lease.remaining_ttl(reopened.clock), lease.serial) for lease in reopened.leases.values()
    } == {
        1: (100, 0, 1),
        2: (100, 40, 2),
    }
    assert (reopened.grants, reopened.checkpointed) == (3, 1)
    assert (keys(reopened, 1), keys(reopened, 2)) == (set(), {b"k1", b"k2"})
    backend.close()


def test_followers_have_the_same_leases() -> None:
    world = LeaseCluster()
    for lease_id in range(1, 6):
        world.grant(lease_id, 30 * lease_id)
        world.put(b"%d" % lease_id, lease_id)
    world.delete(b"3", b"5")
    world.run(70, step=0.9)
    for member in world.members:
        world.catch_up(member)
    first = world.members[0]
    assert set(first.leases.leases) == {3, 4, 5}
    assert any(lease.deadline for lease in first.leases.leases.values())
    for member in world.members[1:]:
        assert dict(member.leases.leases) == dict(first.leases.leases)
        assert contents(member.store) == contents(first.store)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_lease_with_the_id_of_a_lost_one_has_the_same_keys_with_and_without_a_restart(restarts: bool) -> None:
    store, leases = make()
    leases.grant(1, 100)
    for key in (b"orphan", b"overwritten", b"deleted"):
        put(store, key, 1)
    # As in a snapshot of etcd whose keys have outlived their lease.
    store.backend.delete(LEASES, (1).to_bytes(8, "big"))
    store.save_revision()
    store = Store(store.backend)
    leases = LeaseStore(store)
    put(store, b"overwritten")
    apply_delete(store, pb.DeleteRangeRequest(key=b"deleted"))
    leases.grant(1, 100)
    if restarts:
        leases = LeaseStore(Store(store.backend))
    assert keys(leases, 1) == {b"orphan"}
