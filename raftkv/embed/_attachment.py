"""The attachment of this process to an embedded member, and the thread that looks after it.

The thread does all the work, also that of attaching. So both kinds of `with` only wait for a future, and an interrupt
or a cancellation cannot leave a lock behind. `raftkv.supervision.run_directory` describes the locks.

uWSGI's master attaches without a thread, which could make its workers hang. Each worker starts its own.
"""

import contextlib
import dataclasses
import functools
import os
import threading
from concurrent.futures import Future
from pathlib import Path

from raftkv.client.internal import forks, threads, uwsgi
from raftkv.embed._changes import (
    ListedUrls,
    as_flags,
    cut_off,
    dropped,
    keep_peers,
    kept_safeguards,
    unapplied,
    with_settings,
)
from raftkv.embed._log import LogRelay, logger, reasons_for_waiting
from raftkv.embed._settings import IDENTITY, NAME, peer_urls
from raftkv.supervision import daemon
from raftkv.supervision.notifications import Subscription
from raftkv.supervision.run_directory import Launch, RunDirectory, is_lost, open_file
from raftkv.system import files
from raftkv.system.clocks import real_monotonic
from raftkv.system.short_paths import ShortPath
from raftkv.system.timeouts import STOP_SECONDS

_POLL_SECONDS = 0.2
"""Time between two checks of the supervisor and the log, while there is no connection to the supervisor."""
_IDLE_SECONDS = 10.0
"""Longest time between two checks otherwise. It matters only if the supervisor is frozen."""
_LINK_SECONDS = 1.0
"""The same if the client connects through a link, whose deletion nothing reports."""
_WAITING_POLL_SECONDS = 0.02
"""Time between two checks while the application waits, and between a notification and its check."""
_RETRY_SECONDS = 1.0
"""Minimum time between two starts of a supervisor by one process."""
_REMINDER_SECONDS = 5.0
"""Time after which a wait for a quorum is logged."""
_NOT_STARTED = (RunDirectory.TIMEOUT, "this member has not started")
_LACKS_QUORUM = (*_NOT_STARTED, "etcdserver: ")
"""Beginnings of the reasons that a member gives while it waits for the others, without saying so."""
_NOT_APPLIED = "the member keeps its settings, because this process states none; pass `flags` to apply this change"


class EmbedError(RuntimeError):
    """An embedded member could not start. The message has the cause, such as a port that is in use."""


class SettingsConflict(EmbedError):
    """The settings are refused, and the member keeps those that it has.

    Another process is attached under another name or cluster token, or the member would be cut off from its cluster.
    """


class _Abandoned(Exception):
    """The application has stopped waiting for the member."""


