"""Ask the archive: a timeline in --backup-url shows that a cluster has existed, even if all its members are empty."""

import asyncio
import logging
from collections.abc import Sequence

from raftkv.backup.archive import ArchiveError, Bucket, Catalog
from raftkv.pb.peer_pb2 import Description
from raftkv.replica.runtime.background import Blocking, in_thread

logger = logging.getLogger(__name__)

PAUSE_SECONDS = 2.0
"""Pause between two listings."""
FAILING_SECONDS = 10.0
"""Time for which an archive delays a founding if its listings fail."""
SILENT_SECONDS = 30.0
"""The same if the first listing has not returned. It is longer, because a large archive is slow to list."""


class ArchiveCheck:
    """Lists the archive of a member that may found a cluster. Joining and rejoining never wait for it."""

    def __init__(self, bucket: Bucket, thread: Blocking) -> None:
        """Begin the limited wait. `thread` runs the listings, and is abandoned if one hangs."""
        self._bucket = bucket
        self._thread = thread
        self._clock = asyncio.get_running_loop().time
        self._began = self._clock()
        self._is_listed = False
        self._problem = ""
        self.timelines: Sequence[str] = ()
        """The IDs in the last listing that has succeeded. A later outage does not make them unknown."""

    @property
    def state(self) -> Description.Archive:
        """Whether the archive stands in the way of a founding."""
        limit = FAILING_SECONDS if self._problem else SILENT_SECONDS
        if not self._is_listed and self._clock() - self._began < limit:
            return Description.NOT_LISTED
        return Description.HAS_TIMELINE if self.timelines else Description.NO_OBSTACLE

    async def run(self) -> None:
        """List the archive again and again, because it may be mounted or pruned while the member waits."""
        while True:
            try:
                self.timelines = await in_thread(self._thread, lambda: sorted(Catalog.read(self._bucket).timelines))
                self._is_listed = True
            except ArchiveError as error:
                if not self._problem:
                    logger.warning("%s", error)
                self._problem = str(error)
            await asyncio.sleep(PAUSE_SECONDS)

    def warn_if_not_listed(self) -> None:
        """Log that a cluster is founded although the archive may hold its data."""
        if not self._is_listed:
            logger.warning(
                "founding a cluster without knowing whether --backup-url holds the data of an earlier one: %s",
                self._problem or f"{self._bucket.url} does not respond: check its server and the network",
            )
