"""Removes from this process what the system in $EMULATED_SYSTEM lacks, and adds what it has instead.

Python imports this module when it starts. Only `raftkv.system` sees the other value of `sys.platform`: the standard
library and the dependencies are built for Linux. On `darwin`, two more variables control F_FULLFSYNC. $SYNCS names a
file to which the path of each synced file is added. While the file in $FAILING_SYNCS exists, the call fails for the
paths that contain its text.
"""

import builtins
import errno
import fcntl
import importlib.machinery
import os
import resource
import select
import selectors
import socket
import struct
import subprocess
import sys
import tempfile
import traceback
import types
from pathlib import Path
from typing import Any, NoReturn, cast

_F_PREALLOCATE, _F_GETPATH, _F_FULLFSYNC = 42, 50, 51
_LINUX_ONLY = {
    os: "fdatasync posix_fallocate posix_fadvise waitid pidfd_open pipe2 memfd_create eventfd sched_getaffinity "
    "O_DIRECT O_TMPFILE O_PATH",
    socket: "AF_NETLINK TCP_INFO TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK SO_PEERCRED",
    select: "epoll",
}


def _refuse(number: int) -> NoReturn:
    raise OSError(number, os.strerror(number))


def _remove(missing: dict[types.ModuleType, str]) -> None:
    for module, names in missing.items():
        for name in names.split():
            vars(module).pop(name, None)


def _hide_linux_files(event: str, arguments: tuple[Any, ...]) -> None:
    accesses_file = event in ("open", "os.listdir", "os.scandir", "os.mkdir")
    if accesses_file and str(arguments[0]).startswith(("/proc", "/dev/shm")):
        # psutil for macOS asks the kernel, but this is its build for Linux.
        callers = (frame.f_globals.get("__package__") for frame, _ in traceback.walk_stack(sys._getframe()))
        if "psutil" not in callers:
            _refuse(errno.ENOENT)


def _emulate_darwin() -> None:
    linux_fcntl, fsync, fallocate, setrlimit = fcntl.fcntl, os.fsync, os.posix_fallocate, resource.setrlimit
    isdir, bind, run = os.path.isdir, socket.socket.bind, subprocess.run

    def darwin_fcntl(fd: int, command: int, argument: Any = 0) -> Any:
        if command == _F_PREALLOCATE:
            flags, mode, offset, length, _ = struct.unpack("Iiqqq", argument)
            assert (flags, mode, offset) == (4, 3, 0)
            size = os.fstat(fd).st_size
            fallocate(fd, size, length)
            # The call does not change the size.
            return os.ftruncate(fd, size)
        if command not in (_F_GETPATH, _F_FULLFSYNC):
            return linux_fcntl(fd, command, argument)
        path = os.readlink(f"/dev/fd/{fd}")
        if command == _F_GETPATH:
            return os.fsencode(path).ljust(len(argument), b"\0")
        failing = Path(os.environ.get("FAILING_SYNCS", ""))
        if failing.is_file() and failing.read_text() in path:
            _refuse(errno.EIO)
        fsync(fd)
        with open(os.environ.get("SYNCS", os.devnull), "a") as syncs:
            print(path, file=syncs)
        return 0

    def darwin_run(command: Any, *arguments: Any, **options: Any) -> Any:
        if command == ["/usr/sbin/sysctl", "-n", "kern.bootsessionuuid"]:
            command = ["sh", "-c", "tr a-f A-F < /proc/sys/kernel/random/boot_id"]
        return run(command, *arguments, **options)

    def weak_fsync(fd: int) -> NoReturn:
        raise AssertionError("fsync is not durable on macOS")

    def darwin_setrlimit(kind: int, limits: tuple[int, int]) -> None:
        if limits[0] > 10_240:
            raise ValueError("current limit exceeds maximum limit")
        setrlimit(kind, limits)

    def darwin_bind(self: socket.socket, address: Any) -> None:
        """Refuse long paths, and a port that a socket without a connection has bound, even with SO_REUSEADDR."""
        if self.family == socket.AF_UNIX and len(address) > 103:
            raise OSError("AF_UNIX path too long")
        if self.family == socket.AF_INET and self.type == socket.SOCK_STREAM and not address[1]:
            # Linux shares a port only if both sockets have the option.
            self.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
        bind(self, address)

    vars(fcntl).update(fcntl=darwin_fcntl, F_FULLFSYNC=_F_FULLFSYNC, F_GETPATH=_F_GETPATH)
    vars(os).update(fsync=weak_fsync)
    vars(subprocess).update(run=darwin_run)
    vars(os.path).update(isdir=lambda path: path != "/dev/shm" and isdir(path))
    vars(resource).update(setrlimit=darwin_setrlimit)
    vars(socket).update(TCP_KEEPALIVE=socket.TCP_KEEPIDLE)
    socket.socket.bind = darwin_bind  # type: ignore[method-assign,assignment]
    setrlimit(resource.RLIMIT_NOFILE, (256, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


class _SystemImporter:
    """An import hook that gives the modules of `raftkv.system` a `sys` with another `platform`."""

    def __init__(self, system: str) -> None:
        self._sys = types.ModuleType("sys")
        vars(self._sys).update(platform=system, __getattr__=lambda name: getattr(sys, name))

    def find_spec(self, name: str, path: Any, target: Any = None) -> importlib.machinery.ModuleSpec | None:
        spec: Any = name.startswith("raftkv.system.") and importlib.machinery.PathFinder.find_spec(name, path)
        if not spec or b"sys.platform" not in Path(spec.origin).read_bytes():
            return None
        spec.loader.create_module = self._create_module
        return cast(importlib.machinery.ModuleSpec, spec)

    def _create_module(self, spec: importlib.machinery.ModuleSpec) -> types.ModuleType:
        module = types.ModuleType(spec.name)
        vars(module).update(__builtins__=vars(builtins) | {"__import__": self._import})
        return module

    def _import(self, name: str, *arguments: Any) -> types.ModuleType:
        return self._sys if name == "sys" else __import__(name, *arguments)


def _emulate(system: str) -> None:
    # These modules of Linux's standard library need the names that are about to be removed.
    for name in ("asyncio", "multiprocessing.pool", "multiprocessing.popen_fork", "uuid", "getpass"):
        importlib.import_module(name)
    vars(selectors).update(DefaultSelector=selectors.SelectSelector)
    vars(tempfile).update(_O_TMPFILE_WORKS=False)
    {"darwin": _emulate_darwin}[system]()
    _remove(_LINUX_ONLY)
    # Thread pools call it, and Linux's version needs `sched_getaffinity`.
    vars(os).update(process_cpu_count=os.cpu_count)
    sys.addaudithook(_hide_linux_files)
    sys.meta_path.insert(0, _SystemImporter(system))


if __name__ == "sitecustomize":
    try:
        _emulate(os.environ["EMULATED_SYSTEM"])
    except BaseException as error:
        # Python would only print a warning, and the test would pass on plain Linux.
        sys.exit(f"cannot emulate the system: {error!r}")
