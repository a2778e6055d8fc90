"""Signal numbers and handlers that work on Windows too."""

import signal
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio


if sys.platform == "win32":
    # Never sent. The names exist so that `raftkv.testing` can be imported.
    SIGKILL = SIGSTOP = SIGCONT = signal.SIGTERM
    _HANG_UP = signal.SIGBREAK
else:
    SIGKILL, SIGSTOP, SIGCONT = signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT
    _HANG_UP = signal.SIGHUP

_SIGNAL_POLL_SECONDS = 0.1


def termination_signals() -> list[signal.Signals]:
    """Return SIGTERM and SIGHUP, or on Windows SIGTERM and SIGBREAK. SIGHUP is left out if nohup has ignored it."""
    return [signal.SIGTERM] if signal.getsignal(_HANG_UP) is signal.SIG_IGN else [signal.SIGTERM, _HANG_UP]


def on_signal(loop: "asyncio.AbstractEventLoop", number: signal.Signals, callback: Callable[[], object]) -> None:
    """Call `callback` in the main thread's event loop whenever a signal arrives, until the loop is closed."""
    if sys.platform == "win32":

        def handle(*_: object) -> None:
            if loop.is_closed():
                raise KeyboardInterrupt
            loop.call_soon_threadsafe(callback)

        def wake() -> None:
            # A signal does not interrupt select() on Windows, and its handler only runs when Python code does.
            loop.call_later(_SIGNAL_POLL_SECONDS, wake)

        signal.signal(number, handle)
        wake()
    else:
        loop.add_signal_handler(number, callback)
