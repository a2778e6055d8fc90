"""The schedule on which a leader has its archive verified: after each base backup, and at the check interval."""

import asyncio
from collections.abc import Awaitable, Callable

from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.errors import Damaged
from raftkv.backup.archive.names import Verdict
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.status import Problem

REST = 10
"""Minimum pause after a verification, as a multiple of its duration. It is never longer than the check interval."""
IDLE_REST_SECONDS = 30.0
"""Limit of that pause instead of a shorter check interval, while the current revision is already verified."""


class ArchiveVerifier:
    """Starts verifications, one at a time. Their verdicts reach the leader through its next listing."""

    def __init__(self, context: ArchiveContext, on_verdict: Callable[[], None]) -> None:
        self._context = context
        self._on_verdict = on_verdict
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        self._last_at = self._loop.time()
        self._not_before = self._rested_at = 0.0
        self._fruitless = 0
        """Number of verifications since the newest base backup was last found verified."""
        self._failed_after: list[Verdict] | None = None
        """If the last verification has failed, the newest verdict before it, of which there may be none."""
        self.postpone()

    def has_unrecorded_failure(self, timeline: Timeline) -> bool:
        """Return whether a verification has failed without leaving a verdict, for example in a full archive."""
        return self._failed_after == timeline.verdicts[-1:]

    def postpone(self) -> None:
        """Wait until a hash of the current state has been uploaded, because a replay needs one to compare with."""
        options = self._context.options
        pause = max(options.round_seconds / 2, options.marker_seconds + 2 * options.upload_seconds)
        self._not_before = max(self._not_before, self._loop.time() + pause)

    def consider(self, timeline: Timeline, verified: Verdict | None) -> None:
        """Start a verification if one is due. `verified` is the last one, if it still holds."""
        context, now, newest = self._context, self._loop.time(), timeline.base_backups[-1].point.index
        if context.environment.verify is None or (self._task is not None and not self._task.done()):
            return
        current = verified is not None and verified.base == newest and Problem.REPLAY not in context.status.problems
        if current:
            self._fruitless = 0
        resting = verified is not None and verified.point.revision == context.source.revision and now < self._rested_at
        recent = resting or now - self._last_at < context.options.check_seconds
        if now < self._not_before or (current and recent):
            return
        # Continue from the last verified base backup, so that every change is replayed once. After any trouble, prove
        # the newest one first. Older base backups may also be encrypted, if the recipients have changed.
        since = newest if verified is None or self._fruitless or timeline.damaged else verified.base
        if any(base.fingerprint for base in timeline.base_backups if base.point.index >= since):
            since = newest
        self._task = self._loop.create_task(self._run(context.environment.verify, timeline, since))

    def has_caught_up(self, timeline: Timeline, verified: Verdict | None) -> bool:
        """Return whether the last verification covers the newest base backup, or this member cannot verify."""
        if self._context.environment.verify is None:
            return True
        return verified is not None and all(base.point.index <= verified.base for base in timeline.base_backups)

    def close(self) -> None:
        """Cancel the verification in progress."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self, verify: Callable[[str, int], Awaitable[None]], timeline: Timeline, since: int) -> None:
        options, status = self._context.options, self._context.status

        async def once() -> None:
            try:
                await verify(timeline.id, since)
            except Damaged as error:
                self._failed_after = timeline.verdicts[-1:]
                status.fail(Problem.MISMATCH, error)

        self._last_at = self._loop.time()
        await status.attempt(Problem.REPLAY, once())
        rest = REST * (self._loop.time() - self._last_at)
        self._rested_at = self._loop.time() + min(rest, IDLE_REST_SECONDS)
        pause = max(rest, options.round_seconds * 2 ** min(self._fruitless, 6))
        self._not_before = max(self._not_before, self._loop.time() + min(pause, options.check_seconds))
        self._fruitless += 1
        self._on_verdict()
