"""Compaction: removing compacted history, and the schedules of automatic compaction.

History is removed in small steps, which grow with the writes, and with pauses for other work. Automatic compaction
follows etcd's schedules: every member samples revisions, so that a new leader knows the past ones, but only the leader
compacts.
"""

import asyncio
import json
import logging
import math
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.duration import parse_duration
from raftkv.protocol.status import StatusError
from raftkv.raft import Role
from raftkv.replica.runtime.protocols import Proposer, RaftView
from raftkv.replica.runtime.timings import Timings
from raftkv.store.auth import MEMBER
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.gaps import count_back

logger = logging.getLogger(__name__)

PAUSE = 3
"""Ratio of a pause to the step before it. Several members may share the processors of a machine, and all compact at the
same time."""
PAUSE_SECONDS_MAX = 0.02
"""Longest pause, so that a compaction also finishes on a slow machine."""
STEP_RECORDS = 500
"""Changes visited per step on a member without writes: about a millisecond."""
RECORDS_PER_PUT = 3
"""Additional changes in a step for each put since the previous one, so that a compaction ends before the next."""


@dataclass(eq=False, repr=False)
class CompactionTask:
    """Removes compacted history. At most one task runs, until nothing is left to remove."""

    store: Store
    timings: Timings
    clock: Callable[[], float]
    fail: Callable[[BaseException], None]
    """Stops the member with the error of a step."""

    def __post_init__(self) -> None:
        self._released = asyncio.Event()
        self.store.on_release = self._released.set
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start if there is something to remove, unless a task is running."""
        if self.store.compacting and (self._task is None or self._task.done()):
            self._task = asyncio.get_running_loop().create_task(self._remove())
            self._task.add_done_callback(self._finished)

    async def wait(self) -> None:
        """Wait until the current compaction has removed everything."""
        if self._task is not None:
            await asyncio.shield(self._task)

    def cancel(self) -> None:
        """Stop removing history. The removal resumes when the member restarts."""
        if self._task is not None:
            self._task.cancel()

    async def _remove(self) -> None:
        store, times, clock = self.store, self.timings, self.clock
        started, puts = clock(), store.counts.puts
        # Another compaction may start during a pause, and belongs to this task as well.
        while store.compacting:
            began = clock()
            store.compaction_step(STEP_RECORDS + RECORDS_PER_PUT * (store.counts.puts - puts))
            puts = store.counts.puts
            took = clock() - began
            times.compaction_pause_ms.observe(took * 1000)
            # Pause in proportion to the step's duration, so that compaction slows down on a busy machine.
            await asyncio.sleep(min(took * PAUSE, PAUSE_SECONDS_MAX))
            while store.compacting and store.compaction_blocked:
                self._released.clear()
                await self._released.wait()
                # The puts of a long wait would make the next step stall the event loop.
                puts = store.counts.puts
        times.compacted(started, clock())

    def _finished(self, task: asyncio.Future[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.fail(error)


HOUR_SECONDS = 3600.0
SAMPLES_PER_INTERVAL = 10
REVISION_INTERVAL_SECONDS = 300.0


@dataclass(eq=False, repr=False)
class AutoCompactor:
    """Compacts the keyspace periodically while this member leads.

    In the mode `revision`, it compacts every five minutes. In the mode `periodic`, samples are a tenth of the period
    apart, or a tenth of an hour for longer periods. The first compaction comes after a whole period and later ones
    after every period (at most an hour), each to the revision of one period before the last sample.
    """

    node: RaftView
    store: Store
    propose: Proposer
    mode: str
    """The value of `--auto-compaction-mode`."""
    retention: str
    """The value of `--auto-compaction-retention`."""

    def __post_init__(self) -> None:
        self._now = asyncio.get_running_loop().time
        self._kept_revisions = int(self.retention) if self.mode == "revision" else 0
        self._period = 0.0 if self.mode == "revision" else _period_seconds(self.retention)
        self._interval = min(self._period, HOUR_SECONDS)
        self._pause = self._interval / SAMPLES_PER_INTERVAL if self._period else REVISION_INTERVAL_SECONDS
        """Seconds between two steps. Each takes a sample, and compacts if that is due."""
        self._max_samples = int(self._period / self._pause + 1e-9) + 1
        self._samples = deque([self.store.revision], maxlen=self._max_samples)
        self._step_at = self._now() + self._pause
        self._due = self._now() + self._period
        self._target = 0
        """The revision to which the last step allows a compaction."""

    def schedule(self) -> bytes:
        """Return the samples and the remaining times, for `resume` in a later process."""
        now = self._now()
        return json.dumps([self._period, max(0.0, self._step_at - now), self._due - now, list(self._samples)]).encode()

    def resume(self, schedule: bytes, idle_seconds: float) -> None:
        """Continue a schedule before `run`, unless it is damaged or has another period.

        The store has had its current revision for the `idle_seconds` that have passed since.
        """
        try:
            period, step_in, due_in, samples = json.loads(schedule)
            step_in, due_in, samples = step_in - idle_seconds, due_in - idle_seconds, [int(one) for one in samples]
        except ValueError, TypeError:
            return
        if period != self._period or not samples:
            return
        self._samples = deque(samples, maxlen=self._max_samples)
        missed = math.ceil(max(0.0, -step_in) / self._pause)
        for _ in range(min(missed, self._max_samples + 1)):
            self._sample()
        self._step_at, self._due = self._now() + step_in + missed * self._pause, self._now() + due_in

    async def run(self, paused: Callable[[], object] = bool) -> None:
        """Compact until cancelled, except while `paused()`. Return immediately if automatic compaction is disabled."""
        compacted = 0
        while self._period or self._kept_revisions:
            # Allow a tenth of the pause as slack, because timers may fire slightly early.
            is_due = self._now() >= self._due - self._pause / 10
            if is_due and not paused() and self._target > compacted and await self._compact(self._target):
                compacted, self._due = self._target, self._step_at - self._pause + self._interval
            await asyncio.sleep(self._step_at - self._now())
            self._sample()
            self._step_at = self._now() + self._pause

    def _sample(self) -> None:
        store = self.store
        if self._period:
            self._target = self._samples[0]
        else:
            self._target = count_back(store.gaps, store.revision, self._kept_revisions)
        self._samples.append(store.revision)

    async def _compact(self, revision: int) -> bool:
        """Compact to a revision if this member leads. Return whether that was successful."""
        if self.node.role is not Role.LEADER:
            return False
        mode, started = self.mode, self._now()
        logger.info("starting auto %s compaction at revision %d", mode, revision)
        request = rpc_pb2.CompactionRequest(revision=revision)
        try:
            await self.propose("compaction", request.SerializeToString(), MEMBER)
        except errors.Compacted:
            # Another client has compacted further.
            logger.debug("revision %d is already compacted", revision)
        except StatusError as error:
            logger.warning("failed auto %s compaction at revision %d: %s", mode, revision, error)
            return False
        seconds = self._now() - started
        logger.info("completed auto %s compaction at revision %d in %.3f s", mode, revision, seconds)
        return True


def _period_seconds(retention: str) -> float:
    in_hours = retention.isascii() and retention.isdigit()
    return int(retention) * HOUR_SECONDS if in_hours else parse_duration(retention)
