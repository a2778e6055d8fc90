"""The counters of an archiver, and its retries after failures."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from raftkv.backup.archive.errors import ArchiveError
from raftkv.protocol.status import StatusError
from raftkv.system.backoff import Backoff

logger = logging.getLogger(__name__)

T = TypeVar("T")
FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.25, 5.0


@dataclass(slots=True)
class ArchiveStatus:
    """Counters since the replica has started."""

    failures: int = 0
    problem: str = ""
    """The last error, until the same work has succeeded."""
    gaps: int = 0
    """Number of gaps found: times when no base backup led to the newest changes."""
    base_backups: int = 0
    verified_us: int = 0
    """When `verify` last succeeded on this timeline, as far as this member has seen; 0: never."""

    async def persist(self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat an attempt until it succeeds. No error of the backup may end the member, or the backup."""
        backoff, failed = Backoff(FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS), False
        while True:
            try:
                result = await attempt()
            except StatusError as error:
                logger.debug("the backup waits for the cluster: %s", error)
            except Exception as error:
                if not failed:
                    unexpected = not isinstance(error, ArchiveError)
                    logger.warning("the backup has failed, and is retried: %s", error, exc_info=unexpected)
                self.failures += 1
                self.problem, failed = str(error), True
            else:
                if failed:
                    logger.info("the backup has resumed")
                    self.problem = ""
                return result
            await asyncio.sleep(backoff.next_delay())
