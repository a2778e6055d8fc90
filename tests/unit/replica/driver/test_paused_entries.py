"""Entries that take many event loop iterations: what others see meanwhile, and how much one iteration does.

Guarantees: overload.
"""

import asyncio
from contextlib import closing
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from raftkv import errors
from raftkv.load.tasks import BATCH_ITEMS, finish
from raftkv.pb import auth_pb2, log_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import Entry, EntryKind
from raftkv.replica.persistence import flush
from raftkv.replica.state.changes import StateHash, hash_state
from raftkv.replica.state.state_machine import applied_position
from raftkv.store.engine import MANIFEST, Backend, StoreDamaged, read_meta
from raftkv.store.mvcc import Store
from raftkv.system.disk import OsDisk
from tests.support.budgets import unlimited_account
from tests.support.replica.controlled import ALL, Follower, damage, follower, iterations, put, until
from tests.support.replica.stores import NEW, all_keys, contents, generations, make_store

pytestmark = pytest.mark.loop("virtual")

KEYS = 4 * BATCH_ITEMS
LEASE = 7
GRANT = log_pb2.Proposal(lease_grant=rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=60))
DELETE = rpc_pb2.DeleteRangeRequest(key=b"k", range_end=b"l")
REVOKE = log_pb2.Proposal(lease_revoke=rpc_pb2.LeaseRevokeRequest(ID=LEASE))
DELETIONS = {
    "range": log_pb2.Proposal(delete_range=DELETE),
    "txn": log_pb2.Proposal(txn=rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_delete_range=DELETE)])),
    "revocation": REVOKE,
    "expiry": log_pb2.Proposal(lease_expiry=log_pb2.LeaseExpiry(term=1, grants=1, ids=[LEASE])),
}
deletions = pytest.mark.parametrize("deletion", DELETIONS.values(), ids=DELETIONS)


async def fill(member: Follower, keys: int = KEYS) -> None:
    """Attach keys to a lease, at revision 2 and index 1."""
    ops = [rpc_pb2.RequestOp(request_put=put(b"k%05d" % number, lease=LEASE).put) for number in range(keys)]
    await member.apply(GRANT, log_pb2.Proposal(txn=rpc_pb2.TxnRequest(success=ops)))


async def pause_within(member: Follower, deletion: log_pb2.Proposal) -> None:
    await fill(member)
    member.commit([deletion])
    await until(lambda: member.store.writing)
    member.components.applier.suspend()
    await iterations()
    assert 0 < member.store.counts.deletes < KEYS


async def state_hash(member: Follower) -> StateHash:
    view = await member.api.maintenance.settled_view()
    return hash_state(view, applied_position(view).index)


def on_disk(member: Follower) -> tuple[int, int, int]:
    """Return applied index, revision and number of keys, as a start would find them."""
    with closing(Backend(str(member.directory))) as backend:
        store = Store(backend)
        return applied_position(backend).index, store.revision, len(all_keys(store))


@deletions
async def test_reads_see_no_part_of_a_revision(tmp_path: Path, deletion: log_pb2.Proposal) -> None:
    async with follower(tmp_path, apply_budget=10) as member:
        await pause_within(member, deletion)
        found = await member.range(**ALL)
        assert (found.header.revision, found.count, len(found.kvs)) == (2, KEYS, KEYS)
        assert (await member.range(**ALL, count_only=True)).count == KEYS
        assert (await member.range(key=b"k00000")).count == 1
        with pytest.raises(errors.FutureRev):
            await member.range(**ALL, revision=3)
        member.components.applier.resume()
        await asyncio.sleep(1)
        await until(lambda: member.caught_up)
        assert (await member.range(**ALL)).count == 0
        assert (await member.range(**ALL, revision=2, count_only=True)).count == KEYS


@deletions
async def test_the_keys_of_a_lease_are_listed_between_two_entries(tmp_path: Path, deletion: log_pb2.Proposal) -> None:
    """Virtual time passes only if the waiting call does not poll."""
    async with follower(tmp_path, apply_budget=10) as member:
        await pause_within(member, deletion)
        member.commit([put(b"other")])
        response = rpc_pb2.LeaseTimeToLiveResponse(ID=LEASE, TTL=60)
        abandoned, listed = (member.api.leases._add_keys(response, unlimited_account()) for _ in range(2))
        abandoned.cancel()
        await asyncio.sleep(1)
        assert not listed.done()
        member.components.applier.resume()
        found = rpc_pb2.LeaseTimeToLiveResponse.FromString(await listed)
        assert (found.TTL, list(found.keys)) == (60 if member.state.leases.exists(LEASE) else -1, [])
        await until(lambda: member.caught_up)


