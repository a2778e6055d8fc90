"""Gates: they tell a fork which calls are running, and hold new calls back until it is over.

A gate works like a readers-writer lock, with calls as readers and forks as writers. It is not built from locks, because
a signal handler may fork or raise an exception at any point. A call registers and then looks for a fork; a fork
registers and then looks for calls. So at least one of them sees the other.
"""

import threading

from raftkv.client._process.threads import poll_until

_BACKLOG_SECONDS = 0.2
"""Maximum time that a fork waits for the start of the calls that the previous fork held back."""


class Gate:
    """Tracks calls of one kind, and holds new ones back during a fork."""

    def __init__(self) -> None:
        self.calls: dict[object, int | None] = {}
        """The thread of each running call; None: it is held back. Callers remove their own entries.

        They use no method for that, because a signal handler can raise an exception when a function is entered.
        """
        self._forking: set[int] = set()

    def admits(self, call: object) -> bool:
        """Register a call, and return whether it may begin. If not, it asks again after `POLL_SECONDS`."""
        self.calls[call] = thread = threading.get_ident()
        # Admit calls from the forking thread itself. A signal handler that runs there would otherwise wait for the fork
        # that it has interrupted.
        if self._forking and thread not in self._forking:
            self.calls[call] = None
            return False
        return True

    def threads(self) -> set[int]:
        """Return the threads that have running calls."""
        return {thread for thread in tuple(self.calls.values()) if thread is not None}

    def close(self) -> None:
        """Hold back new calls. Those from the previous fork begin first, so that a loop of forks cannot starve them."""
        poll_until(lambda: None not in tuple(self.calls.values()), _BACKLOG_SECONDS)
        self._forking.add(threading.get_ident())

    def open(self) -> None:
        """Undo the `close` of this thread."""
        self._forking.discard(threading.get_ident())

    def reset(self) -> None:
        """Forget the threads of the parent process."""
        self.calls.clear()
        self._forking.clear()


WRITES = Gate()
"""Blocking calls that cannot be repeated."""
READS = Gate()
"""Blocking calls that are sent again if a fork cancels them."""
ASYNC = Gate()
"""Calls and streams of `grpc.aio`. They cannot end while the thread of their event loop is forking."""
ALL = (WRITES, READS, ASYNC)
