"""Signal numbers and handlers that work on Windows too."""

import contextlib
import os
import signal
import sys
from collections.abc import Callable, Iterator
from typing import NoReturn
lazy import asyncio
lazy import ctypes

from raftkv.system.terminal import has_terminal

if sys.platform == "win32":
    # Never sent. The names exist so that the server and `raftkv.testing` can be imported.
    SIGKILL = SIGSTOP = SIGCONT = SIGUSR1 = signal.SIGTERM
    _HANG_UP = signal.SIGBREAK
    SIGPIPE = 13
    STOP_REQUESTS = (signal.SIGINT, signal.SIGTERM, signal.SIGBREAK)
else:
    SIGKILL, SIGSTOP, SIGCONT, SIGUSR1 = signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT, signal.SIGUSR1
    _HANG_UP = signal.SIGHUP
    SIGPIPE = signal.SIGPIPE
    STOP_REQUESTS = (signal.SIGINT, signal.SIGTERM)
    """The signals that ask for an orderly stop."""

_STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, SIGUSR1)
_SIGNAL_POLL_SECONDS = 0.1
_TERMINAL_SECONDS = 1.0
"""Time after SIGHUP at which the terminal is checked. A shell sends the signal before it exits and closes it."""


def termination_signals() -> list[signal.Signals]:
    """Return SIGTERM and SIGHUP, or on Windows SIGTERM and SIGBREAK. SIGHUP is left out if nohup has ignored it."""
    return [signal.SIGTERM] if signal.getsignal(_HANG_UP) is signal.SIG_IGN else [signal.SIGTERM, _HANG_UP]


def exit_now(status: int) -> NoReturn:
    """End the process from any thread, without cleanup. A negative status is the number of a signal to die of.

    Windows, and the first process of a container, cannot die that way. They exit with 128 plus the number.
    """
    if status < 0 and sys.platform != "win32":
        try:
            signal.signal(-status, signal.SIG_DFL)
        except ValueError:
            # Only the main thread may call that function.
            ctypes.pythonapi.PyOS_setsig(-status, None)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [-status])
        signal.raise_signal(-status)
    os._exit(128 - status if status < 0 else status)


def ignore_hang_up() -> None:
    """Ignore SIGHUP in this process and its future children."""
    signal.signal(_HANG_UP, signal.SIG_IGN)


def open_wakeup_pipe() -> int:
    """Return the read end of a pipe that becomes readable when a child exits, or a signal with a handler arrives.

    Call it once, in the main thread. Never close the pipe: handlers write to it even while the interpreter exits.
    """
    reader, writer = os.pipe()
    if sys.platform != "win32":
        os.set_blocking(writer, False)
        signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda *_: None)
    return reader


@contextlib.contextmanager
def deferring_stop() -> Iterator[None]:
    """Keep SIGTERM, SIGINT and SIGUSR1 pending until `accept_stop` or the end of the block.

    Threads inherit the mask, so one that starts in the block must not start a process. It does nothing on Windows.
    """
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
    try:
        yield
    finally:
        accept_stop()


def accept_stop() -> None:
    """Deliver the signals that `deferring_stop` keeps pending, now that they have handlers."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)


@contextlib.contextmanager
def surviving_hang_up(loop: asyncio.AbstractEventLoop, on_close: Callable[[], object]) -> Iterator[None]:
    """Ignore SIGHUP during the block, but call `on_close` if it means that this process's terminal has closed.

    Under nohup, `on_close` is never called. It may be called twice, because both the shell and the kernel send SIGHUP.
    """

    def check() -> None:
        if not has_terminal():
            on_close()

    previous = signal.getsignal(_HANG_UP)
    if previous is not signal.SIG_IGN and has_terminal():
        on_signal(loop, _HANG_UP, lambda: loop.call_later(_TERMINAL_SECONDS, check))
    elif _HANG_UP not in STOP_REQUESTS:
        ignore_hang_up()
    try:
        yield
    finally:
        signal.signal(_HANG_UP, previous)


def on_signal(loop: asyncio.AbstractEventLoop, number: signal.Signals, callback: Callable[[], object]) -> None:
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
