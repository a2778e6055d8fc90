"""Archive maintenance on the leader, in rounds: base backups, retention, merging and checks.

Each round works from a fresh listing of the archive, and takes a base backup unless a sound one leads to the newest
changes. That covers the first start, a backlog that has overflowed, a new URL, and objects that are damaged or deleted.
Everything that walks through a listing runs in the maintenance thread.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import NamedTuple

from raftkv import errors
from raftkv.backup.archive.block_codec import with_trailer
from raftkv.backup.archive.catalog import Span, Timeline
from raftkv.backup.archive.epochs import time_ahead
from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.names import MICROSECONDS, PROBE, ArchiveSegment, Verdict, format_time
from raftkv.backup.archiver import retention
from raftkv.backup.archiver.access import ArchiveAccess
from raftkv.backup.archiver.base_backups import BaseBackups
from raftkv.backup.archiver.clock import ArchiveClock
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.losses import Losses
from raftkv.backup.archiver.scrubber import ArchiveScrubber
from raftkv.backup.archiver.status import Checked, Problem, Refused
from raftkv.backup.archiver.timelines import TimelineSurvey
from raftkv.backup.archiver.verifier import ArchiveVerifier
from raftkv.system import quoting

logger = logging.getLogger(__name__)

MERGES_PER_ROUND = 16
"""Maximum number of merges in one round, which bounds the time for which merging delays a base backup."""
ROUNDS_FOR_CHECKS = 10
"""Maximum number of rounds for which a routine base backup waits for the checks of the previous one. Under heavy
writes, one is due in every round, and nothing would otherwise be merged, checked or expired."""


class _Assessment(NamedTuple):
    """What a listing and the checks so far say about the timeline."""

    end: int
    """The highest index in the name of an object."""
    span: Span | None
    """The span without known damage that holds the last upload, or else the newest one."""
    due: bool
    """Whether the newest base backup is old, has failed, or is encrypted for other recipients."""
    backs_off: bool
    """Whether the next base backup has to wait, even if it is needed."""
    intact: Checked | None
    verified: Verdict | None
    problems: dict[Problem, str | None]


class ArchiveMaintenance:
    """Maintains the timeline of the current marker, during the term of that marker."""

    def __init__(
        self,
        context: ArchiveContext,
        access: ArchiveAccess,
        clock: ArchiveClock,
        *,
        uploaded: Callable[[], int],
        is_behind: Callable[[], bool],
        exposed_at: float | None,
    ) -> None:
        """Prepare the maintenance, which is idle until `run`.

        Args:
            context: the replica, the archive, and the means to use them.
            access: says whether this member may write to the archive.
            uploaded: returns the index of the newest change in the archive.
            is_behind: returns whether the changes need the whole link to the archive.
            exposed_at: the value of that attribute that the last leader has left.
        """
        self.exposed_at = exposed_at
        """Time since which even uploaded changes cannot be restored, because no base backup leads to them (loop time,
        seconds); None: there is no such gap."""
        self._context = context
        self._access = access
        self._clock = clock
        self._uploaded = uploaded
        self._is_behind = is_behind
        self._lost_until = 0
        """An index after which this leader has lost no changes."""
        self._loop = asyncio.get_running_loop()
        self._marker, self._began = context.source.marker, context.environment.monotonic()
        self._wanted = asyncio.Event()
        """Set when the next round should begin early."""
        self._survey = TimelineSurvey(context)
        self._base_backups = BaseBackups(context, access, self._now)
        self._scrubber = ArchiveScrubber(context)
        self._losses = Losses(context.options)
        self._verifier = ArchiveVerifier(context, self._wanted.set)
        self._hurried = 0
        """Number of consecutive rounds that have asked for the next one to begin early."""
        self._rounds_for_checks = 0
        """Number of rounds that are left for the checks of this leader's last base backup; 0: it has passed them."""

    def elapsed_ms(self) -> int:
        """Return the time for which leaders have archived this timeline, by their monotonic clocks."""
        return self._marker.elapsed_ms + int((self._context.environment.monotonic() - self._began) * 1000)

    def _now(self) -> retention.Now:
        return retention.Now(self._clock.now_us(), self.elapsed_ms())

    def lost_changes(self, since: float, until: int) -> None:
        """Record a gap in the uploads from `since` (loop time, seconds) to the index `until`. Start a round early."""
        self._lost_until = until
        self._expose(since)
        self._wanted.set()

    def _expose(self, since: float) -> None:
        if self.exposed_at is None:
            self.exposed_at = since
            self._context.status.gaps += 1
            logger.warning("the backup has a gap; taking a new base backup")

    async def run(self) -> None:
        """Work until cancelled. Return only if another history turns out to write to this timeline."""
        status, interval = self._context.status, self._context.options.round_seconds
        self._access.on_refusal = self._wanted.set
        with contextlib.closing(self._verifier):
            while True:
                due = self._loop.time() + interval
                if not await status.persist(Problem.MAINTENANCE, self._round, interval):
                    return
                # Back off between early rounds. An archive that cannot keep up with the writes would otherwise be sent
                # one base backup after another.
                self._hurried = self._hurried + 1 if self._wanted.is_set() else 0
                if self._hurried > 1:
                    await asyncio.sleep(min(2 ** min(self._hurried, 12) / 8, interval))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout_at(due):
                        await self._wanted.wait()

    async def _round(self) -> bool:
        """Take a base backup if one is needed, or else merge and check. Return whether the timeline is still ours."""
        context, source, status = self._context, self._context.source, self._context.status
        await self._require_access()
        self._wanted.clear()
        uploaded = self._uploaded()
        timeline = await context.for_maintenance(partial(self._list, source.member_names))
        found = await self._report(timeline)
        if found.end > source.index:
            # This member has not applied these entries. So they come from a later leader, or from a copy of this
            # cluster.
            return not await source.confirm(self._marker.term)
        covered = found.span is not None and found.span.last.index >= uploaded
        if not covered:
            self._expose(self._loop.time())
        elif not self._wanted.is_set():
            self.exposed_at = None
        # Delete before uploading, because the archive may be full.
        can_delete = await status.attempt(Problem.DELETION, self._delete_obsolete(timeline))
        if (not covered or found.due) and not found.backs_off:
            try:
                await self._base_backups.take(timeline.id, self._give_way)
            except ArchiveError:
                # Nothing expires before it has been checked, so a full archive would otherwise stay full.
                await self._scrub(timeline)
                raise
            self._rounds_for_checks = ROUNDS_FOR_CHECKS
            self._verifier.postpone()
            self._wanted.set()
            return True
        damaged = len(timeline.damaged)
        # A merge whose inputs cannot be deleted would only add to the archive.
        if can_delete:
            await status.attempt(Problem.MERGE, self._merge(timeline))
        await self._scrub(timeline)
        found = await self._report(timeline)
        checked = self._scrubber.has_caught_up and self._verifier.has_caught_up(timeline, found.verified)
        self._rounds_for_checks = 0 if checked else max(0, self._rounds_for_checks - 1)
        if len(timeline.damaged) > damaged:
            self._wanted.set()
        elif covered and not found.due:
            self._verifier.consider(timeline, found.verified)
        return True

    async def _give_way(self, index: int) -> None:
        """Hold up the base backup at `index` while the changes after it need the link.

        With only half of it they could overflow the backlog, and each base backup would cause the need for the next.
        Once that has happened nevertheless, the writes are faster than the link, and waiting would never end.
        """
        while self._is_behind() and self._lost_until <= index:  # noqa: ASYNC110 (no event joins the two)
            await asyncio.sleep(self._context.options.marker_seconds / 4)

    def _list(self, members: list[str]) -> Timeline:
        """Return a fresh listing of the timeline, with all known damage. Blocks."""
        timeline = self._survey.read(members)
        self._scrubber.update(timeline)
        self._losses.compare(timeline, self._now())
        return timeline

    async def _scrub(self, timeline: Timeline) -> None:
        until = self._loop.time() + self._context.options.round_seconds / 2
        scrub = self._scrubber.run(timeline, lambda: self._wanted.is_set() or self._loop.time() >= until)
        await self._context.status.attempt(Problem.SCRUB, scrub)

    async def _require_access(self) -> None:
        # A former leader's state may be stale, and a base backup would present it as the state at the current time.
        if not self._context.source.leads(self._marker.term):
            raise errors.NotLeader
        status = self._context.status
        while True:
            try:
                return await self._access.require()
            except Refused:
                # Earlier checks say nothing about an archive that is gone.
                self._losses = Losses(self._context.options)
                status.intact = status.verified = None
                status.oldest_revision = 0
            await asyncio.sleep(self._context.options.marker_seconds)

    # Reporting

    async def _report(self, timeline: Timeline) -> _Assessment:
        """Assess the timeline, and publish the result in the status."""
        found, status = await self._context.for_maintenance(partial(self._assess, timeline)), self._context.status
        status.intact = found.intact
        status.verified = None if found.verified is None else Checked(*found.verified.point)
        status.oldest_revision = 0 if found.span is None else found.span.first.revision
        self._date_checks(timeline, found)
        for kind, message in found.problems.items():
            status.report(kind, message)
        return found

    def _date_checks(self, timeline: Timeline, found: _Assessment) -> None:
        """Publish the monotonic times of the last checks, so that no wrong clock hides a check that is overdue."""
        status, now, monotonic = self._context.status, self._now(), self._context.environment.monotonic()
        if found.intact is not None:
            status.unchecked_since = monotonic - max(0, now.time_us - found.intact.time_us) / MICROSECONDS
        elif status.unchecked_since is None:
            status.unchecked_since = self._began
        age_ms = now.elapsed_ms
        if (verdict := found.verified) is not None:
            # Any machine may have dated the verdict. It cannot be older than its base backup, or lie in the future.
            age_ms -= min(base.elapsed_ms for base in timeline.base_backups if base.point.index == verdict.base)
            if verdict.point.time_us <= now.time_us:
                age_ms = min(age_ms, (now.time_us - verdict.point.time_us) // 1000)
        status.unverified_since = monotonic - max(0, age_ms) / 1000

    def _assess(self, timeline: Timeline) -> _Assessment:
        context, now, usable = self._context, self._now(), self._scrubber.distrusting(timeline)
        bases, spans = timeline.base_backups, usable.intact().spans()
        # A new base backup is ahead of the uploads until their interval has passed. That is not a gap.
        reaching = [span for span in spans if span.last.index >= self._uploaded()] or spans[-1:]
        current = bool(bases) and bases[-1].fingerprint == context.encoder.fingerprint
        refuted = self._verifier.has_unrecorded_failure(timeline)
        problems = self._survey.problems() | _problems(timeline, now, context, refuted=refuted)
        problems[Problem.DAMAGED] = problems[Problem.DAMAGED] or self._losses.problem
        return _Assessment(
            end=timeline.end.index,
            span=reaching[0] if reaching else None,
            due=not current
            or retention.needs_replacement(usable)
            or (not self._rounds_for_checks and retention.base_backup_is_due(timeline, now, context.options)),
            backs_off=retention.backs_off(usable, now, context.options),
            intact=self._scrubber.newest_intact(timeline),
            verified=None if refuted else usable.verified(),
            problems=problems,
        )

    # Deleting and merging

    async def _delete_obsolete(self, timeline: Timeline) -> None:
        context, scrubber = self._context, self._scrubber
        # With nothing else to delete, only the probe can show that an earlier failure has ended.
        probe = [PROBE] if Problem.DELETION in context.status.problems else []

        def delete() -> None:
            names = retention.expired(timeline, scrubber.checked_base_backups(timeline), self._now(), context.options)
            checked = [one for one in timeline.changes if scrubber.is_intact(timeline, one.name)]
            names += retention.merged(replace(timeline, changes=checked)) + self._base_backups.leftovers(timeline)
            self._delete(timeline, names or probe)

        await context.for_maintenance(delete)

    def _delete(self, timeline: Timeline, names: list[str]) -> None:
        """Delete objects from the archive and from its listing. Blocks."""
        if gone := {*names}:
            self._context.bucket.delete(names)
            timeline.changes = [one for one in timeline.changes if one.name not in gone]
            timeline.base_backups = [base for base in timeline.base_backups if gone.isdisjoint(base.names)]
            timeline.damaged -= gone

    async def _merge(self, timeline: Timeline) -> None:
        context, usable = self._context, partial(self._scrubber.distrusting, timeline)
        runs = await context.for_maintenance(
            lambda: [*islice(retention.merges(usable().intact(), context.options), MERGES_PER_ROUND)]
        )
        until = self._loop.time() + context.options.round_seconds
        for run in runs:
            # A merge sends the changes again. On a slow link, that must hold up neither new ones nor the checks.
            if self._is_behind() or self._loop.time() > until:
                return
            if await context.for_maintenance(partial(self._concatenate, timeline, run)):
                deleting = context.for_maintenance(partial(self._delete, timeline, [one.name for one in run]))
                if not await context.status.attempt(Problem.DELETION, deleting):
                    return

    def _concatenate(self, timeline: Timeline, run: list[ArchiveSegment]) -> bool:
        """Store adjacent log segments as one, which needs no key. Return whether it was read back intact. Blocks."""
        parts = []
        for one in run:
            if (blocks := self._scrubber.read(timeline, one.name)) is None:
                return False
            parts.append(blocks)
        whole = run[-1]._replace(first=run[0].first)
        data = with_trailer(whole.name, b"".join(parts))
        self._context.bucket.put(whole.name, data)
        if whole.name not in timeline.sizes:
            timeline.changes.insert(timeline.changes.index(run[-1]), whole._replace(size_bytes=len(data)))
        timeline.sizes[whole.name] = len(data)
        return self._scrubber.read(timeline, whole.name) is not None


def _problems(
    timeline: Timeline, now: retention.Now, context: ArchiveContext, *, refuted: bool
) -> dict[Problem, str | None]:
    """Return the message for each problem that the names of a timeline can show, or None if it is absent.

    Args:
        context: the archive and the options.
        refuted: whether a verification has failed, although no verdict says so.
    """
    url = quoting.command(context.bucket.url)
    found: dict[Problem, str | None] = dict.fromkeys((Problem.DAMAGED, Problem.MISMATCH, Problem.FUTURE))
    if timeline.damaged:
        found[Problem.DAMAGED] = (
            f"{min(timeline.damaged)} is damaged. The leader takes a new base backup if the newest changes need one. "
            f"Replace the object with an intact copy, or delete it; `raftctl backup list {url}` shows what is left"
        )
    if refuted or (timeline.verdicts and not timeline.verdicts[-1].verified):
        found[Problem.MISMATCH] = (
            "the last verification has failed, so the leader takes a new base backup. Check that one with "
            f"`raftctl backup verify {url} --newest`"
        )
    # Nobody can correct those times, so the report ends once a later base backup has had its full interval.
    interval_seconds = context.options.base_interval_seconds
    settled = [base for base in timeline.base_backups if now.ages(base).elapsed_seconds >= interval_seconds]
    recent = [one for one in timeline.changes if not settled or one.last.index > settled[-1].point.index]
    if (ahead_us := time_ahead(replace(timeline, changes=recent), now.time_us)) is not None:
        found[Problem.FUTURE] = (
            f"the archive has changes dated {format_time(ahead_us)}, which is in the future: check the members' "
            "clocks. Those changes can only be restored by revision"
        )
    return found
