"""A flush of the store while later entries are applied."""

import asyncio
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.replica.persistence.flush import FLUSH_SECONDS, Flusher
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.state.state_machine import applied_position
from raftkv.store.mvcc import Store
from raftkv.system.resources import UNLIMITED
from tests.support.builders.store_steps import open_backend
from tests.support.replica.alone import apply, new_state, settle
from tests.support.replica.controlled import follower, put
from tests.support.replica.stores import all_keys
from tests.support.replica.threads import Thread


@pytest.mark.loop("virtual")
async def test_a_flush_writes_and_reports_the_state_at_its_start(tmp_path: Path) -> None:
    backend = open_backend(tmp_path / "store")
    state, fail_stop, thread, flushed = new_state(Store(backend)), FailStop(1), Thread(), list[int]()
    flusher = Flusher(
        state,
        when_durable=lambda _, then: then(),
        on_flushed=flushed.append,
        jobs=BackgroundJobs(fail_stop),
        thread=thread.run,
        fail_stop=fail_stop,
        disk=DiskMonitor(election_ticks=10, tick_seconds=0.1),
        max_bytes=UNLIMITED,
        log_compaction_due=lambda _: False,
        log_fills_disk=lambda: False,
        persist_commit=lambda _: None,
        on_attempt=lambda *_: None,
    )
    apply(state, put=rpc_pb2.PutRequest(key=b"before"))
    thread.held = True
    flusher.begin()
    apply(state, put=rpc_pb2.PutRequest(key=b"after"))
    assert flushed == []
    thread.resume()
    await settle()
    assert flushed == [1]
    backend.close()
    reopened = Store(open_backend(tmp_path / "store"))
    assert (applied_position(reopened.backend), [kv.key for kv in all_keys(reopened)]) == ((1, 1), [b"before"])
    reopened.backend.close()


@pytest.mark.loop("virtual")
async def test_a_memory_limit_starts_a_flush_and_then_pauses_applying(tmp_path: Path) -> None:
    backend = open_backend(tmp_path / "store")
    state, fail_stop, thread = new_state(Store(backend)), FailStop(1), Thread()
    disk, jobs = DiskMonitor(election_ticks=10, tick_seconds=0.1), BackgroundJobs(fail_stop)
    flusher = Flusher(
        state,
        when_durable=lambda _, then: then(),
        on_flushed=lambda _: None,
        jobs=jobs,
        thread=thread.run,
        fail_stop=fail_stop,
        disk=disk,
        max_bytes=1000,
        log_compaction_due=lambda _: False,
        log_fills_disk=lambda: False,
        persist_commit=lambda _: None,
        on_attempt=lambda *_: None,
    )
    thread.held = True
    seen = []
    for _ in range(4):
        apply(state, put=rpc_pb2.PutRequest(key=b"k", value=bytes(600)))
        seen.append((flusher.falls_behind(), flusher.busy))
    assert seen == [(False, False), (False, True), (False, True), (True, True)]
    thread.resume()
    await settle()
    backend.close()


@pytest.mark.loop("virtual")
async def test_a_log_that_fills_the_disk_pauses_applying_for_one_flush(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        flusher = member.components.flusher
        await member.apply(put(b"key"))
        member.flushes.held = True
        assert not flusher.falls_behind()
        flusher.log_fills_disk = lambda: True
        assert flusher.falls_behind()
        member.flushes.resume()
        await flusher.ended()
        # Another flush would free nothing, and the member would never apply the entries that the log holds.
        assert not flusher.falls_behind()


@pytest.mark.loop("virtual")
async def test_a_caller_never_takes_a_deferred_flush_for_its_own(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        flusher = member.components.flusher
        await member.apply(put(b"first"))
        member.flushes.held = True
        flusher.begin()
        await member.apply(put(b"second"))
        await asyncio.sleep(FLUSH_SECONDS + 0.1)
        flushed = asyncio.ensure_future(member.flush())
        await asyncio.sleep(0)
        # The tick comes after the end of the first flush, but before its waiters continue.
        flusher.after_write(lambda: asyncio.get_running_loop().call_soon(flusher.tick))
        member.flushes.resume()
        await flushed
        assert not member.store.backend.pending_bytes
