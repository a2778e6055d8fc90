"""The attachment of this process to an embedded member, and the thread that looks after it.

The thread does all the work, also that of attaching. So both kinds of `with` only wait for a future, and an interrupt
or a cancellation cannot leave a lock behind. `raftkv.supervision.run_directory` describes the locks.
"""

import contextlib
import functools
import http.client
import os
import socket
import threading
from concurrent.futures import Future

from raftkv.client._process import threads
from raftkv.embed._log import LogRelay, logger
from raftkv.supervision import daemon
from raftkv.supervision.process import responds
from raftkv.supervision.run_directory import Launch, RunDirectory, open_file
from raftkv.system import files, processes, sockets
from raftkv.system.clocks import real_monotonic
from raftkv.system.timeouts import STOP_SECONDS

_POLL_SECONDS = 0.2
"""Time between two checks of the supervisor and the log."""
_WAITING_POLL_SECONDS = 0.02
"""Time between two checks while the application waits."""
_RETRY_SECONDS = 1.0
"""Minimum time between two starts of a supervisor by one process."""
_PROBE_SECONDS = 2.0
"""Timeout of a request for the member's state."""
_REMINDER_SECONDS = 5.0
"""Time after which a wait for a quorum is logged."""


class EmbedError(RuntimeError):
    """An embedded member could not start. The message has the cause, such as a port that is in use."""


class SettingsConflict(EmbedError):
    """Another process is attached to the member of this data directory, with other settings."""


class _Abandoned(Exception):
    """The application has stopped waiting for the member."""