async def test_flushes_and_hashes_wait_for_the_end_of_an_entry(tmp_path: Path) -> None:
    async with follower(tmp_path, apply_budget=10) as member:
        await pause_within(member, REVOKE)
        maintenance = member.api.maintenance
        waiting = asyncio.gather(member.flush(), maintenance.hash(0), state_hash(member))
        await asyncio.sleep(1)
        assert on_disk(member) == (0, 1, 0)
        member.components.applier.resume()
        _, history, state = await waiting
        assert on_disk(member) == (2, 3, 0)
        assert (history.revision, state.applied_index) == (3, 2)
        assert (history, state) == (await maintenance.hash(0), await state_hash(member))


async def test_closing_stores_no_part_of_an_entry_and_ends_those_who_wait_for_it(tmp_path: Path) -> None:
    async with follower(tmp_path, apply_budget=10) as member:
        await pause_within(member, REVOKE)
        maintenance = member.api.maintenance
        waiting = asyncio.gather(maintenance.defragment(), maintenance.hash(0), return_exceptions=True)
        await iterations()
    assert on_disk(member) == (0, 1, 0)
    assert [type(error) for error in await waiting] == [errors.Stopped] * 2


@pytest.mark.slow
@deletions
async def test_a_snapshot_leaves_no_part_of_an_entry(tmp_path: Path, deletion: log_pb2.Proposal) -> None:
    make_store(tmp_path / "leader", NEW, 5)
    async with follower(tmp_path, apply_budget=10) as member:
        await pause_within(member, deletion)
        waiting = asyncio.gather(member.flush(), state_hash(member))
        await member.install(tmp_path / "leader")
        member.components.applier.resume()
        assert (await waiting)[1].applied_index == NEW
        await asyncio.sleep(1)
        assert (member.store.writing, list(member.state.leases.leases)) == (False, [9])
    assert contents(tmp_path) == (NEW, NEW - 1, {b"5"})
    assert generations(tmp_path) == {"manifest", "2"}


async def test_a_snapshot_discards_a_compare_that_waits_for_the_disk(tmp_path: Path) -> None:
    make_store(tmp_path / "leader", NEW, 5)
    async with follower(tmp_path) as member:
        await member.apply(put(b"k", b"precious"))
        await member.flush()
        member.reads.held = True
        call = await member.propose(
            txn(compare=[{"key": b"k", "target": "VALUE", "value": b"precious"}], success=[OTHER])
        )
        await until(lambda: member.reads.waiting)
        await member.install(tmp_path / "leader")
        member.reads.resume()
        with pytest.raises(errors.Timeout):
            await call
        await iterations()
    assert contents(tmp_path) == (NEW, NEW - 1, {b"5"})


# Work per iteration


async def most_per_iteration(member: Follower, done: Any) -> int:
    """Return the most by which `done()` grows in an iteration, until all entries are applied."""
    totals = [done()]
    await until(lambda: totals.append(done()) or member.caught_up)  # type: ignore[func-returns-value]
    return int(max(after - before for before, after in pairwise(totals)))


@deletions
async def test_a_large_deletion_is_spread_over_iterations(tmp_path: Path, deletion: log_pb2.Proposal) -> None:
    async with follower(tmp_path, apply_budget=50) as member:
        await fill(member)
        member.commit([deletion])
        assert await most_per_iteration(member, lambda: member.store.counts.deletes) == BATCH_ITEMS


@pytest.mark.parametrize(("entries", "puts", "size", "most"), [(1, 500, 0, 50), (500, 1, 0, 50), (20, 1, 1 << 20, 2)])
async def test_many_or_large_puts_are_spread_over_iterations(
    tmp_path: Path, entries: int, puts: int, size: int, most: int
) -> None:
    async with follower(tmp_path, apply_budget=50) as member:
        member.components.applier.suspend()
        member.commit(*[[put(b"k", bytes(size))] * puts] * entries)
        await iterations(50)
        member.components.applier.resume()
        assert await most_per_iteration(member, lambda: member.store.counts.puts) <= most


