"""The hash of the replicated state, and the changes of each entry."""

from contextlib import closing
from pathlib import Path
from typing import Any

from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import Entry, EntryKind
from raftkv.replica.state.changes import EntryChanges, StateHash, hash_state
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState, set_applied_position
from raftkv.store.engine import META, Backend
from raftkv.store.mvcc import Store, write_revision
from raftkv.store.mvcc.encoding import decode_kv
from raftkv.store.mvcc.importer import Importer
from tests.support.builders.store_steps import open_backend, reclaim
from tests.support.replica.controlled import ALL, ColdDisk, put

type Operations = list[log_pb2.Proposal] | log_pb2.ConfChange


def member(number: int) -> rpc_pb2.Member:
    return rpc_pb2.Member(ID=number, peerURLs=[f"http://n{number}:2380"])


def one(**operation: Any) -> list[log_pb2.Proposal]:
    return [log_pb2.Proposal(**operation)]


LOG: list[Operations] = [
    one(lease_grant={"ID": 7, "TTL": 60}),
    [put(b"a", b"1", lease=7), put(b"b", b"1"), put(b"refused", lease=8), put(b"b", b"2")],
    log_pb2.ConfChange(add=member(2)),
    [],
    one(user_add={"name": "ann", "hashedPassword": "AAAA"}),
    one(txn={"success": [{"request_put": {"key": b"c"}}, {"request_delete_range": {"key": b"b"}}]}),
    log_pb2.ConfChange(add=member(3)),
    one(member_attributes={"member_id": 1, "name": "one"}),
    [put(b"c", b"2"), *one(compaction={"revision": 6}), put(b"b", b"3")],
    one(lease_revoke={"ID": 7}),
    log_pb2.ConfChange(remove=2),
    one(delete_range=ALL),
    one(alarm={"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}),
    one(compaction={"revision": 9}),
]


def new_state(backend: Backend, introduced: tuple[int, ...] = ()) -> ReplicatedState:
    store = Store(backend)
    membership = Membership(store)
    membership.bootstrap([member(1)], map(member, introduced))
    return ReplicatedState(store, membership)


def entry_after(state: ReplicatedState, operations: Operations) -> Entry:
    if isinstance(operations, log_pb2.ConfChange):
        return Entry(1, state.index + 1, EntryKind.CONF_CHANGE, operations.SerializeToString())
    return Entry(1, state.index + 1, EntryKind.NORMAL, log_pb2.Batch(proposals=operations).SerializeToString())


def apply(state: ReplicatedState, operations: Operations) -> None:
    finish(state.apply(entry_after(state, operations)))


def hashed(store: Store, index: int) -> StateHash:
    while store.compaction_step():
        pass
    return hash_state(store.view(), index)


def replayed(changes: list[EntryChanges]) -> Store:
    """Return the store of the initial members after these changes."""
    backend = new_state(Backend()).store.backend
    importer = Importer(backend)
    for entry in changes:
        revisions, keys, values, tables = entry.journal
        for place, (main, key, value) in enumerate(zip(revisions, keys, values, strict=True)):
            sub = place - revisions.index(main)
            if value:
                importer.version(main, sub, decode_kv(value))
            else:
                importer.deletion(main, sub, key)
        for table, key, item, _ in tables:
            if item is None:
                backend.delete(table, key)
            else:
                backend.put(table, key, item)
    write_revision(backend, changes[-1].revision, -1)
    store = Store(backend)
    set_applied_position(store, changes[-1].applied_index, changes[-1].term)
    return store


def test_the_changes_reproduce_the_state_after_each_entry(tmp_path: Path) -> None:
    """They are read last, when their records have been flushed, compacted and rewritten."""
    with closing(open_backend(tmp_path, ColdDisk())) as backend:
        state, changes, hashes = new_state(backend, introduced=(1, 2, 3)), list[EntryChanges](), []
        state.subscribe(changes.append)
        for operations in LOG:
            apply(state, operations)
            hashes.append(hashed(state.store, state.index))
            state.membership.compact(state.index)
            if state.index % 3 == 0:
                reclaim(backend)
        assert [entry.applied_index for entry in changes] == list(range(1, len(LOG) + 1))
        assert [hashed(replayed(changes[:index]), index) for index in range(1, len(LOG) + 1)] == hashes


def test_a_subscription_during_an_entry_begins_with_the_next_one() -> None:
    state, changes = new_state(Backend()), list[EntryChanges]()
    task = state.apply(entry_after(state, [put(b"a"), put(b"b")]))
    next(task)
    state.subscribe(changes.append)
    finish(task)
    apply(state, [put(b"c")])
    assert [(entry.applied_index, entry.revision, entry.journal.keys) for entry in changes] == [(2, 4, [b"c"])]


def test_the_hash_does_not_depend_on_files_restarts_or_the_start_of_the_log(tmp_path: Path) -> None:
    initial_member, joined = new_state(Backend()), new_state(open_backend(tmp_path, ColdDisk()), introduced=(1, 2, 3))
    histories_differ = False
    for operations in LOG:
        for state in (initial_member, joined):
            apply(state, operations)
        joined.store.compaction_step(1)
        joined.store.flush()
        reclaim(joined.store.backend)
        joined.store.backend.close()
        store = Store(open_backend(tmp_path, ColdDisk()))
        joined = ReplicatedState(store, Membership(store))
        joined.membership.compact(joined.index)
        assert hashed(initial_member.store, initial_member.index) == hashed(store, joined.index)
        histories_differ |= store.get_meta(b"member_history") != initial_member.store.backend.get(
            META, b"member_history"
        )
    assert histories_differ
    joined.store.backend.close()


def test_any_difference_changes_the_digest() -> None:
    endings: list[list[Operations]] = [
        [[]],
        [[], []],
        [[put(b"a", b"1")]],
        [[put(b"a", b"2")]],
        [[put(b"b", b"1")]],
        [[put(b"a", b"1", lease=7)]],
        [one(delete_range={"key": b"a"})],
        [one(delete_range={"key": b"b"})],
        [one(compaction={"revision": 2})],
        [one(lease_grant={"ID": 8, "TTL": 60})],
        [one(lease_grant={"ID": 8, "TTL": 61})],
        [one(lease_checkpoints={"term": 1, "grants": 1, "clock": 1, "ids": [7], "deadlines": [5]})],
        [one(user_add={"name": "ann", "hashedPassword": "AAAA"})],
        [one(user_add={"name": "ann", "hashedPassword": "BBBB"})],
        [one(role_add={"name": "ann"})],
        [one(member_attributes={"member_id": 1, "name": "one"})],
        [log_pb2.ConfChange(add=member(3))],
        [log_pb2.ConfChange(remove=2)],
        [one(alarm={"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"})],
        [one(alarm={"action": "ACTIVATE", "memberID": 1, "alarm": "NOSPACE"}, caller={"member": True})],
    ]
    digests = set()
    for ending in endings:
        state = new_state(Backend())
        for operations in LOG[:3] + ending:
            apply(state, operations)
        digests.add(hashed(state.store, state.index).digest)
    assert len(digests) == len(endings)