class Attachment:
    """Keeps the member of a run directory alive, until `close` or the end of this process."""

    def __init__(self, directory: RunDirectory, launch: Launch, *, quorum: bool, timeout: float) -> None:
        """Begin to attach. `ready` completes when the member has started, or fails with the reason.

        Args:
            directory: the run directory of the member.
            launch: the member that this process wants.
            quorum: whether `ready` also waits for a quorum.
            timeout: the seconds after which `ready` fails with TimeoutError.
        """
        self._directory = directory
        self._launch = launch
        self._log = LogRelay(directory)
        self._lock: int | None = None
        """The descriptor with the shared lock. A forked child inherits it, and so is attached from its first moment."""
        self._next_start = 0.0
        self._is_ready = False
        self.ready = _running_future()
        _install_fork_hook()
        _attachments.add(self)
        self._start_thread(quorum, timeout)

    def close(self) -> Future[None]:
        """Begin to detach. If that ends a member without a grace period, the future also waits until it has stopped."""
        self._closing.set()
        return self._closed

    def forked(self) -> None:
        """Replace the thread, which a child does not inherit."""
        self._directory.close()
        if self._is_greenlet:
            # Unlike a thread, it goes on in the child.
            return
        if self._is_ready and not self._closing.is_set():
            self._start_thread()
        else:
            # The thread that was entering or leaving the block does not exist here.
            self._release()
            _attachments.discard(self)

    def _start_thread(self, quorum: bool = False, timeout: float = 0.0) -> None:
        self._closing, self._closed = threading.Event(), _running_future()
        self._is_greenlet = threads.are_greenlets()
        threads.spawn("raftkv-embed", functools.partial(self._run, quorum, timeout))

    def _run(self, quorum: bool, timeout: float) -> None:
        try:
            if self._is_ready or self._enter(quorum, timeout):
                self._watch()
        finally:
            self._leave()

    def _enter(self, quorum: bool, timeout: float) -> bool:
        """Attach and wait for the member, complete `ready`, and return whether that has succeeded."""
        try:
            deadline = real_monotonic() + timeout
            late = f"is still not ready after {timeout:g} s"
            while not self._try_to_attach():
                self._pause(deadline, f"{late}: its previous run has not ended")
            self._wait_for("/version", deadline, f"{late}: it has not started")
            if quorum:
                peers = self._launch.settings["--initial-cluster"]
                need = f"a majority of {peers} must be running and reach each other; at the first start, all must"
                self._wait_for("/readyz", deadline, f"{late}: {need}", f"waiting for a quorum: {need}")
        except Exception as error:
            self.ready.set_exception(error)
            return False
        self._is_ready = True
        self.ready.set_result(None)
        return True

    def _try_to_attach(self) -> bool:
        directory = self._directory
        with directory.gate() as held:
            if not held:
                return False
            recorded = directory.read_launch()
            if directory.is_used():
                self._check_agreement(recorded)
            elif recorded != self._launch:
                # The member is at most in its grace period. Without a launch, its supervisor ends it at once.
                directory.launch.unlink(missing_ok=True)
                if directory.is_supervised():
                    return False
                directory.write_launch(self._launch)
            self._lock = open_file(directory.attached)
            files.lock(self._lock, shared=True)
            directory.failure.unlink(missing_ok=True)
            os.utime(directory.attached)
        return True

    def _check_agreement(self, recorded: Launch | None) -> None:
        if recorded is None:
            raise EmbedError(f"{self._directory.launch} is missing or damaged: stop all processes that use the member")
        # A setting that only one side knows is from another release, during an upgrade.
        differences = [
            f"{name} is {recorded.settings[name] or 'empty'} there and {value or 'empty'} here"
            for name, value in self._launch.settings.items()
            if recorded.settings.get(name, value) != value
        ]
        if differences:
            raise SettingsConflict(
                f"another process uses the member in {self._directory.path.parent} with other settings "
                f"({'; '.join(differences)}): pass the same, stop that process first, or choose another data_dir"
            )

    def _wait_for(self, page: str, deadline: float, late: str, reminder: str = "") -> None:
        remind_at = real_monotonic() + _REMINDER_SECONDS
        while True:
            try:
                self._ensure_supervisor()
            except OSError as error:
                raise EmbedError(f"cannot start the member's supervisor: {error}") from error
            if responds(_UnixConnection(str(self._directory.socket)), page):
                return
            with contextlib.suppress(FileNotFoundError):
                cause = self._directory.failure.read_text(encoding="utf-8")
                raise EmbedError(f"the member in {self._directory.path.parent} cannot start: {cause}")
            with contextlib.suppress(OSError):
                self._log.relay()
            if reminder and real_monotonic() >= remind_at:
                logger.warning("%s", reminder)
                reminder = ""
            self._pause(deadline, late)

    def _pause(self, deadline: float, late: str) -> None:
        if real_monotonic() >= deadline:
            raise TimeoutError(f"the member in {self._directory.path.parent} {late}")
        if self._closing.wait(_WAITING_POLL_SECONDS):
            raise _Abandoned

    def _ensure_supervisor(self) -> None:
        if real_monotonic() < self._next_start or self._directory.is_supervised():
            return
        with self._directory.gate() as held:
            if held and not self._directory.is_supervised():
                self._next_start = real_monotonic() + _RETRY_SECONDS
                daemon.start(self._directory)

    def _watch(self) -> None:
        problem = ""
        while not self._closing.wait(_POLL_SECONDS):
            try:
                self._ensure_supervisor()
                self._log.relay()
            except Exception as error:
                # Go on whatever has failed, even a filter of `logging`: this may be the only attached process.
                if problem != str(error):
                    problem = str(error)
                    logger.error("cannot supervise the member in %s: %s", self._directory.path.parent, error)

    def _leave(self) -> None:
        try:
            if self._release():
                with contextlib.suppress(OSError):
                    if not self._launch.grace:
                        self._wait_for_stop()
                    self._log.relay()
        finally:
            _attachments.discard(self)
            self._directory.close()
            self._closed.set_result(None)

    def _release(self) -> bool:
        """Give up this process's share of the lock, and return whether it had one."""
        lock, self._lock = self._lock, None
        if lock is not None:
            # Only close it. Unlocking would also detach the parent and the children that share it.
            os.close(lock)
        return lock is not None

    def _wait_for_stop(self) -> None:
        deadline = real_monotonic() + STOP_SECONDS
        while real_monotonic() < deadline:
            with self._directory.gate() as held:
                if held and (self._directory.is_used() or not self._directory.is_supervised()):
                    return
            threading.Event().wait(_WAITING_POLL_SECONDS)


def _running_future() -> Future[None]:
    """Return a future that cannot be cancelled, so that the thread can always complete it."""
    future: Future[None] = Future()
    future.set_running_or_notify_cancel()
    return future


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: str) -> None:
        super().__init__("localhost")
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(sockets.unix_family())
        self.sock.settimeout(_PROBE_SECONDS)
        with sockets.ShortPath(self._path) as path:
            self.sock.connect(path)


_attachments: set[Attachment] = set()


@functools.cache
def _install_fork_hook() -> None:
    """Register the hook at the first attachment, so that an import has no side effects."""

    def after_in_child() -> None:
        for attachment in list(_attachments):
            attachment.forked()

    processes.register_at_fork(after_in_child=after_in_child)
