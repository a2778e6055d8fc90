"""The order in which a snapshot reaches the log and the state."""

import asyncio
from pathlib import Path

import pytest

from raftkv.replica.driver.inbox import Inbox
from raftkv.replica.driver.installer import SnapshotInstaller
from raftkv.replica.persistence.snapshot_files import LoadedStore
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import unlimited_budget
from tests.support.replica.alone import apply, new_state, settle
from tests.support.replica.follower import (
    PUT,
    SNAPSHOT,
    Follower,
    new_writer,
)
from tests.support.replica.threads import Thread


class InMemory(LoadedStore):
    """A received store that has no file to move."""

    def move_into_place(self, previous: Backend) -> None:
        pass


@pytest.mark.loop("virtual")
async def test_the_state_changes_only_after_the_log_has_recorded_the_snapshot(tmp_path: Path) -> None:
    one, leader, thread, replaced = Follower(), new_state(Store(Backend())), Thread(), list[Backend]()
    apply(leader, put=PUT)
    received, previous = Store(leader.store.backend), one.state.store.backend
    writer, inbox = (
        new_writer(one, tmp_path, thread),
        Inbox(
            one.node,
            one.leadership,
            one.fail_stop,
            one.wakeup,
            max_unapplied_bytes=UNLIMITED,
            max_delay_ticks=UNLIMITED,
            memory=unlimited_budget(),
        ),
    )
    installer = SnapshotInstaller(
        one.state, writer, offer=inbox.offer_snapshot, on_received=lambda: None, on_restored=replaced.append
    )
    loaded = InMemory(store=received, leases=LeaseStore(received))
    installed = asyncio.create_task(installer.install(SNAPSHOT, loaded))
    await settle()
    thread.held = True
    writer.add(one.node.ready())
    writer.sync()
    await settle()
    assert (installed.done(), one.state.index) == (False, 0)
    thread.resume()
    assert await installed
    assert (one.state.index, replaced) == (1, [previous])
    assert not await installer.install(SNAPSHOT, loaded)
