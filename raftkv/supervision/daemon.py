"""The process that supervises an embedded member: `python -m raftkv.supervision.daemon RUN_DIRECTORY`.

It belongs to no process of the application, so it outlives the one that started it. The member is its child, and dies
with it. It restarts the member until no process has been attached for the grace period.

A service is usually several workers, which start together, fork, and are killed without warning. The first one starts
this process in a session of its own, and all of them supervise it in turn. If the member were a worker's child, the
cluster would lose a voter whenever that worker is recycled. If it were a thread, as in etcd's `embed`, the application
could delay its heartbeats, and a fork would not copy it. The price is two processes, and a thread in each worker.

The workers coordinate through `raftkv.supervision.run_directory`. One that is frozen while it holds a lock there keeps
others from attaching, and from replacing this process, which can still restart the member. The client port is a Unix
socket in the same directory. It needs no free port, stays the same across restarts, and cannot lead to another
application's member.

An idle member spends most of its CPU time on Raft's ticks. A sole embedded member therefore rests: it ticks every half
second while nothing is being written and no lease exists.
"""

import contextlib
import logging
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from raftkv.supervision.notifications import Subscribers
from raftkv.supervision.rollout import Rollout, last_words
from raftkv.supervision.run_directory import Launch, RunDirectory, is_lost, open_file
from raftkv.system import files, processes, quoting, signals
lazy from raftkv.system import logs

logger = logging.getLogger(__name__)

_POLL_SECONDS = 0.1
"""Time between two checks while the member is not steady, or no process is subscribed."""
_IDLE_SECONDS = 1.0
"""Longest time between two checks otherwise. New lines of the log, and the loss of the directory, wake nobody."""


def start(directory: RunDirectory, installation: Launch) -> None:
    """Start a supervisor with the interpreter of a launch, and return once it holds its lock.

    Raises:
        OSError: the process cannot be started, or has failed.
    """
    program = installation.program("raftkv.supervision.daemon")
    command = [*program.command, str(directory.path)]
    # Otherwise the member would tell systemd that the application is ready.
    environment = {name: value for name, value in os.environ.items() if name != "NOTIFY_SOCKET"}
    environment |= program.environment
    with directory.log.open("ab") as log:
        # In a session of its own, it gets none of the signals for the application's process group or terminal.
        status = subprocess.call(
            command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
        )
    if status:
        raise OSError(f"`{quoting.command(*command)}` exited with status {status}: {last_words(directory.log)}")


class _Daemon:
    def __init__(self, directory: RunDirectory, launch: Launch, lock: int) -> None:
        self._directory = directory
        self._lock = lock
        self._terminated = False
        self._used_at, self._was_used = time.monotonic(), False
        self._stamps: list[object] = []
        """The state of the files that attached processes read, when they were last notified."""
        self._last_attachment = directory.attached.stat().st_mtime_ns
        signal.signal(signal.SIGTERM, self._terminate)
        self._subscribers = Subscribers(directory.notifications)
        self._rollout = Rollout(directory, launch)

    def run(self) -> None:
        """Supervise the member until it is no longer needed, or until SIGTERM."""
        while not self._terminated:
            steady = self._rollout.steady_seconds()
            self._subscribers.wait(
                min(steady, _IDLE_SECONDS) if steady is not None and self._subscribers else _POLL_SECONDS
            )
            if is_lost(self._lock, self._directory.supervisor):
                # A member that stopped in order could write into the directory that replaces its own.
                self._rollout.member.kill()
                return
            self._notice_attachments()
            with self._directory.gate() as held:
                is_used = not held or self._directory.is_used()
                if is_used or self._was_used:
                    self._used_at, self._was_used = time.monotonic(), is_used
                if not is_used and self._is_done():
                    self._stop("no process is attached")
                    return
                if held and is_used and steady is None:
                    self._directory.note_use()
            self._rollout.check()
            self._notify_of_changes()
        self._stop("SIGTERM")

    def _notify_of_changes(self) -> None:
        directory = self._directory
        stamps: list[object] = [files.stamp(path) for path in (directory.log, directory.launch, directory.working)]
        if stamps != self._stamps:
            self._stamps = stamps
            self._subscribers.notify()

    def _notice_attachments(self) -> None:
        attachment = self._directory.attached.stat().st_mtime_ns
        if attachment != self._last_attachment:
            # The process may have come and gone between two polls. If it is still there, it waits for a result.
            self._last_attachment, self._used_at = attachment, time.monotonic()
            self._rollout.skip_delay()

    def _is_done(self) -> bool:
        """Return whether an unused member should end. A process that wants another member removes the launch."""
        expired = time.monotonic() - self._used_at >= self._rollout.wanted.grace
        return expired or not self._rollout.member.running() or not self._directory.launch.exists()

    def _stop(self, reason: str) -> None:
        logger.info("%s: stopping the member", reason)
        self._rollout.stop()
        self._subscribers.remove_socket()
        # Release the lock before the gate, so that the next process finds no supervisor.
        files.unlock(self._lock)

    def _terminate(self, *_: object) -> None:
        self._terminated = True


def _take_lock(directory: RunDirectory) -> int | None:
    """Return a descriptor that holds the supervisor's lock, or None if another supervisor has it."""
    lock = open_file(directory.supervisor)
    while not directory.is_supervised():
        # Each call of `is_supervised`, in any process, holds a shared lock for a moment.
        with contextlib.suppress(BlockingIOError):
            files.lock(lock)
            return lock
        time.sleep(0.005)
    return None


def _main(path: str) -> None:
    directory = RunDirectory(Path(path))
    # Otherwise the application's choices could hide SIGTERM from the member, and its exit status from this process.
    processes.reset_signals()
    # `systemctl kill` sends the signal with which an application reloads to every process of its unit.
    signals.ignore_hang_up()
    logs.set_up("info", "json")
    # Read the launch only with the lock, because until then a process may replace it.
    if (lock := _take_lock(directory)) is None or (launch := Launch.read(directory.launch)) is None:
        return
    processes.continue_in_background()
    with contextlib.suppress(OSError):
        directory.supervisor.write_text(f"{os.getpid()}\n")
    _Daemon(directory, launch, lock).run()


if __name__ == "__main__":
    _main(sys.argv[1])
