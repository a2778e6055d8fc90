"""Fork hooks, children that die with their parent, and the state and priority of processes and threads.

psutil serves only the systems other than Linux, where it would need /proc and miss the states of threads.
"""

import contextlib
import functools
import os
import sys
import time
from collections.abc import Callable
lazy import atexit
lazy import ctypes
lazy import signal

from raftkv.system.platforms import UnsupportedSystem, require_unix

if sys.platform != "linux":
    lazy import psutil

_DIE_WITH_PARENT = """\
import ctypes, os, sys
ctypes.CDLL(None).prctl(1, 9)
if os.getppid() == int(sys.argv[1]):
    os.execvp(sys.argv[2], sys.argv[2:])
"""
"""Executes a command after prctl(PR_SET_PDEATHSIG, SIGKILL), unless the parent has already ended."""
_GUARDED = """\
import os, sys, time
guarded = os.getpid()
if os.fork():
    os.execvp(sys.argv[2], sys.argv[2:])
while os.getppid() == guarded:
    try:
        os.kill(int(sys.argv[1]), 0)
    except OSError:
        os.kill(guarded, 9)
    time.sleep(0.1)
"""
"""Executes a command, with a child that kills it when the parent has ended."""


def _nothing() -> None:
    pass


def register_at_fork(
    *,
    before: Callable[[], object] = _nothing,
    after_in_parent: Callable[[], object] = _nothing,
    after_in_child: Callable[[], object] = _nothing,
) -> None:
    """Call functions around each fork, like `os.register_at_fork`. Do nothing on Windows, which has no fork."""
    if sys.platform != "win32":
        os.register_at_fork(before=before, after_in_parent=after_in_parent, after_in_child=after_in_child)


def keep_for_ever(inherited: object) -> None:
    """Never free an object, not even at exit. Its finalizer could close a connection that the parent process uses."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(inherited))


def thread_names() -> list[str] | None:
    """Return the names that the system has for the threads of this process. None: unknown, except on Linux."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            names = []
            for thread in os.listdir("/proc/self/task"):
                with contextlib.suppress(OSError), open(f"/proc/self/task/{thread}/comm", "rb") as file:
                    names.append(os.fsdecode(file.read().strip()))
            return names
    return None


def interpreter() -> str:
    """Return the path of this environment's Python. `sys.executable` may be a program that embeds it, such as uWSGI."""
    if not os.path.basename(sys.executable or "").lower().startswith("python"):
        for name in (f"python3.{sys.version_info.minor}", "python3"):
            if os.path.exists(path := os.path.join(sys.prefix, "bin", name)):
                return path
    return sys.executable


@functools.cache
def _base_interpreter() -> str:
    """Return a Python that remains if this process outlives its virtual environment."""
    return os.path.realpath(interpreter())


def die_with_parent_prefix() -> list[str]:
    """Return the words to put before a command so that it is killed when this process ends.

    They start a launcher that replaces itself with the command, so the child's process ID is that of the command.
    The thread that starts the command must call `wait_for_child` next.
    """
    require_unix("a supervised process")
    launcher = _DIE_WITH_PARENT if sys.platform == "linux" else _GUARDED
    return [_base_interpreter(), "-I", "-S", "-c", launcher, str(os.getpid())]


def wait_for_child(pid: int) -> None:
    """Wait for the exit of a child started with `die_with_parent_prefix`, without reaping it.

    Linux kills such a child when the thread that started it ends, so that thread must stay alive. Other systems watch
    the whole parent process, and there this returns immediately.
    """
    if sys.platform == "linux":
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)


def continue_in_background() -> None:
    """Fork and end the parent with status 0, so that the process that started this one has no child to wait for.

    Call it before the first thread starts.
    """
    if sys.platform == "win32":
        raise UnsupportedSystem("an embedded member")
    else:
        if os.fork():
            os._exit(0)


def reset_signals() -> None:
    """Unblock all signals and stop ignoring SIGCHLD. A program inherits both from the thread that has executed it."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)


def inherited_environment() -> dict[str, str]:
    """Return `os.environ` without the LC_CTYPE that Python sets if it starts in the C locale (PEP 538)."""
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") in ("C.UTF-8", "C.utf8", "UTF-8"):
        try:
            with open("/proc/self/environ", "rb") as file:
                original = [one[9:] for one in file.read().split(b"\0") if one.startswith(b"LC_CTYPE=")]
        except OSError:
            # The C locale also enables the UTF-8 mode (PEP 540).
            if not sys.flags.utf8_mode or "PYTHONUTF8" in environment:
                return environment
            original = []
        del environment["LC_CTYPE"]
        if original:
            environment["LC_CTYPE"] = os.fsdecode(original[0])
    return environment


def user_id() -> int:
    """Return the effective user ID of this process."""
    if sys.platform == "win32":
        raise UnsupportedSystem("an embedded member")
    else:
        return os.geteuid()


def process_exists(pid: int) -> bool:
    """Return whether there is a process with this ID, of any user."""
    # On Windows, `os.kill` would interrupt the process.
    require_unix("a test cluster")
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)
    return True


def lacks_proc() -> bool:
    """Return whether this is Linux without /proc, as in a chroot. Other systems do not need it."""
    return sys.platform == "linux" and not os.path.exists("/proc/self")


def is_stopped(pid: int) -> bool:
    """Return whether each thread of a process is stopped or has ended. Linux without /proc knows only children."""
    if sys.platform == "linux":
        try:
            if lacks_proc():
                return os.waitid(os.P_PID, pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is not None
            for thread in os.listdir(f"/proc/{pid}/task"):
                with open(f"/proc/{pid}/task/{thread}/status", "rb") as status:
                    if not status.read().partition(b"\nState:\t")[2].startswith((b"T", b"t", b"Z", b"X")):
                        return False
        except OSError:
            return not process_exists(pid)
        return True
    else:
        try:
            return psutil.Process(pid).status() in (psutil.STATUS_STOPPED, psutil.STATUS_ZOMBIE)
        except psutil.Error:
            return not process_exists(pid)


def cpu_mark(pid: int) -> str:
    """Return a text that changes whenever a process has computed for about 10 ms; empty if that is unknown."""
    if sys.platform == "linux":
        try:
            # This is the clock of clock_getcpuclockid(3), which Python lacks.
            return str(time.clock_gettime_ns(~pid << 3 | 2) // 10_000_000)
        except OSError:
            return ""
    else:
        try:
            times = psutil.Process(pid).cpu_times()
        except psutil.Error:
            return ""
        return f"{times.user + times.system:.2f}"


def lower_priority_after(cpu_seconds: float) -> None:
    """Give this process group the lowest priority once this process has computed for `cpu_seconds` more.

    Call it from the main thread of a process that has a group of its own. Linux keeps a priority for each thread, and
    only a group reaches all of them at once (setpriority(2)).
    """
    if sys.platform != "win32":

        def lower(*_: object) -> None:
            with contextlib.suppress(PermissionError):
                os.setpriority(os.PRIO_PGRP, 0, 19)

        signal.signal(signal.SIGPROF, lower)
        signal.setitimer(signal.ITIMER_PROF, cpu_seconds)
        # Python resets the handler while it exits, and the signal would then be fatal.
        atexit.register(signal.setitimer, signal.ITIMER_PROF, 0)
