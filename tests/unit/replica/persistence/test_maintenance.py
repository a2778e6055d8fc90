"""Hashes of the store for operators."""

from pathlib import Path

import pytest

from raftkv import errors
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.persistence.flush import Flusher
from raftkv.replica.persistence.maintenance import Maintenance
from raftkv.replica.persistence.reclaimer import Reclaimer
from raftkv.replica.runtime.timings import Timings
from raftkv.store.mvcc import hash_history
from raftkv.system.resources import UNLIMITED
from tests.support.replica.alone import apply, settle
from tests.support.replica.conditions import poll_until
from tests.support.replica.follower import (
    PUT,
    Follower,
)
from tests.support.replica.threads import Thread


@pytest.mark.loop("virtual")
async def test_a_hash_needs_an_applied_revision(tmp_path: Path) -> None:
    one = Follower()
    flusher = Flusher(
        one.state,
        when_durable=lambda _, then: then(),
        on_flushed=pytest.fail,
        jobs=one.jobs,
        thread=pytest.fail,
        fail_stop=one.fail_stop,
        disk=one.disk,
        max_bytes=UNLIMITED,
        log_compaction_due=lambda _: False,
        log_fills_disk=lambda: False,
        persist_commit=lambda _: None,
        on_attempt=lambda *_: None,
    )
    space = DiskSpace(None, one.state.store, confirm=pytest.fail, thread=pytest.fail)
    reclaimer = Reclaimer(
        one.state.store,
        flusher,
        space=space,
        snapshot_refused=bool,
        jobs=one.jobs,
        thread=pytest.fail,
        flush_thread=pytest.fail,
        fail_stop=one.fail_stop,
        timings=Timings(),
    )
    maintenance = Maintenance(
        one.state,
        reclaimer,
        space=space,
        until=poll_until,
        wait_for_compaction=settle,
        fail_stop=one.fail_stop,
        jobs=one.jobs,
        thread=Thread().run,
        timings=Timings(),
        clock=float,
    )
    apply(one.state, put=PUT)
    assert await maintenance.hash(2) == hash_history(one.state.store.view(), 0)
    with pytest.raises(errors.FutureRev):
        await maintenance.hash(3)
