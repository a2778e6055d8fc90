"""Fail-stop: a member stops for good at its first unexpected error."""

import asyncio
import logging
from collections.abc import Callable

from raftkv.raft import NodeId
from raftkv.replica.runtime.failures import Removed, explain

logger = logging.getLogger(__name__)


class FailStop:
    """The ways in which a member ends: it fails, is closed, or is removed from its cluster.

    Invariants:
    1. Once `failed` is done, the member sends, writes and answers nothing.
    """

    def __init__(self, member_id: NodeId) -> None:
        loop = asyncio.get_running_loop()
        self._member_id = member_id
        self._listeners: list[Callable[[], None]] = []
        self.failed: asyncio.Future[BaseException] = loop.create_future()
        """Completes with the error that has stopped this member."""
        self.removed: asyncio.Future[None] = loop.create_future()
        """Completes once this member has been removed from its cluster."""
        self.closed = False
        """Whether `close` has been called."""
        self.stopped = False
        """Whether this member has failed or is closed."""

    def subscribe(self, listener: Callable[[], None]) -> None:
        """Call `listener` when the member fails. Unlike a callback of `failed`, it runs before `fail` returns."""
        self._listeners.append(listener)

    def run(self, step: Callable[..., None], *args: object) -> None:
        """Run a step, unless the member has stopped. Any error in it stops the member."""
        if not self.stopped:
            try:
                step(*args)
            except Exception as error:
                self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Stop for good. A member does not survive a failed fsync or a broken invariant."""
        if not self.failed.done():
            explanation = explain(error, self._member_id)
            traceback = error if explanation is None or logger.isEnabledFor(logging.DEBUG) else None
            level = logging.INFO if isinstance(error, Removed) else logging.CRITICAL
            logger.log(level, "member %x stops: %s", self._member_id, explanation or error, exc_info=traceback)
            self.stopped = True
            self.failed.set_result(error)
            for listener in self._listeners:
                listener()

    def close(self) -> None:
        """Stop without an error."""
        self.closed = self.stopped = True

    def set_removed(self) -> None:
        """Record that the log, or another member that has applied it, says that this member was removed."""
        if not self.removed.done():
            # Scripts search for this phrase of etcd.
            logger.warning("%x: the member has been permanently removed from the cluster", self._member_id)
            self.removed.set_result(None)
