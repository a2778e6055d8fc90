"""Errors that end a command, and exit statuses: those of etcdctl, and some for `doctor`, a salvage and `lock`."""

import sys

ERROR = 1
BAD_CONNECTION = 2
INVALID_INPUT = 3
BAD_FEATURE = 4
WATCH_CANCELED = 5
NOT_SAVED = 5
FOUND_WARNING = 6
FOUND_CRITICAL = 7
INCOMPLETE = 8
LOCK_BUSY = 75
"""EX_TEMPFAIL of sysexits.h. It is unlikely to be mistaken for the status of the lock's COMMAND."""
BAD_ARGUMENTS = 128


class Failure(Exception):
    """An error that ends the command with `Error: message` on stderr.

    Args:
        message: what went wrong and, if possible, what to do.
        status: exit status of the process, or the negative number of a signal to die of.
        notes: lines to print before the message.
        command: command whose --help is suggested after the message; empty: none.
    """

    def __init__(self, message: str, status: int = ERROR, *, notes: tuple[str, ...] = (), command: str = "") -> None:
        super().__init__(message)
        self.status = status
        self.notes = notes
        self.command = command


class UsageFailure(Failure):
    """A flag or command is unknown, or a flag's value is invalid."""


def warn(problem: str) -> None:
    """Print a problem that does not end the command to stderr."""
    print(f"Warning: {problem}.", file=sys.stderr)
