"""The basic components of a follower, which a test drives by hand."""

import asyncio
import random

from raftkv.raft import (
    Heartbeat,
    ReadIndex,
)
from raftkv.replica.driver.leadership import Leadership
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.runtime.background import BackgroundJobs
from raftkv.replica.runtime.disk_monitor import DiskMonitor
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.timings import SlowRequestLog, Timings
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.support.replica.alone import new_node, new_state

HEARTBEAT = Heartbeat(2, 1, 1, 0, b"")
TIMEOUT_SECONDS = 5.0


class Follower:
    """What most components need, for member 1 of three. Nothing subscribes to `wakeup`."""

    def __init__(self) -> None:
        loop, rng = asyncio.get_running_loop(), random.Random(1)
        self.node, self.state = new_node(1, 2, 3), new_state(Store(Backend()))
        self.fail_stop = FailStop(1)
        self.wakeup, self.jobs = Wakeup(self.fail_stop), BackgroundJobs(self.fail_stop)
        self.disk = DiskMonitor(election_ticks=10, tick_seconds=1.0)
        self.slow = SlowRequestLog(float, 1.0)
        self.proposals = Proposals(loop, 1, rng, timeout_seconds=TIMEOUT_SECONDS)
        self.reads = LinearizableReads(self.node, rng, self.slow, Timings(), TIMEOUT_SECONDS, self.wakeup.set)
        self.leadership = Leadership(self.node, self.wakeup.set, timeout_seconds=TIMEOUT_SECONDS, election_ticks=10)

    def start_round(self) -> list[bytes]:
        """Start a round of reads under member 2, and return the contexts that are sent to it."""
        self.node.step(HEARTBEAT)
        self.reads.start_round()
        ready = self.node.ready()
        self.node.advance(ready)
        return [sent.context for sent in ready.messages if isinstance(sent, ReadIndex)]
