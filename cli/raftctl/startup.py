"""Waits for a cluster that is starting, in the commands that etcdctl runs without a deadline.

Start-up scripts and sidecars rely on that. Each attempt still has a time limit, so that the cause can be printed.
"""

import sys
import time
from collections.abc import Callable

from raftctl.client_errors import text
from raftctl.session import session
from raftkv import errors
from raftkv.client import ClientError, NotConnected, Unavailable
from raftkv.protocol.drain import DRAIN_MESSAGE


def when_ready[T](operation: Callable[[], T]) -> T:
    """Run an operation. Unless --command-timeout is set, retry while no member is reachable and ready to serve."""
    wait = _Wait(() if session().is_set("command-timeout") else (NotConnected, errors.NoLeader))
    while True:
        try:
            return operation()
        except ClientError as error:
            wait.after(error)


def without_limit[T](operation: Callable[[], T]) -> T:
    """Retry an operation until the cluster responds, even with --command-timeout. It must be safe to repeat."""
    wait = _Wait((Unavailable, errors.NoLeader))
    while True:
        try:
            return operation()
        except ClientError as error:
            wait.after(error)


def within[T](seconds: float, operation: Callable[[float], T]) -> T:
    """Retry an operation as `without_limit` does, but only for `seconds`. It receives the seconds that remain."""
    wait, deadline = _Wait((Unavailable, errors.NoLeader)), time.monotonic() + seconds
    while True:
        try:
            return operation(seconds)
        except ClientError as error:
            if (seconds := deadline - time.monotonic()) <= 0:
                raise
            wait.after(error)


class _Wait:
    """The retry policy of one operation. `passing` lists the errors that count as transient."""

    def __init__(self, passing: tuple[type[Exception], ...]) -> None:
        self._passing = passing
        self._printed: set[str] = set()

    def after(self, error: ClientError) -> None:
        """Handle a failed attempt: raise its error if it must not be retried, or else warn once about each cause."""
        # A member that has a leader, but has not caught up yet, asks for another member. It has not processed the call.
        passes = isinstance(error, self._passing) or (self._passing and error.message.startswith(DRAIN_MESSAGE))
        if not passes or (isinstance(error, NotConnected) and session().login_seconds):
            raise error
        if isinstance(error, errors.NotSupportedForLearner) and len(session().endpoints) == 1:
            raise error
        if (problem := text(error)) not in self._printed:
            self._printed.add(problem)
            print(f"Warning: {problem}; still waiting", file=sys.stderr)
