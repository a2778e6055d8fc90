"""The scrub of an archive: the leader reads every object back, and checks its checksums. This needs no private key.

Damage is recorded in the archive, so that later leaders and `raftctl backup list` know of it. Successes are only kept
in memory: a new leader claims nothing, and lets nothing expire, before it has read the objects itself.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from raftkv.backup.archive.block_codec import checked_blocks
from raftkv.backup.archive.catalog import Timeline
from raftkv.backup.archive.errors import ArchiveError, Damaged, ObjectMissing
from raftkv.backup.archive.limits import MAX_OBJECT_BYTES
from raftkv.backup.archive.names import DAMAGED, BaseBackup
from raftkv.backup.archiver.context import ArchiveContext
from raftkv.backup.archiver.status import Checked
from raftkv.system.byte_rate import ByteRate

logger = logging.getLogger(__name__)

REQUEST_BYTES = 64 << 10
"""Size that the rate limit assumes for a smaller object, so that it limits the requests too."""
DAMAGED_ROUNDS = 10
"""Rounds of maintenance after which a damaged object is read again, because the operator may have replaced it."""
READ_ATTEMPTS = 4
"""Consecutive failed reads after which no restore should depend on an object. A round makes at most two."""


class _Read(NamedTuple):
    """The last time that an object was read."""

    size_bytes: int
    intact: bool
    at: float
    """Monotonic time (seconds)."""


class ArchiveScrubber:
    """Checks the objects of one timeline. All methods but `run` block, and belong in the maintenance thread."""

    def __init__(self, context: ArchiveContext) -> None:
        self._context = context
        self._reads: dict[str, _Read] = {}
        self._failed_reads: Counter[str] = Counter()
        self.has_caught_up = False
        """Whether the last `run` has tried every object that was due."""

    async def run(self, timeline: Timeline, should_stop: Callable[[], bool]) -> None:
        """Read the objects that are due, at a limited rate, and update `timeline.damaged`.

        It reads at least one object, and stops at new damage, so that the next base backup does not wait.

        Raises:
            ArchiveError: an object cannot be read. The others are still tried.
        """
        context, known, failure = self._context, len(timeline.damaged), None
        due = await context.for_maintenance(partial(self._due, timeline))
        self.has_caught_up = True
        rate = ByteRate(context.options.check_bytes_per_second, asyncio.get_running_loop().time)
        for name in due:
            try:
                await context.for_maintenance(partial(self.read, timeline, name))
            except ArchiveError as error:
                failure = error
            loaded_bytes = timeline.sizes[name] if timeline.sizes[name] <= MAX_OBJECT_BYTES else 0
            await asyncio.sleep(rate.pause_after(max(loaded_bytes, REQUEST_BYTES)))
            if len(timeline.damaged) > known or should_stop():
                self.has_caught_up = name == due[-1]
                break
        if failure is not None:
            raise failure

    def read(self, timeline: Timeline, name: str) -> bytes | None:
        """Check an object, record the result, and return its blocks; None if it is damaged or gone.

        Raises:
            ArchiveError: the archive fails.
        """
        bucket, blocks, started = self._context.bucket, None, self._context.environment.monotonic()
        self._reads.pop(name, None)
        try:
            blocks = checked_blocks(name, bucket.get(name))
            timeline.damaged.discard(name)
        except ObjectMissing:
            # The listing is probably stale. If later ones still show the object, it counts as unreadable.
            self._failed_reads[name] += 1
            return None
        except Damaged as error:
            if name not in timeline.damaged:
                logger.error("%s", error)
            timeline.damaged.add(name)
        except ArchiveError:
            self._failed_reads[name] += 1
            raise
        del self._failed_reads[name]
        self._reads[name] = _Read(timeline.sizes[name], blocks is not None, started)
        recorded = name + DAMAGED in timeline.sizes
        if blocks is None and not recorded:
            bucket.put(name + DAMAGED, b"")
        elif blocks is not None and recorded:
            bucket.delete([name + DAMAGED])
        return blocks

    def update(self, timeline: Timeline) -> None:
        """Forget the objects that a new listing shows gone or changed, and add the damage that it has no record of."""
        self._reads = {name: one for name, one in self._reads.items() if timeline.sizes.get(name) == one.size_bytes}
        self._failed_reads = Counter({name: n for name, n in self._failed_reads.items() if name in timeline.sizes})
        timeline.damaged.update(name for name, one in self._reads.items() if not one.intact)

    def distrusting(self, timeline: Timeline) -> Timeline:
        """Return a copy of the timeline in which objects that cannot be read count as damaged too."""
        unreadable = {name for name, count in self._failed_reads.items() if count >= READ_ATTEMPTS}
        return replace(timeline, damaged=timeline.damaged | unreadable)

    def _due(self, timeline: Timeline) -> list[str]:
        """Return the objects to read: first new and changed ones, of which a restore needs the newest most."""
        options, now = self._context.options, self._context.environment.monotonic()
        newest = max((base.point.index for base in timeline.base_backups), default=0)
        names = [name for base in reversed(timeline.base_backups) for name in base.names]
        names += [one.name for one in sorted(timeline.changes, key=lambda one: one.last.index <= newest)]
        soon = min(options.check_seconds, DAMAGED_ROUNDS * options.round_seconds)
        again = [
            name
            for name in names
            if name in self._reads
            and now - self._reads[name].at >= (soon if name in timeline.damaged else options.check_seconds)
        ]
        new = [name for name in names if name not in self._reads]
        # A read that fails may take a whole round to do so, and must not keep the other objects waiting.
        return sorted(new + sorted(again, key=lambda name: self._reads[name].at), key=self._failed_reads.__getitem__)

    def is_intact(self, timeline: Timeline, name: str) -> bool:
        """Return whether an object has passed its last check, and still has the same size."""
        read = self._reads.get(name)
        return read is not None and read.intact and read.size_bytes == timeline.sizes.get(name)

    def checked_base_backups(self, timeline: Timeline) -> list[BaseBackup]:
        """Return the base backups of which every part `is_intact`, oldest first."""
        return [base for base in timeline.base_backups if all(self.is_intact(timeline, name) for name in base.names)]

    def newest_intact(self, timeline: Timeline) -> Checked | None:
        """Return the newest restore point that needs only intact objects, with the time of their oldest check."""
        if not (bases := self.checked_base_backups(timeline)[-1:]):
            return None
        changes = [one for one in timeline.changes if self.is_intact(timeline, one.name)]
        _, first, last, *_ = replace(timeline, base_backups=bases, changes=changes).spans()[-1]
        names = bases[0].names + [one.name for one in changes if first.index < one.last.index <= last.index]
        environment = self._context.environment
        age_seconds = environment.monotonic() - min(self._reads[name].at for name in names)
        return Checked(last.index, last.revision, environment.now_us() - int(age_seconds * 1e6))
