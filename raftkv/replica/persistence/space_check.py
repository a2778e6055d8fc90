"""The check for enough disk space to receive a store that another member sends (docs/decisions/0033).

Snapshots, repairs and rejoins all ask here before they write, so a store that does not fit never fills the disk.
"""

import errno
import logging
import math
from collections.abc import Awaitable, Callable
from functools import partial

from raftkv.replica.runtime.background import Blocking, in_thread
from raftkv.replica.runtime.protocols import Volume

logger = logging.getLogger(__name__)

HEADROOM = 0.5
"""Free space beyond the reserve that must remain after a store has arrived, as a multiple of the reserve. It keeps the
next few writes from raising NOSPACE."""


def shortage_text(purpose: str, missing_bytes: int) -> str:
    """Return what a member lacks, and the remedy.

    >>> shortage_text("a snapshot", 1)
    'the disk has no room for a snapshot: free 1 MiB on the file system of the data directory, or enlarge it'
    """
    mib = math.ceil(missing_bytes / (1 << 20))
    return f"the disk has no room for {purpose}: free {mib} MiB on the file system of the data directory, or enlarge it"


class SpaceCheck:
    """Checks the free space for one purpose, and deletes quarantined files if that is needed and safe."""

    def __init__(
        self,
        purpose: str,
        volume: Volume | None,
        *,
        confirm: Callable[[], Awaitable[bool]],
        thread: Blocking,
        headroom: float = HEADROOM,
    ) -> None:
        """Create the check for one purpose.

        Args:
            purpose: the words after "no room for" in messages, such as "a snapshot".
            volume: the file system that holds the data; None: everything fits.
            confirm: returns whether a healthy majority holds every committed entry, so that quarantined files may be
                deleted.
            thread: runs the methods of `volume`.
            headroom: the space that must remain beyond the reserve, as a multiple of the reserve.
        """
        self._purpose = purpose
        self._volume = volume
        self._confirm = confirm
        self._thread = thread
        self._headroom = headroom
        self.missing_bytes = 0
        """Space that was lacking at the last check."""

    @property
    def problem(self) -> str:
        """What was lacking at the last check, and the remedy; empty if nothing was."""
        return shortage_text(self._purpose, self.missing_bytes) if self.missing_bytes else ""

    def assume_as(self, earlier: "SpaceCheck") -> None:
        """Report the result of an earlier check until the next one."""
        self.missing_bytes = earlier.missing_bytes

    def forget(self) -> None:
        """Stop reporting a lack of space, because this member no longer needs to receive a store."""
        self.missing_bytes = 0

    async def make(self, size_bytes: int) -> bool:
        """Return whether a store of this size fits, after deleting quarantined files if that is enough."""
        if (volume := self._volume) is None:
            return True
        wanted = size_bytes + int((1 + self._headroom) * volume.reserve_bytes)
        self.missing_bytes = await self._free(volume, wanted, in_part=False)
        if self.missing_bytes:
            logger.error("%s. The store has %d bytes", self.problem, size_bytes)
        return not self.missing_bytes

    async def relieve(self, wanted_bytes: int) -> bool:
        """Delete quarantined files until this much is free, or none is left. Return whether some may be left."""
        if (volume := self._volume) is None:
            return False
        await self._free(volume, wanted_bytes, in_part=True)
        try:
            return await in_thread(self._thread, volume.quarantined_bytes) > 0
        except OSError:
            return True

    def check_reserve(self) -> None:
        """Raise OSError if the reserve is being used, for example because another program fills the disk. Blocks."""
        if self._volume is not None and self._volume.free_bytes() <= self._volume.reserve_bytes:
            raise OSError(errno.ENOSPC, "the disk is nearly full")

    async def _free(self, volume: Volume, wanted_bytes: int, *, in_part: bool) -> int:
        """Try to get `wanted_bytes` of free space, and return the bytes that are still missing.

        Quarantined files are deleted only if that frees enough, or if `in_part` is set.
        """
        missing = max(0, wanted_bytes - await in_thread(self._thread, volume.free_bytes))
        try:
            quarantined = await in_thread(self._thread, volume.quarantined_bytes) if missing else 0
            if quarantined and (in_part or quarantined >= missing) and await self._confirm():
                await in_thread(self._thread, partial(volume.delete_quarantined, wanted_bytes))
                missing = max(0, wanted_bytes - await in_thread(self._thread, volume.free_bytes))
        except OSError as error:
            logger.warning("cannot delete quarantined files: %s", error)
        return missing