class Attachment:
    """Keeps the member of a run directory alive, until `close` or the end of this process."""

    def __init__(
        self,
        directory: RunDirectory,
        launch: Launch | None,
        socket: ShortPath,
        listed_urls: ListedUrls,
        *,
        quorum: bool,
        timeout: float,
    ) -> None:
        """Begin to attach. `ready` completes when the member has started, or fails with the reason.

        Args:
            directory: the run directory of the member.
            launch: the member that this process wants. None: it is a guest, which starts and creates nothing.
            socket: the path by which this process's client reaches the member.
            listed_urls: is called if `launch` closes a peer port.
            quorum: whether `ready` also waits for a quorum.
            timeout: the seconds after which `ready` fails with TimeoutError.
        """
        self._directory = directory
        self._launch = launch
        self._listed_urls = listed_urls
        self._socket = socket
        self._recorded = launch
        """The launch that was last seen in the directory, in case that is lost."""
        self._working: Launch | None = None
        """Likewise, the last launch that has worked."""
        self._superseded = directory.launch.with_name("superseded.json")
        """The launch that has made way for one with another name or token, until that is recorded."""
        self._kept: dict[str, str] = {}
        """The settings that this process omits, and that the member keeps from an earlier one."""
        self._log = LogRelay(directory)
        self._subscription = Subscription(directory.notifications)
        self._lock: int | None = None
        """The descriptor with the shared lock. A forked child inherits it, and so is attached from its first moment."""
        self._next_start = 0.0
        self._is_ready = False
        self.ready = _running_future()
        self._closing, self._closed = threading.Event(), _running_future()
        self._is_greenlet = False
        self._is_deferred = uwsgi.will_fork()
        """Whether the thread has yet to start."""
        forks.HOOK.notice_fork()
        _install_fork_hook()
        _attachments.add(self)
        if self._is_deferred:
            uwsgi.call_in_workers(self._begin_worker)
            self._enter(quorum, timeout)
        else:
            self._start_thread(quorum, timeout)

    def close(self) -> Future[None]:
        """Begin to detach. If that ends a member without a grace period, the future also waits until it has stopped."""
        forks.HOOK.notice_fork()
        self._closing.set()
        self._subscription.interrupt()
        if self._is_deferred:
            self._is_deferred = False
            self._leave()
        return self._closed

    def _begin_worker(self) -> None:
        forks.HOOK.notice_fork()
        # Without --master, the process that has loaded the application becomes the first worker.
        if self._is_deferred:
            self._start_thread()

    def forked(self) -> None:
        """Replace the thread, which a child does not inherit."""
        self._directory.close()
        if self._is_greenlet:
            # Unlike a thread, it goes on in the child, and shares the parent's subscription until that ends.
            return
        self._subscription.forked()
        if self._is_ready and not self._closing.is_set():
            self._start_thread()
        else:
            # The thread that was entering or leaving the block does not exist here.
            self._release()
            _attachments.discard(self)

    def _start_thread(self, quorum: bool = False, timeout: float = 0.0) -> None:
        self._closing, self._closed = threading.Event(), _running_future()
        self._is_deferred, self._is_greenlet = False, threads.are_greenlets()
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
            self._wait_for("/readyz" if quorum else "/version", deadline, late)
            if not quorum and self._recorded is not None and len(peer_urls(self._recorded)) == 1:
                # A sole member waits for no peer, but its archive may keep it from starting at all.
                self._wait_for("/readyz/non_learner", deadline, late, _NOT_STARTED)
        except Exception as error:
            self.ready.set_exception(error)
            return False
        self._is_ready = True
        self.ready.set_result(None)
        return True

    def _try_to_attach(self) -> bool:
        directory = self._directory
        if self._launch is None and not (directory.is_supervised() or directory.is_used()):
            raise self._not_running()
        warnings: list[str] = []
        with directory.gate() as held:
            if not held or (self._launch is not None and not self._record(self._launch, warnings)):
                return False
            self._take_lock()
        for warning in warnings:
            logger.warning("%s", warning)
        if self._kept:
            logger.info("%s", self._describe_kept())
        return True

    def _describe_kept(self) -> str:
        return f"the member keeps {as_flags(self._kept)} from an earlier process: to change one, state it in `flags`"

    def _not_running(self) -> EmbedError:
        owner = self._directory.other_owner()
        why = "" if owner is None else f", and only user {owner}, who owns it, may start it"
        return EmbedError(f"the member in {self._directory.path.parent} does not run{why}: start the application first")

    def _take_lock(self) -> None:
        if self._launch is not None and not self._directory.is_used():
            self._directory.end_idle_period()
        self._lock = open_file(self._directory.attached)
        files.lock(self._lock, shared=True)
        self._directory.failure.unlink(missing_ok=True)
        os.utime(self._directory.attached)

    def _record(self, launch: Launch, warnings: list[str]) -> bool:
        """Ask for a launch behind the gate, and add to `warnings`. Return False if another member must stop first."""
        directory = self._directory
        path, settings = directory.path.resolve(), repr((launch.settings, launch.grace))
        key = path, launch.is_plain
        recorded, is_used = Launch.read(directory.launch), directory.is_used()
        is_running = is_used or directory.is_supervised()
        # A plain process states no cluster token.
        identity = NAME if launch.is_plain and is_running else IDENTITY
        if recorded is not None and (differences := recorded.differences(launch, identity)):
            if is_used:
                raise SettingsConflict(
                    f"another process uses {directory.path.parent} for another member ({'; '.join(differences)}): "
                    "pass the same, stop that process first, or choose another data_dir"
                )
            # Without a launch, a supervisor in its grace period ends at once.
            directory.launch.replace(self._superseded)
            recorded = None
        if recorded is None and is_running and not is_used:
            return False
        if not is_running:
            # There is nothing to keep running, so settings that fail are an error. They may ask for a restore.
            with contextlib.suppress(FileNotFoundError):
                directory.working.replace(directory.previous)
        is_own = recorded == _written.get(path)
        if recorded is not None and is_running and _asked_for.get(key) == settings and not is_own:
            launch = recorded
        else:
            # A process may go back to its own plain launch, once nobody uses the settings that it gave in between.
            goes_back = is_own and not is_used and path in _written_plain and not (recorded and recorded.is_plain)
            launch = self._choose(launch, recorded, warnings, is_running=is_running and not goes_back)
        if launch != recorded or not is_running:
            launch.write(directory.launch)
            self._superseded.unlink(missing_ok=True)
            _written[path] = launch
            if launch.is_plain:
                _written_plain.add(path)
        self._recorded = launch
        _asked_for[key] = settings
        return True

    def _choose(self, launch: Launch, recorded: Launch | None, warnings: list[str], *, is_running: bool) -> Launch:
        """Return the launch that follows the recorded one, and add to `warnings`."""
        directory, data_dir = self._directory, self._directory.path.parent
        working = Launch.read(directory.working) or Launch.read(directory.previous)
        # Without data, the member may be meant to found another cluster. With data, it ignores the token.
        has_data = (data_dir / "member").exists()
        # The newest launch counts here, even if the member has yet to restart with it.
        if (newest := recorded or Launch.read(self._superseded) or working) and (has_data or working or is_running):
            self._kept = kept_safeguards(launch, newest)
            launch = with_settings(launch, self._kept)
        if working is not None and working.differences(launch, NAME if has_data else IDENTITY):
            working = None
        # Prefer a launch that has worked, or a list of peers that fails could never be taken back.
        if earlier := working or recorded:
            launch = keep_peers(launch, earlier)
        if launch.is_plain and is_running and recorded is not None:
            if not recorded.is_plain or dropped(recorded, launch):
                warnings += [f"{_NOT_APPLIED}: {change}" for change in unapplied(recorded, launch)]
                return recorded
            # The application is plain too, so this may be its deployment with new peers or a new installation.
            launch = dataclasses.replace(launch, grace=recorded.grace)
        if working and has_data and (problem := cut_off(working, launch, self._listed_urls)):
            raise SettingsConflict(f"these settings would cut off the member in {data_dir}: {problem}")
        if earlier := recorded or working:
            warnings += [
                f"a setting is dropped, because this process omits it: {one}" for one in dropped(earlier, launch)
            ]
        return launch

    def _wait_for(self, page: str, deadline: float, late: str, awaited: tuple[str, ...] = ("",)) -> None:
        """Wait while a page of the member fails with a reason that begins with one of `awaited`."""
        remind_at, reminder = real_monotonic() + _REMINDER_SECONDS, ""
        while True:
            self._directory.note_use()
            try:
                self._ensure_supervisor()
            except OSError as error:
                raise EmbedError(f"cannot start the member's supervisor: {error}") from error
            if not (problem := self._directory.problem(page)) or not problem.startswith(awaited):
                return
            with contextlib.suppress(FileNotFoundError):
                cause = self._directory.failure.read_text(encoding="utf-8")
                cause += f" ({self._describe_kept()})" if self._kept else ""
                raise EmbedError(f"the member in {self._directory.path.parent} cannot start: {cause}")
            with contextlib.suppress(OSError):
                self._relay()
            need = self._advise(problem)
            if need != reminder and real_monotonic() >= remind_at:
                logger.warning("waiting for the member: %s", need)
                reminder = need
            if real_monotonic() >= deadline and (reasons := reasons_for_waiting(self._directory.log)):
                need += f". Its log says: {'; '.join(reasons)}"
            self._pause(deadline, f"{late}: {need}")

    def _advise(self, problem: str) -> str:
        """Return the member's reason, with advice if there is any."""
        if "waiting to be added" in problem:
            return (
                f"{problem}: call `reconcile` at a copy that is a member already, and has the new peers. "
                "If this copy replaces a dead one, name that in `remove`"
            )
        if self._recorded is None or len(peer_urls(self._recorded)) == 1 or not problem.startswith(_LACKS_QUORUM):
            return problem
        peers = self._recorded.settings["--initial-cluster"]
        need = f"a majority of {peers} must be running, have their data and reach each other"
        return f"{problem}; {need}; at the first start, all must run"

    def _relay(self) -> bool:
        return self._launch is None or self._log.relay()

    def _pause(self, deadline: float, late: str) -> None:
        if real_monotonic() >= deadline:
            raise TimeoutError(f"the member in {self._directory.path.parent} {late}")
        if self._closing.wait(_WAITING_POLL_SECONDS):
            raise _Abandoned

    def _ensure_supervisor(self) -> None:
        if self._launch is None or real_monotonic() < self._next_start or self._directory.is_supervised():
            return
        with self._directory.gate() as held:
            if held and not self._directory.is_supervised():
                self._next_start = real_monotonic() + _RETRY_SECONDS
                daemon.start(self._directory, self._launch)

    def _watch(self) -> None:
        problem, pause = "", _POLL_SECONDS
        while not self._closing.wait(pause):
            pause = _POLL_SECONDS
            try:
                if self._lock is None or is_lost(self._lock, self._directory.attached):
                    self._replace_directory()
                    continue
                # Subscribe first, so that any change after the checks ends the wait.
                is_subscribed = self._subscription.open()
                self._directory.note_use()
                self._recorded = Launch.read(self._directory.launch) or self._recorded
                self._working = Launch.read(self._directory.working) or self._working
                self._ensure_supervisor()
                has_relayed_all = self._relay()
                if self._socket.is_link:
                    self._socket.repair()
                if has_relayed_all and is_subscribed and not self._closing.is_set():
                    self._subscription.wait(_LINK_SECONDS if self._socket.is_link else _IDLE_SECONDS)
                    # A dying supervisor may lose its connections a moment before its lock.
                    pause = _WAITING_POLL_SECONDS
            except Exception as error:
                # Go on whatever has failed, even a filter of `logging`: this may be the only attached process.
                if problem != str(error):
                    problem = str(error)
                    logger.error("cannot supervise the member in %s: %s", self._directory.path.parent, error)

    def _replace_directory(self) -> None:
        """Attach to a new run directory, from which the member will rejoin its cluster."""
        directory, launch = self._directory, self._recorded
        # Let the deletion finish, and the old supervisor notice it.
        self._subscription.close()
        if self._closing.wait(_RETRY_SECONDS):
            return
        directory.close()
        if not directory.is_supervised():
            if self._launch is None or launch is None or len(peer_urls(launch)) == 1:
                # A sole member would found a new cluster, in which the application's locks and revisions mean nothing.
                raise EmbedError("its directory is lost: put it back or restore a backup, and restart the application")
            directory.create()
        with directory.gate() as held:
            if held:
                if self._launch is not None and not directory.launch.exists():
                    (launch or self._launch).write(directory.launch)
                    if self._working is not None and len(peer_urls(self._working)) > 1:
                        self._working.write(directory.working)
                self._socket.repair()
                self._release()
                self._take_lock()

    def _leave(self) -> None:
        try:
            if self._release() and self._launch is not None:
                with contextlib.suppress(OSError):
                    if not (Launch.read(self._directory.launch) or self._launch).grace:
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
        self._subscription.close()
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


_attachments: set[Attachment] = set()
_asked_for: dict[tuple[Path, bool], str] = {}
"""The last settings that this process or a parent has asked for, by run directory and by whether they were plain.
Asking for them again could revert a later deployment."""
_written: dict[Path, Launch] = {}
"""The last launch that this process has written to each run directory. While it stands, there is no later one."""
_written_plain: set[Path] = set()
"""The run directories to which this process has written a plain launch."""


@functools.cache
def _install_fork_hook() -> None:
    """Register the hook at the first attachment, so that an import has no side effects."""

    def after_in_child() -> None:
        for attachment in list(_attachments):
            attachment.forked()

    forks.HOOK.call_in_children(after_in_child)
