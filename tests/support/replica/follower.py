"""The basic components of a follower, which a test drives by hand.

They are real, because compiled code accepts no mocks.
"""

import asyncio
import random
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

import pytest

from raftkv.load.scheduler import Scheduler
from raftkv.pb import rpc_pb2
from raftkv.raft import (
    ConfState,
    Heartbeat,
    InstallSnapshot,
    ReadIndex,
    SnapshotMetadata,
)
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.conf_changes import ConfChanges
from raftkv.replica.driver.consensus import Consensus
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.driver.log_retention import LogRetention
from raftkv.replica.driver.log_writer import LogWriter
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.driver.status import MemberStatus
from raftkv.replica.driver.watches import Watches
from raftkv.replica.persistence.disk_space import DiskSpace
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.disk_monitor import DiskMonitor, WriteTimer
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.store.watch import WatchHub
from raftkv.system.disk import OsDisk
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import unlimited_budget, unlimited_holding
from tests.support.replica.alone import new_node, new_state
from tests.support.replica.conditions import poll_until
from tests.support.replica.threads import Thread

HEARTBEAT = Heartbeat(sender=2, to=1, term=1, commit=0, context=b"")
SNAPSHOT = InstallSnapshot(
    sender=2, to=1, term=1, metadata=SnapshotMetadata(index=1, term=1, conf_state=ConfState(voters=(1, 2, 3)))
)
PUT = rpc_pb2.PutRequest(key=b"a")
TIMEOUT_SECONDS = 5.0


class Follower:
    """What most components need, for member 1 of three. Nothing subscribes to `wakeup`."""

    def __init__(self) -> None:
        loop, rng = asyncio.get_running_loop(), random.Random(1)
        self.node, self.state = new_node(1, 2, 3), new_state(Store(Backend()))
        self.fail_stop = FailStop(1)
        self.wakeup, self.jobs = Wakeup(self.fail_stop), BackgroundJobs(self.fail_stop)
        self.disk = DiskMonitor(election_ticks=10, tick_seconds=1.0)
        self.proposals = Proposals(loop, 1, rng, timeout_seconds=TIMEOUT_SECONDS, memory=unlimited_budget())
        self.reads = LinearizableReads(self.node, rng, Timings(), TIMEOUT_SECONDS, self.wakeup.set, Scheduler())
        self.leadership = Leadership(
            self.node, self.wakeup.set, poll_until, Scheduler(), timeout_seconds=TIMEOUT_SECONDS, election_ticks=10
        )

    def start_round(self) -> list[bytes]:
        """Start a round of reads under member 2, and return the contexts that are sent to it."""
        self.node.step(HEARTBEAT)
        self.reads.start_round()
        ready = self.node.ready()
        self.node.advance(ready)
        return [sent.context for sent in ready.messages if isinstance(sent, ReadIndex)]


def unexpected(*arguments: object, **options: object) -> NoReturn:
    """Stand in for a function that the test must not reach."""
    pytest.fail(f"unexpected call with {arguments} and {options}")


def new_consensus(one: Follower) -> Consensus:
    return Consensus(one.node, one.state, one.proposals, one.reads, one.fail_stop, one.wakeup, poll_until)


def new_status(one: Follower) -> MemberStatus:
    changes = ConfChanges(one.node, one.state.membership, set_addresses=lambda book: None, on_removed=unexpected)
    return MemberStatus(one.node, one.state.store, HeaderEncoder(7, 1), changes, one.disk, one.fail_stop)


def new_applier(one: Follower, on_puts: Callable[[int], None] = lambda puts: None) -> Applier:
    store = one.state.store
    quota = Quota(
        one.node,
        store,
        one.state.alarms,
        DiskSpace(None, store, confirm=unexpected, thread=unexpected),
        one.disk,
        propose=unexpected,
        linearizable=unexpected,
        max_bytes=-1,
        jobs=one.jobs,
        thread=unexpected,
        fail_stop=one.fail_stop,
        memory=unlimited_budget(),
    )
    hub = WatchHub(store, lambda revision: b"", rng=random.Random(1), memory=unlimited_budget())
    return Applier(
        one.node,
        one.state,
        budget=1,
        watches=Watches(hub, Wakeup(one.fail_stop), run_job=unexpected, fail_stop=one.fail_stop),
        run_job=unexpected,
        held_back=bool,
        after_flush=unexpected,
        reads=one.reads,
        proposals=one.proposals,
        quota=quota,
        slow_seconds=1.0,
        start_compaction=lambda: None,
        on_puts=on_puts,
        on_term=lambda term: None,
        fail_stop=one.fail_stop,
        wakeup=one.wakeup,
        clock=float,
    )


def new_writer(one: Follower, directory: Path, thread: Thread) -> LogWriter:
    return LogWriter(
        one.node,
        Wal.create(OsDisk(), str(directory / "wal"), b""),
        LogRetention(one.node, 10, 5, unlimited_holding(), spare_bytes=lambda: UNLIMITED),
        send=lambda messages: None,
        jobs=one.jobs,
        thread=thread.run,
        on_retired=lambda: None,
        fail_stop=one.fail_stop,
        wakeup=one.wakeup,
        timer=WriteTimer(),
        clock=float,
        on_synced=lambda seconds: None,
        on_compacted=lambda index: None,
    )