@pytest.mark.slow
@pytest.mark.parametrize("proposal", [REVOKE, put(b"k0", lease=LEASE)], ids=["revocation", "put"])
@pytest.mark.parametrize("forbidden", [False, True])
async def test_the_keys_of_a_lease_are_authorized_over_several_iterations(
    tmp_path: Path, proposal: log_pb2.Proposal, forbidden: bool
) -> None:
    """No single permission covers all keys, so each one is checked."""
    async with follower(tmp_path, apply_budget=10) as member:
        await fill(member, 32 * BATCH_ITEMS)
        await member.apply(put(b"y" if forbidden else b"z", lease=LEASE))
        auth = member.state.auth
        for name in ("root", "ann"):
            auth.user_add(rpc_pb2.AuthUserAddRequest(name=name), b"hash")
            auth.role_add(name)
            auth.user_grant_role(name, name)
        for key, end in ((b"k", b"l"), (b"z", b"")):
            permission = auth_pb2.Permission(permType="WRITE", key=key, range_end=end)
            auth.role_grant_permission(rpc_pb2.AuthRoleGrantPermissionRequest(name="ann", perm=permission))
        auth.enable()
        proposal = log_pb2.Proposal.FromString(proposal.SerializeToString())
        proposal.caller.user, proposal.caller.revision = "ann", auth.revision
        task = member.state.apply(
            Entry(1, 3, EntryKind.NORMAL, log_pb2.Batch(proposals=[proposal]).SerializeToString())
        )
        if not forbidden:
            assert [next(task) for _ in range(4)] == [BATCH_ITEMS] * 4
            assert member.store.revision == 3
        finish(task)
        assert member.store.revision == (3 if forbidden else 4)


@pytest.mark.parametrize("full", [False, True])
async def test_entries_wait_for_a_slow_flush_but_not_for_a_full_disk(
    tmp_path: Path, full: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(flush, "MAX_PENDING_BYTES", 1000)
    async with follower(tmp_path) as member:
        member.flushes.held = True
        member.components.flusher.begin()
        await member.apply(put(b"large", bytes(2000)))
        member.commit([put(b"waits")])
        await asyncio.sleep(1)
        assert not member.caught_up
        member.disk.full = full
        member.flushes.resume()
        # On a full disk, the next attempt is slow as well.
        member.flushes.held = True
        await asyncio.sleep(1)
        assert (member.caught_up, member.components.flusher.busy) == (True, full)
        await member.apply(put(b"later"))
        member.disk.full = False
        member.flushes.resume()
        await member.flush()
        assert on_disk(member) == (3, 4, 3)


# Damage


def txn(**fields: Any) -> log_pb2.Proposal:
    return log_pb2.Proposal(txn=rpc_pb2.TxnRequest(**fields))


OTHER = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"other"))
NEEDS_VALUE = {
    "compare": txn(compare=[rpc_pb2.Compare(key=b"k", target="VALUE", value=b"precious")], failure=[OTHER]),
    "ignore_value": put(b"k", ignore_value=True),
    "ignore_value after a put": txn(success=[OTHER, rpc_pb2.RequestOp(request_put=put(b"k", ignore_value=True).put)]),
}
RETURNS_VALUE = {
    "put": put(b"k", prev_kv=True),
    "deletion": log_pb2.Proposal(delete_range=rpc_pb2.DeleteRangeRequest(key=b"k", prev_kv=True)),
    "txn": txn(success=[OTHER, rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k"))]),
}


async def damaged_key(member: Follower) -> Path:
    await member.apply(put(b"k", b"precious"), put(b"intact", b"fine"))
    await member.flush()
    return damage(member.directory, b"precious")


@pytest.mark.parametrize("proposal", (NEEDS_VALUE | RETURNS_VALUE).values(), ids=NEEDS_VALUE | RETURNS_VALUE)
async def test_damage_stops_the_member_and_is_never_the_result_of_a_write(
    tmp_path: Path, proposal: log_pb2.Proposal
) -> None:
    async with follower(tmp_path, fails=True) as member:
        await damaged_key(member)
        with pytest.raises(errors.Stopped):
            await (await member.propose(proposal))
        assert isinstance(member.replica.fail_stop.failed.result(), StoreDamaged)
        assert member.store.revision == (3 if proposal in NEEDS_VALUE.values() else 4)
    assert applied_position(read_meta(OsDisk(), str(member.directory / MANIFEST))).index == 1


async def test_damage_in_a_read_is_data_loss_and_the_member_continues(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        path = await damaged_key(member)
        for request in ({"key": b"k"}, ALL):
            with pytest.raises(StatusError, match=path.name) as refused:
                await member.range(**request)
            assert refused.value.code is Code.DATA_LOSS
        assert (await member.range(key=b"intact")).kvs[0].value == b"fine"
        await member.apply(put(b"k", b"replaced"))
        assert (await member.range(key=b"k")).kvs[0].value == b"replaced"
