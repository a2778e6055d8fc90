"""Turns signals into exceptions, so that a command cleans up before raftctl dies of the signal.

An exit with status 130 would not do: bash and xargs stop a script only if the signal itself has killed their child.
"""

import contextlib
import signal
import sys
from collections.abc import Callable, Iterator

from raftkv.system import signals


class Interrupted(KeyboardInterrupt):
    """A signal ends the command. A plain `KeyboardInterrupt` stands for SIGINT."""

    def __init__(self, number: int) -> None:
        super().__init__(number)
        self.number = number


def signal_behind(error: BaseException | None) -> int:
    """Return the number of the signal that has led to `error`, also through a failed cleanup; 0 if there is none."""
    while error is not None and not isinstance(error, KeyboardInterrupt):
        error = error.__context__
    return 0 if error is None else error.number if isinstance(error, Interrupted) else signal.SIGINT


@contextlib.contextmanager
def interruptible() -> Iterator[None]:
    """Raise `KeyboardInterrupt` in the block at a SIGINT that would otherwise kill the process."""

    def unraisable(failure: sys.UnraisableHookArgs) -> None:
        # Python would print and then ignore an interrupt that arrives during a finalizer.
        if number := signal_behind(failure.exc_value):
            signals.exit_now(-number)
        previous_hook(failure)

    with contextlib.ExitStack() as stack:
        previous_hook, sys.unraisablehook = sys.unraisablehook, unraisable
        stack.callback(setattr, sys, "unraisablehook", previous_hook)
        if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:
            stack.callback(signal.signal, signal.SIGINT, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.default_int_handler)
        yield


@contextlib.contextmanager
def unwinding_on_signals(postpone: Callable[[int], bool] = lambda _: False) -> Iterator[None]:
    """Raise `Interrupted` at the first SIGINT, SIGTERM or SIGHUP for whose number `postpone` returns false.

    Further signals are ignored until the block ends, because they would interrupt the cleanup. A signal that the caller
    of raftctl has ignored stays ignored.
    """
    unwinding = False

    def handle(number: int, _: object) -> None:
        nonlocal unwinding
        if not unwinding and not postpone(number):
            unwinding = True
            raise Interrupted(number)

    with contextlib.ExitStack() as stack:
        for number in (signal.SIGINT, *signals.termination_signals()):
            if signal.getsignal(number) is not signal.SIG_IGN:
                stack.callback(signal.signal, number, signal.signal(number, handle))
        yield
