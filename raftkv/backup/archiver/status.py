"""What an archiver reports: its current problems, what it has checked, and counters."""

import asyncio
import enum
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from raftkv.backup.archive.errors import ArchiveError
from raftkv.protocol.status import StatusError
from raftkv.system.backoff import Backoff

logger = logging.getLogger(__name__)

FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.25, 5.0


class Problem(enum.StrEnum):
    """The kinds of trouble with a backup. The values are labels of a metric."""

    # Found by every member.
    UNREACHABLE = "unreachable"
    """The member cannot read, write, list or delete in the archive."""
    MISSING = "missing"
    """The cluster has had an archive, but this member finds none."""
    URL = "url"
    """The member's URL is not the cluster's."""
    RECIPIENTS = "recipients"
    """The member's recipients are not the archive's."""
    UNSHARED = "unshared"
    """The member's archive lacks what the leader has uploaded, so it is another one behind the same URL."""

    # Work of the leader that fails.
    UPLOAD = "upload"
    MAINTENANCE = "maintenance"
    """A listing, the manifest or a base backup."""
    DELETION = "deletion"
    MERGE = "merge"
    SCRUB = "scrub"
    """Objects cannot be read back."""
    REPLAY = "replay"
    """A verification has ended without a verdict."""

    # Findings of the leader.
    DAMAGED = "damaged"
    """Objects have wrong checksums, or have vanished before they expired."""
    MISMATCH = "mismatch"
    """The last verification has failed."""
    REPLACED = "replaced"
    """A restore or a forced start has replaced this cluster, which still runs."""
    SECOND_WRITER = "second_writer"
    """Another timeline grows."""
    UNRELATED = "unrelated"
    """The archive has timelines that this one has not replaced, so a restore must name its timeline."""
    CLOCK = "clock"
    """No majority agrees with the leader's clock."""
    FUTURE = "future"
    """The archive has times that are ahead of the leader's clock."""


ACCESS_PROBLEMS = (Problem.UNREACHABLE, Problem.MISSING, Problem.URL, Problem.RECIPIENTS, Problem.UNSHARED)


class Refused(ArchiveError):
    """This member must not write to its archive. The reason is among the problems of its status."""


class Checked(NamedTuple):
    """A restore point that has passed a check."""

    entry: int
    revision: int
    time_us: int
    """When it was checked (Unix microseconds). For several objects, this is the oldest of their checks."""


@dataclass(slots=True)
class ArchiveStatus:
    """The status of one archiver. Counters begin when the replica starts, and only a leader has results of checks."""

    problems: dict[Problem, str] = field(default_factory=dict)
    """The current problems, each with its cause and remedy."""
    intact: Checked | None = None
    """The newest restore point whose objects have all been read back with the right checksums."""
    verified: Checked | None = None
    """The newest restore point that was replayed, and has matched the hash of a majority of the voters."""
    unchecked_since: float | None = None
    """When `intact` was checked, or else when this member began to lead (monotonic seconds)."""
    unverified_since: float | None = None
    """When `verified` was checked, or else when the timeline began (monotonic seconds)."""
    oldest_revision: int = 0
    """The revision from which the archive has no known gap; 0: unknown."""
    failures: int = 0
    gaps: int = 0
    """Number of gaps found: times when no base backup led to the newest changes."""
    base_backups: int = 0

    def report(self, kind: Problem, message: str | None) -> None:
        """Record a problem, or its end if `message` is None. Only the beginning and the end are logged."""
        if message is not None:
            if kind not in self.problems:
                level = logging.ERROR if kind is Problem.REPLACED else logging.WARNING
                logger.log(level, "the backup has a problem (%s): %s", kind, message)
            self.problems[kind] = message
        elif self.problems.pop(kind, None) is not None:
            logger.info("the backup's problem (%s) has ended", kind)

    def fail(self, kind: Problem, error: Exception) -> None:
        """Count and report a failed attempt."""
        if kind not in self.problems and not isinstance(error, ArchiveError):
            logger.error("unexpected error in the backup", exc_info=error)
        self.failures += 1
        self.report(kind, str(error))

    def end_leadership(self) -> None:
        """Forget what only a leader keeps up to date."""
        self.problems = {kind: message for kind, message in self.problems.items() if kind in ACCESS_PROBLEMS}
        self.intact = self.verified = None
        self.unchecked_since = self.unverified_since = None
        self.oldest_revision = 0

    async def attempt(self, kind: Problem, work: Awaitable[object]) -> bool:
        """Return whether work succeeds, and report if it does not. No error may end the member, or the backup."""
        try:
            await work
        except (StatusError, Refused) as error:
            logger.debug("the backup waits: %s", error)
        except Exception as error:
            self.fail(kind, error)
        else:
            self.report(kind, None)
            return True
        return False

    async def persist[T](self, kind: Problem, work: Callable[[], Awaitable[T]], pause: float = MAX_RETRY_SECONDS) -> T:
        """Repeat an `attempt` until it succeeds, with pauses that grow to `pause` seconds, and return its result."""
        backoff = Backoff(min(FIRST_RETRY_SECONDS, pause), pause)
        results: list[T] = []

        async def once() -> None:
            results.append(await work())

        while not await self.attempt(kind, once()):  # noqa: ASYNC110 (it retries the archive)
            await asyncio.sleep(backoff.next_delay())
        return results[0]
