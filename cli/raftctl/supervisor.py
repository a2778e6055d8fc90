"""The signals and child processes of `lock`, `elect` and `watch` (docs/raftctl.md#locks-and-child-processes).

COMMAND stays in the caller's process group, so it can read the terminal, and gets Ctrl-C and Ctrl-Z from there. A
group of its own would be easier to signal, but would need the job control of a shell.
"""

import contextlib
import math
import os
import queue
import shutil
import signal
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

from raftctl.failure import ERROR, Failure
from raftctl.signals import Interrupted, unwinding_on_signals
from raftkv.system import processes, signals
from raftkv.system.process_tree import ProcessTree, adopt_orphans

KILL_SECONDS = 5.0
"""Time between SIGTERM and SIGKILL after the loss of a lock."""
_POLL_SECONDS = 0.1
"""Time between checks of the lock, and of the processes that have been asked to end."""


class Supervisor:
    """Runs one COMMAND at a time, in any thread. `supervising` creates it."""

    def __init__(self) -> None:
        self._received = 0
        """Number of the latest signal; 0: none."""
        self._events: queue.SimpleQueue[int | None] | None = None
        """While `run` is active: the signals that arrive, and None at the exit of COMMAND."""

    def postpone(self, number: int) -> bool:
        """Record a signal, and return whether `run` will act on it. A signal handler may call this."""
        self._received = number
        if (events := self._events) is not None:
            events.put(number)
        return events is not None

    def check(self) -> None:
        """Make sure that no signal has arrived.

        Raises:
            Interrupted: one has arrived.
        """
        if self._received:
            raise Interrupted(self._received)

    def run(
        self,
        command: Sequence[str],
        variables: Mapping[str, str],
        *,
        stdin: int | None = None,
        loss: Callable[[], str] = lambda: "",
    ) -> None:
        """Run a command with the caller's files and environment. Return if it succeeds, even after SIGINT or SIGTERM.

        Unless the command exits by itself, its descendants are terminated too, and have ended when this call ends.

        Args:
            variables: additions to the environment.
            stdin: as for `subprocess.Popen`.
            loss: returns the error message once the command has lost its right to run, and an empty text before.

        Raises:
            Failure: the command could not start, failed, or lost its right to run.
            Interrupted: a signal has ended it.
        """
        # Prepare before signals are postponed: a Ctrl-C between that and the start would never reach the command.
        adopt_orphans()
        environment = processes.inherited_environment() | dict(variables)
        events = self._events = queue.SimpleQueue()
        try:
            self.check()
            tree = _start(command, environment, stdin, lambda: events.put(None))
            status = self._wait(tree, events, loss)
        finally:
            self._events = None
        received = self._received
        if problem := loss():
            raise Failure(problem, -received or ERROR)
        if status > 0:
            raise Failure(f"{command[0]} exited with status {status}", -received or status)
        if received and (status or received not in signals.STOP_REQUESTS):
            raise Interrupted(received)
        # Shells do not report these two signals either. They are meant for the whole pipeline.
        if -status in (signal.SIGINT, signals.SIGPIPE):
            raise Interrupted(-status)
        if status:
            raise Failure(f"{command[0]} was killed by signal {-status}", 128 - status)

    def _wait(self, tree: ProcessTree, events: queue.SimpleQueue[int | None], loss: Callable[[], str]) -> int:
        """Return the status of COMMAND once it has exited, and all processes that were asked to end are gone."""
        ending, kill_at = False, math.inf
        while True:
            try:
                # The terminal has sent SIGINT to COMMAND too, and a second one could interrupt its cleanup.
                terminate = events.get(timeout=_POLL_SECONDS) not in (None, signal.SIGINT)
            except queue.Empty:
                terminate = False
            if kill_at == math.inf and loss():
                terminate, kill_at = True, time.monotonic() + KILL_SECONDS
            status = tree.status
            # A script that is killed or interrupted leaves its programs behind, in the middle of their work.
            cut_short = status and (status < 0 or self._received)
            if terminate or (cut_short and not ending):
                ending = True
                tree.terminate()
            if time.monotonic() >= kill_at:
                tree.kill()
            if status is not None and events.empty() and not (ending and tree.remains()):
                return status


def _start(
    command: Sequence[str], environment: Mapping[str, str], stdin: int | None, on_exit: Callable[[], None]
) -> ProcessTree:
    name = command[0]
    try:
        return ProcessTree(command, environment, stdin, on_exit)
    except OSError as error:
        cause = (error.strerror or str(error)).lower()
        if isinstance(error, FileNotFoundError) and shutil.which(name):
            cause = "its interpreter was not found: check the #! line"
        elif not name or (isinstance(error, FileNotFoundError) and not os.path.dirname(name)):
            cause = "command not found"
        raise Failure(f"{name}: {cause}") from error


@contextlib.contextmanager
def supervising() -> Iterator[Supervisor]:
    """Raise `Interrupted` at SIGINT, SIGTERM or SIGHUP, but not before a running COMMAND has ended."""
    processes.reset_signals()
    supervisor = Supervisor()
    with unwinding_on_signals(supervisor.postpone):
        yield supervisor


def accept_interrupts() -> None:
    """Stop ignoring SIGINT, as etcdctl does, so that `kill -INT` also ends a script's background job."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


@contextlib.contextmanager
def until_stopped() -> Iterator[None]:
    """Treat SIGINT and SIGTERM as the successful end of the block, where etcdctl exits with status 0."""
    try:
        yield
    except Interrupted as interrupt:
        if interrupt.number not in signals.STOP_REQUESTS:
            raise
