"""The times that a leader gives to entries, and whether they can be trusted (see `raftkv.backup.archive.epochs`).

No reading of the wall clock stands alone. Each is compared with the monotonic clock, which reveals a step, and the
leader regularly compares its clock with those of the other voters, which reveals one that was wrong from the start.
"""

import asyncio
import logging
import math
from collections import deque
from typing import NamedTuple

from raftkv.backup.archive.names import MAX_TIME_US, MICROSECONDS
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.status import Problem
from raftkv.raft import NodeId

logger = logging.getLogger(__name__)

STEP_SECONDS, DRIFT = 0.05, 0.001
"""Difference between the two clocks that is still not a step: a constant, plus a share of the time that has passed."""
SKEW_SECONDS = 1.0
"""Largest difference between the clocks of two members that agree."""
ASK_SECONDS = 0.5
"""Longest wait for another member's clock. An upload may wait as long."""
KEPT_EPOCHS = 16
"""Number of epochs that stay confirmed. Entries of an older one that are still not uploaded lose their exact times."""


class _Reading(NamedTuple):
    """The wall clock, between two readings of the monotonic one (seconds). The thread may be paused at any point."""

    before: float
    wall_us: int
    after: float


class ArchiveClock:
    """Divides the time of one member into clock epochs."""

    def __init__(self, context: ArchiveContext) -> None:
        self._context = context
        self._last: _Reading | None = None
        self._time_us = self._epoch_us = 0
        self._stamped_at = context.environment.monotonic()
        self._confirmed: deque[int] = deque(maxlen=KEPT_EPOCHS)
        self._compared_at = -math.inf

    def now_us(self) -> int:
        """Return the wall clock in Unix microseconds, limited to what the name of an object can hold."""
        return min(max(self._context.environment.now_us(), 1), MAX_TIME_US // 2)

    def end_epoch(self) -> None:
        """Let the next `stamp` begin an epoch."""
        self._last = None

    def stamp(self) -> tuple[int, int]:
        """Return the time of an entry and the start of its epoch (Unix microseconds). Times increase within an
        epoch."""
        epoch_us, self._stamped_at = self._read(), self._context.environment.monotonic()
        return self._time_us, epoch_us

    def _read(self) -> int:
        """Read both clocks, and return the start of the current epoch."""
        monotonic = self._context.environment.monotonic
        last, now = self._last, _Reading(monotonic(), self.now_us(), monotonic())
        self._last, step = now, 0.0 if last is None else _step_seconds(last, now)
        if last is None or step:
            # The clock may have been set back right after the last entry. Overlapping epochs tell a reader so.
            unseen_us = int((now.after - self._stamped_at) * MICROSECONDS) if step < 0 else 0
            self._time_us, self._epoch_us = now.wall_us, max(1, now.wall_us - unseen_us)
            self._compared_at = -math.inf
        else:
            self._time_us = max(now.wall_us, self._time_us + 1)
        return self._epoch_us

    def is_confirmed(self, epoch_us: int) -> bool:
        """Return whether a majority agreed with the clock of an epoch at the last comparison."""
        return epoch_us in self._confirmed

    async def compare(self) -> None:
        """Compare the clock with those of the other voters, unless that was done recently in this epoch."""
        context, epoch_us = self._context, self._read()
        if context.environment.monotonic() - self._compared_at < context.options.access_seconds:
            return
        voters = context.source.other_voters
        leads = [lead for lead in await asyncio.gather(*map(self._lead_over, voters)) if lead is not None]
        differing = [lead for lead in leads if abs(lead) > SKEW_SECONDS]
        agreed = 2 * (1 + len(leads) - len(differing)) > 1 + len(voters)
        # Silence proves nothing, and neither does a comparison during which the clock was set.
        if self._read() != epoch_us or not (agreed or differing):
            return
        self._compared_at = context.environment.monotonic()
        if epoch_us in self._confirmed:
            self._confirmed.remove(epoch_us)
        if agreed:
            self._confirmed.append(epoch_us)
            context.status.report(Problem.CLOCK, None)
        else:
            context.status.report(
                Problem.CLOCK,
                f"this member's clock differs from another's by {max(differing, key=abs):+.1f} s, and no majority "
                "agrees with it. Until the clocks are synchronised, new changes can only be restored by revision",
            )

    async def _lead_over(self, voter: NodeId) -> float | None:
        """Return by how many seconds this clock is at least ahead of a voter's, or behind it; None: unknown."""
        sent_us = self.now_us()
        answer = await self._context.source.ask(voter, ASK_SECONDS)
        received_us = self.now_us()
        if answer is None or received_us - sent_us > ASK_SECONDS * MICROSECONDS:
            return None
        return (min(max(answer.time_us, sent_us), received_us) - answer.time_us) / MICROSECONDS


def _step_seconds(last: _Reading, now: _Reading) -> float:
    """Return by how much the wall clock was set between two readings, and log it; 0: it was not."""
    passed, least, most = (now.wall_us - last.wall_us) / MICROSECONDS, now.before - last.after, now.after - last.before
    slack = STEP_SECONDS + DRIFT * most
    if least - slack <= passed <= most + slack:
        return 0.0
    logger.warning(
        "the clock has jumped by %+.1f s; changes around this moment are restored by revision", passed - most
    )
    return passed - most
