"""Applies committed entries: as many steps as fit into one event loop iteration, and the rest in later ones.

Ticks and messages are processed in between, so neither a large entry nor a cold disk delays heartbeats.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.load.tasks import BYTES_PER_UNIT, OPERATION_COST, Job, Task, advance
from raftkv.raft import Entry, RaftNode
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.reads import LinearizableReads
from raftkv.replica.driver.watches import Watches
from raftkv.replica.persistence.quota import Quota
from raftkv.replica.runtime.fail_stop import FailStop
from raftkv.replica.runtime.protocols import RunJob
from raftkv.replica.runtime.wakeup import Wakeup
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.engine.files import REREAD_SECONDS
from raftkv.store.engine.history import ColdRead

OVERLOADED_SECONDS: Final = 0.5
"""Time that committed entries may wait to be applied before watchers lose their share for catching up."""


@dataclass(eq=False, repr=False)
class Applier:
    """Decides when committed entries are applied, and informs the components that wait for them.

    Invariants:
    1. `_task` belongs to the first entry of `_committed`.
    2. No step runs while `watches` is busy. `raftkv.replica.driver.watches` describes how the two take turns.
    """

    node: RaftNode
    state: ReplicatedState
    budget: int
    """The number of small operations to apply in one event loop iteration."""
    watches: Watches
    reads: LinearizableReads
    proposals: Proposals
    quota: Quota
    slow_seconds: float
    """The duration above which a proposal counts as slow."""
    run_job: RunJob
    """Runs the disk reads of an entry in a thread."""
    held_back: Callable[[], bool]
    """Returns whether applying must pause, because the flush has fallen behind."""
    after_flush: Callable[[Callable[[], None]], None]
    """Calls a function when that flush has ended or found the disk full."""
    start_compaction: Callable[[], None]
    """Starts to remove compacted history, if there is any."""
    on_puts: Callable[[int], None]
    """Called with the number of puts that were just applied."""
    on_term: Callable[[int], None]
    """Called with the term of the last applied entry."""
    fail_stop: FailStop
    wakeup: Wakeup
    clock: Callable[[], float]

    def __post_init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._budget = self.budget * OPERATION_COST
        self._committed: deque[Entry] = deque()
        """Committed entries that are not applied yet."""
        self._task: Task[None] | None = None
        self._sampled_index, self._sampled_at = 0, 0.0
        """A sample that measures the apply lag: the index of the newest queued entry, and the time (seconds)."""
        self._continuing = False
        """Whether a later event loop iteration will apply more."""
        self._suspended = False
        self._paused = False
        """Whether applying waits for a flush, or for `resume`."""

    def add(self, committed: Sequence[Entry]) -> None:
        """Take the committed entries of a Ready, which may be none, and start to apply them."""
        if committed:
            self._committed.extend(committed)
            if not self._continuing:
                self._apply()
        self.on_term(self.state.term)

    def discard(self) -> None:
        """Drop the entries that wait, and the one in progress, because a snapshot contains them."""
        if self._task is not None:
            self._task.close()
            self._task = None
        self._committed.clear()

    def suspend(self) -> None:
        """Apply nothing until `resume`. The simulation uses this to let a member fall behind."""
        self._suspended = True

    def resume(self) -> None:
        """Continue after `suspend`."""
        self._suspended = False
        self._end_pause()

    def _end_pause(self) -> None:
        if self._paused:
            self._paused = False
            self._loop.call_soon(self.fail_stop.run, self._continue)

    def _apply(self) -> None:
        self._continuing = True
        if self.watches.busy:
            self.watches.when_idle(self._continue)
        elif self._suspended:
            self._paused = True
        elif self.held_back():
            self._paused = True
            self.after_flush(self._end_pause)
        elif (job := self._apply_now()) is not None:
            self._run(job, 0)
        elif self._committed:
            self._loop.call_soon(self.fail_stop.run, self._continue)
        else:
            self._continuing = False

    def _run(self, job: Job, failures: int) -> None:
        self.run_job(job, lambda: self.fail_stop.run(self._ran, job, failures))

    def _ran(self, job: Job, failures: int) -> None:
        """Continue after a job, or retry it if it is a read whose error may be transient.

        An entry cannot be skipped, so passing the error on would stop this member for a repair.
        """
        error = job.error if isinstance(job, ColdRead) else None
        if error is not None and error.may_be_transient and failures < len(REREAD_SECONDS):
            self._loop.call_later(REREAD_SECONDS[failures], self.fail_stop.run, self._run, job, failures + 1)
        else:
            self._continue()

    def _continue(self) -> None:
        self._apply()
        self.on_term(self.state.term)
        self.wakeup.run()

    def _apply_now(self) -> Job | None:
        """Apply entries until the budget is spent. Return the job that the next step needs, if any."""
        started = self.clock()
        self.proposals.applying(started)
        state = self.state
        counts, leases = state.store.counts, state.leases
        puts, additions = counts.puts, counts.puts + leases.granted_here
        job = self._run_tasks()
        if self.quota.used_up and counts.puts + leases.granted_here > additions:
            self.quota.raise_alarm()
        self.watches.notify(overloaded=self._overloaded(started))
        self.start_compaction()
        self.on_puts(counts.puts - puts)
        self.node.applied_to(state.index)
        self.reads.applied(state.index)
        self.proposals.report(self.clock, self.slow_seconds)
        return job

    def _run_tasks(self) -> Job | None:
        budget = self._budget
        while self._committed and budget > 0:
            task = self._task = self._task or self.state.apply(self._committed[0])
            left, job = advance(task, budget)
            if left is None:
                return job
            self._task = None
            budget = left - OPERATION_COST - len(self._committed.popleft().data) // BYTES_PER_UNIT
        return None

    def _overloaded(self, now: float) -> bool:
        """Return whether the sampled entry has waited longer than `OVERLOADED_SECONDS` to be applied.

        The other members keep committing, so a growing lag would delay the writes of this member's clients.
        """
        if self.state.index >= self._sampled_index:
            self._sampled_index, self._sampled_at = self._committed[-1].index if self._committed else 0, now
        return now - self._sampled_at > OVERLOADED_SECONDS
