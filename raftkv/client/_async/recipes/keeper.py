"""The background task of a mirror or a registration."""

import weakref
from abc import ABC, abstractmethod

from raftkv.client._async.runtime import Background, Signal
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.deadline import Deadline
from raftkv.client._process.forks import INHERITED
from raftkv.client.errors import Closed

CHECK_SECONDS = 0.5
"""Time between checks whether a waiting keeper should end."""
DROPPED = "it is no longer referenced"


class AsyncKeeper(ABC):
    """Repeats a step until it is stopped, its client is closed, or the program drops the handle that it works for.

    The keeper does not refer to that handle, so the handle can be garbage collected.
    """

    def __init__(self, session: AsyncSession, name: str) -> None:
        self.session = session
        # Keep the current connections. A forked child's session gets new ones, which must not act for the parent's
        # keeper.
        self.connections = session.connections
        self.name = name
        """Description of the handle, for errors and logs."""
        self.changed = Signal()
        """Notified after each step, and when the keeper ends."""
        self._stopped = ""
        self._failure: Exception | None = None
        self._running = False
        self._task = Background("raftkv-keeper")

    @property
    def ended(self) -> str:
        """Why the keeper has ended; empty if it has not."""
        return self._stopped or self.connections.ended

    @property
    def inherited(self) -> bool:
        """Whether only a fork has ended the keeper, which goes on in the parent process."""
        return self.ended == INHERITED

    def check(self) -> None:
        """Check that the keeper is still running.

        Raises:
            Closed: it has ended. If an error ended it, that is the cause.
        """
        if self.ended:
            raise Closed(f"{self.name} has ended: {self.ended}") from self._failure

    def start(self, handle: object) -> None:
        """Start the background task, which ends at the latest after `handle` is garbage collected."""
        weakref.finalize(handle, self.stop, DROPPED).atexit = False
        self._running = True
        self._task.start(self._run)

    def stop(self, reason: str) -> None:
        """Let the background task end after its current step. A finalizer may call this."""
        # A greenlet stops itself after a fork. That must not hide a later `close`.
        if self._stopped in ("", INHERITED):
            self._stopped = reason
        self.changed.notify()

    async def join(self) -> None:
        """Wait for the end of a stopped task, but not for a request to a member that does not respond."""
        await self.changed.wait_for(lambda: not self._running or self.connections.ended, Deadline(2 * CHECK_SECONDS).at)

    @abstractmethod
    async def _step(self) -> None:
        """Do the next piece of work, or wait up to `CHECK_SECONDS` for it. An exception ends the keeper."""

    @abstractmethod
    async def _finish(self) -> None:
        """Release the resources that `_step` has acquired."""

    async def _run(self) -> None:
        try:
            while not self.ended:
                await self._step()
                self.changed.notify()
        except Exception as error:
            if not self.ended:
                self._failure = error
                self.stop(str(error))
        finally:
            self.stop(self.ended or "its background task was cancelled")
            await self._finish()
            self._running = False
            self.changed.notify()
