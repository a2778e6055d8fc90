"""Ends a command through an exception when it is terminated, so that it removes its temporary files."""

import contextlib
import signal
from collections.abc import Iterator

from raftkv.system import signals


@contextlib.contextmanager
def unwinding_on_signals() -> Iterator[None]:
    """Raise SystemExit with the shell's status (128 plus the number) at the first SIGINT, SIGTERM or SIGHUP.

    Further signals are ignored until the block ends, because they would interrupt the cleanup.
    """
    numbers = [
        one for one in (signal.SIGINT, *signals.termination_signals()) if signal.getsignal(one) != signal.SIG_IGN
    ]

    def end(received: int, _: object) -> None:
        for number in numbers:
            signal.signal(number, signal.SIG_IGN)
        raise SystemExit(128 + received)

    with contextlib.ExitStack() as stack:
        for number in numbers:
            stack.callback(signal.signal, number, signal.signal(number, end))
        yield
