"""History for watchers and writes take turns on the event loop."""

import asyncio
from pathlib import Path

import pytest

from raftkv.load.tasks import BATCH_ITEMS
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.replica.driver.watches import PARK_AFTER_SECONDS
from raftkv.store.watch import WatchStream
from tests.support.replica.controlled import ALL, Follower, follower, iterations, put, until
from tests.support.replica.stores import NEW, make_store

pytestmark = pytest.mark.loop("virtual")


def watch(member: Follower, **fields: int) -> WatchStream:
    stream = member.api.hub.open(lambda: None)
    stream.create(rpc_pb2.WatchCreateRequest(**ALL, **fields))  # type: ignore[arg-type]
    return stream


async def test_a_backlog_of_entries_does_not_starve_history(tmp_path: Path) -> None:
    async with follower(tmp_path, apply_budget=1, watch_budget=1) as member:
        await member.apply(put(b"old"))
        watch(member)
        member.commit(*[[put(b"k")]] * 100)
        await until(lambda: member.state.index > 3)
        late = watch(member, start_revision=1)
        await until(lambda: not late.unsynced)
        assert member.state.index < 10


async def test_a_stream_of_new_watchers_does_not_starve_writes(tmp_path: Path) -> None:
    async with follower(tmp_path, watch_budget=1) as member:
        await member.apply(put(b"old"))
        running = True

        def arrive() -> None:
            if running:
                watch(member, start_revision=member.store.revision)
                asyncio.get_running_loop().call_soon(arrive)

        arrive()
        await iterations(5)
        for _ in range(3):
            member.commit([put(b"new")])
            await iterations(100)
            assert member.caught_up
        running = False


async def test_a_compaction_in_the_same_batch_waits_for_the_events(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        await member.apply(put(b"k", b"first"))
        await member.flush()
        stream = watch(member, prev_kv=True)
        member.reads.held = True
        compaction = log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=5))
        await member.apply(put(b"k", b"second"), put(b"k", b"third"), put(b"k"), compaction)
        await asyncio.sleep(0.1)
        assert member.store.counts.compacted == 0
        member.reads.resume()
        await until(lambda: stream.events_sent == 3)
        assert b"first" in stream.take()
        await member.components.compaction.wait()
        assert member.store.counts.compacted == 2


async def test_a_snapshot_ends_a_notification_that_waits_for_the_disk(tmp_path: Path) -> None:
    make_store(tmp_path / "leader", NEW, 5)
    async with follower(tmp_path) as member:
        await member.apply(put(b"k"))
        await member.flush()
        stream = watch(member, prev_kv=True)
        member.reads.held = True
        await member.apply(put(b"k"))
        member.commit([put(b"waits")])
        await iterations()
        assert not member.caught_up
        await member.install(tmp_path / "leader")
        member.reads.resume()
        await until(lambda: not stream.unsynced)
        await iterations()
        assert (stream.events_sent, member.state.index) == (NEW - 2, NEW)


@pytest.mark.parametrize("leaves", [False, True])
async def test_entries_do_not_wait_long_for_history_on_a_stalled_disk(tmp_path: Path, leaves: bool) -> None:
    """The batch continues afterwards even without its watcher, because it holds back compaction."""
    async with follower(tmp_path) as member:
        await member.apply(put(b"k"), put(b"k"))
        await member.flush()
        member.reads.held = True
        stream = watch(member, start_revision=1)
        await until(lambda: member.reads.waiting)
        member.commit([put(b"k"), log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=4))])
        await asyncio.sleep(2 * PARK_AFTER_SECONDS)
        assert (member.caught_up, stream.events_sent, member.store.compacting) == (True, 0, True)
        if leaves:
            stream.close()
        member.reads.resume()
        await asyncio.sleep(1)
        assert (stream.events_sent, member.store.compacting) == (0 if leaves else 3, False)


async def put_large_revision(member: Follower, batches: int) -> int:
    """Put many keys at one revision, and return their number."""
    ops = [rpc_pb2.RequestOp(request_put=put(b"%05d" % number).put) for number in range(batches * BATCH_ITEMS)]
    await member.apply(log_pb2.Proposal(txn=rpc_pb2.TxnRequest(success=ops)))
    return len(ops)


async def test_entries_do_not_wait_long_for_history_that_needs_many_short_reads(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        keys = await put_large_revision(member, 8)
        await member.flush()
        member.reads.held = True
        stream = watch(member, start_revision=1)
        await until(lambda: member.reads.waiting)
        member.commit([put(b"k")])
        for _ in range(3):
            await asyncio.sleep(PARK_AFTER_SECONDS / 2)
            member.reads.resume()
            member.reads.held = True
            await until(lambda: member.reads.waiting)
        assert (member.caught_up, stream.events_sent) == (True, 0)
        member.reads.resume()
        await until(lambda: not stream.unsynced)
        assert stream.events_sent == keys + 1


@pytest.mark.slow
async def test_an_overdue_batch_lets_entries_pass_and_serves_no_compacted_watcher(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("raftkv.store.watch.history.LOOKUP_SHARE", 0.0)
    async with follower(tmp_path, watch_budget=1) as member:
        keys = await put_large_revision(member, 32)
        early = watch(member, start_revision=2)
        await until(lambda: member.components.watches.busy)
        loop = asyncio.get_running_loop()
        later = loop.time() + PARK_AFTER_SECONDS
        with monkeypatch.context() as patch:
            patch.setattr(loop, "time", lambda: later)
            await member.apply(put(b"k"), log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=3)))
        assert early.events_sent == 0
        late = watch(member, start_revision=2)
        await until(lambda: early.take() is not None and not early.unsynced and not late.watchers)
        assert (early.events_sent, late.events_sent) == (keys + 1, 0)
