"""Everything that differs between Linux, macOS and Windows (docs/decisions/0024).

Members run on Linux and macOS. On Windows, the functions that only members need raise `UnsupportedSystem`. All
functions raise OSError if the system refuses a call. The client imports this module, so slow imports are deferred.
"""

import contextlib
import errno
import functools
import os
import signal
import socket
import struct
import sys
import threading
import time
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import asyncio

if sys.platform == "win32":
    # Never sent. The names exist so that `raftkv.testing` can be imported.
    SIGKILL = SIGSTOP = SIGCONT = signal.SIGTERM
    _HANG_UP = signal.SIGBREAK
    READ_ONLY = os.O_RDONLY | os.O_BINARY
else:
    import fcntl
    import resource

    SIGKILL, SIGSTOP, SIGCONT = signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT
    _HANG_UP = signal.SIGHUP
    READ_ONLY = os.O_RDONLY
    """Flags of `os.open` for reading bytes. Windows would otherwise translate line ends."""


RUNS_MEMBERS = sys.platform != "win32"
"""Whether this system can write a log and a store."""


class UnsupportedSystem(OSError):
    """This part of raftkv does not run on Windows."""

    def __init__(self, what: str = "a member") -> None:
        super().__init__(
            f"{what} needs Linux or macOS: use WSL or Docker. "
            "The client, raftctl and the console run on Windows, and can connect to members there"
        )


def require_unix(what: str) -> None:
    """Refuse to go on with `what`, such as `raftkv lab`, on a system that cannot run members.

    Raises:
        UnsupportedSystem: the system is Windows.
    """
    if sys.platform == "win32":
        raise UnsupportedSystem(what)


# Files

_F_PREALLOCATE, _F_ALLOCATEALL, _F_PEOFPOSMODE = 42, 4, 3
_FSTORE = struct.Struct("=Iiqqq")
"""`fstore_t` of macOS: flags, position mode, offset, length and bytes allocated (fcntl(2))."""
_RWF_NOWAIT = 8
_CACHED_READ_BYTES = 2 << 20
_this_thread = threading.local()


def sync(fd: int) -> None:
    """Make an open file or directory durable, with all its metadata.

    On macOS, fsync(2) leaves the data in the drive's cache, where a power failure loses or reorders it. F_FULLFSYNC
    flushes that cache. As in Go, fsync is used only where the file system lacks F_FULLFSYNC, never after a failure.
    """
    if sys.platform == "darwin":
        try:
            fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
            os.fsync(fd)
    else:
        os.fsync(fd)


def sync_name(path: "os.PathLike[str]") -> None:
    """Make the name of a file that a user asked for durable, after it was created or renamed.

    As in PostgreSQL, it is no error if the directory cannot be synced at all: Windows cannot open one, a user may lack
    the permission to read it, and some network file systems refuse.
    """
    if sys.platform != "win32":
        try:
            fd = os.open(os.path.dirname(path) or ".", os.O_RDONLY)
            try:
                sync(fd)
            finally:
                os.close(fd)
        except OSError as error:
            if error.errno not in (errno.EACCES, errno.EINVAL):
                raise


def sync_data(fd: int) -> None:
    """Make the contents and the size of an open file durable. Linux can omit other metadata, which is faster."""
    if sys.platform == "linux":
        os.fdatasync(fd)
    else:
        sync(fd)


def allocate(fd: int, size: int) -> None:
    """Extend an empty file to `size` zero bytes, and allocate their space if the file system can."""
    if sys.platform == "win32":
        raise UnsupportedSystem
    elif sys.platform == "darwin":
        try:
            fcntl.fcntl(fd, _F_PREALLOCATE, _FSTORE.pack(_F_ALLOCATEALL, _F_PEOFPOSMODE, 0, size, 0))
        except OSError as error:
            if error.errno != errno.ENOTSUP:
                raise
        os.ftruncate(fd, size)
    else:
        # Not `os.posix_fallocate`: where the file system cannot allocate, glibc writes a byte to every block instead,
        # which takes minutes on some file servers.
        while (code := _fallocate()(fd, size)) == errno.EINTR:
            pass
        if code in (errno.EOPNOTSUPP, errno.ENOSYS):
            os.ftruncate(fd, size)
        elif code:
            raise OSError(code, os.strerror(code))


@functools.cache
def _fallocate() -> Callable[[int, int], int]:
    """Return a function that calls fallocate(2) with a descriptor and a size, and returns the errno or 0."""
    import ctypes

    libc = ctypes.CDLL(None, use_errno=True)
    # musl has only the second name, and its offsets always have 64 bits.
    call = getattr(libc, "fallocate64", None) or libc.fallocate
    call.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
    return lambda fd, size: ctypes.get_errno() if call(fd, 0, 0, size) else 0


def read_at(fd: int, length: int, offset: int) -> bytes:
    """Read up to `length` bytes at `offset`. On Windows, only one thread at a time may use the descriptor."""
    if sys.platform == "win32":
        os.lseek(fd, offset, os.SEEK_SET)
        return os.read(fd, length)
    else:
        return os.pread(fd, length, offset)


def read_cached(fd: int, length: int, offset: int) -> bytes | None:
    """Read exactly `length` bytes at `offset` from the page cache. Return None if they are not there, or on any error.

    Only Linux can tell (RWF_NOWAIT), and not on overlayfs and tmpfs. Elsewhere the result is always None.
    """
    read = getattr(_this_thread, "read_cached", None)
    if read is None:
        read = _this_thread.read_cached = _cached_reader()
    data: bytes | None = read(fd, length, offset)
    return data


def _cached_reader() -> Callable[[int, int, int], bytes | None]:
    """Return a `read_cached` with a buffer of its own.

    `os.preadv` would release the interpreter lock. While another thread runs Python code, getting it back takes a whole
    switch interval, a hundred times as long as the read. `ctypes.PyDLL` keeps the lock.
    """
    if sys.platform == "linux":
        import ctypes
        import mmap

        # Where a C `long` has 64 bits, it also holds pointers and file offsets.
        if ctypes.sizeof(ctypes.c_long) == 8 and (preadv2 := getattr(ctypes.PyDLL(None), "preadv2", None)):
            buffer = mmap.mmap(-1, _CACHED_READ_BYTES, mmap.MAP_PRIVATE)
            vector = (ctypes.c_long * 2)(ctypes.addressof(ctypes.c_char.from_buffer(buffer)), 0)
            position = ctypes.c_long()

            def read(fd: int, length: int, offset: int) -> bytes | None:
                if length > _CACHED_READ_BYTES:
                    return None
                vector[1], position.value = length, offset
                return buffer[:length] if preadv2(fd, vector, 1, position, _RWF_NOWAIT) == length else None

            return read
    return lambda fd, length, offset: None


def write_at(fd: int, data: memoryview, offset: int) -> int:
    """Write at `offset`, and return the number of bytes written."""
    if sys.platform == "win32":
        raise UnsupportedSystem
    else:
        return os.pwrite(fd, data, offset)


def boot_id() -> bytes | None:
    """Return the 16 random bytes that the kernel drew when it booted; None if the system does not reveal them.

    Containers that share the kernel of their host see its ID, unless their runtime replaces it.
    """
    try:
        if sys.platform == "darwin":
            text = _output_of("sysctl", "-n", "kern.bootsessionuuid")
        else:
            with open("/proc/sys/kernel/random/boot_id", encoding="ascii") as file:
                text = file.read()
        found = bytes.fromhex(text.replace("-", ""))
    except (OSError, ValueError):
        return None
    return found if len(found) == 16 and any(found) else None


def open_directory(path: str) -> int:
    """Return a descriptor of a directory."""
    if sys.platform == "win32":
        raise UnsupportedSystem
    else:
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY)


def lock(fd: int, *, shared: bool = False) -> None:
    """Lock an open file or directory until it is closed or the process ends. `shared` locks admit each other.

    Raises:
        BlockingIOError: it is already locked.
    """
    if sys.platform == "win32":
        raise UnsupportedSystem
    else:
        fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)


def lock_holder(fd: int) -> int | None:
    """Return the ID of the process that has locked an open file. None: unknown, as it always is except on Linux."""
    if sys.platform == "linux":
        status = os.fstat(fd)
        place = f"{os.major(status.st_dev):02x}:{os.minor(status.st_dev):02x}:{status.st_ino}"
        with contextlib.suppress(OSError), open("/proc/locks", encoding="ascii") as file:
            # "1: FLOCK  ADVISORY  WRITE 4711 fe:01:131075 0 EOF"; in the lines of waiting processes, "->" comes second.
            for fields in map(str.split, file):
                if fields[1] == "FLOCK" and fields[5] == place and int(fields[4]) > 0:
                    return int(fields[4])
    return None


def copy_owner(source: str, target: str) -> None:
    """Give a file the owner and the group of another one, if this process runs as root."""
    if sys.platform != "win32" and os.geteuid() == 0:
        original, current = os.stat(source), os.lstat(target)
        # A member's own files never need this call, which the filter of the systemd unit forbids.
        if (current.st_uid, current.st_gid) != (original.st_uid, original.st_gid):
            os.chown(target, original.st_uid, original.st_gid, follow_symlinks=False)


# Resources of this process

_OPEN_MAX = 10_240
"""A limit on open files that every version of macOS grants (setrlimit(2))."""


def raise_file_limit() -> None:
    """Raise the soft limit on open files as far as possible, as Go does for etcd.

    The usual 1,024, or 256 on macOS, only exists for programs that use select(2).
    """
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        # macOS may refuse its own hard limit, which is infinite.
        for wanted in (hard, max(soft, _OPEN_MAX)):
            with contextlib.suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return


def file_limit() -> int:
    """Return the maximum number of open files; `sys.maxsize` if there is no limit."""
    if sys.platform == "win32":
        return sys.maxsize
    else:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return sys.maxsize if soft == resource.RLIM_INFINITY else soft


def address_space_limit() -> int | None:
    """Return the maximum size of the virtual memory (bytes), or None if there is no limit."""
    if sys.platform == "win32":
        return None
    else:
        soft, _ = resource.getrlimit(resource.RLIMIT_AS)
        return None if soft == resource.RLIM_INFINITY else soft


def descriptors() -> list[int]:
    """Return the open file descriptors. One of them, which was used to list the others, is closed again."""
    return [int(name) for name in os.listdir("/proc/self/fd" if sys.platform == "linux" else "/dev/fd")]


# The terminal


def is_broken_pipe(error: BaseException | None) -> bool:
    """Return whether a write failed because the reader has closed the pipe. Windows reports this as EINVAL."""
    if sys.platform == "win32" and isinstance(error, OSError) and error.errno == errno.EINVAL:
        return True
    return isinstance(error, BrokenPipeError)


def has_desktop() -> bool:
    """Return whether a graphical web browser can be opened."""
    return sys.platform in ("darwin", "win32") or bool({"DISPLAY", "WAYLAND_DISPLAY", "BROWSER"} & os.environ.keys())


# Signals

_SIGNAL_POLL_SECONDS = 0.1


def termination_signals() -> list[signal.Signals]:
    """Return SIGTERM and SIGHUP, or on Windows SIGTERM and SIGBREAK. SIGHUP is left out if nohup has ignored it."""
    return [signal.SIGTERM] if signal.getsignal(_HANG_UP) is signal.SIG_IGN else [signal.SIGTERM, _HANG_UP]


def on_signal(loop: "asyncio.AbstractEventLoop", number: signal.Signals, callback: Callable[[], object]) -> None:
    """Call `callback` in the main thread's event loop whenever a signal arrives, until the loop is closed."""
    if sys.platform == "win32":

        def handle(*_: object) -> None:
            if loop.is_closed():
                raise KeyboardInterrupt
            loop.call_soon_threadsafe(callback)

        def wake() -> None:
            # A signal does not interrupt select() on Windows, and its handler only runs when Python code does.
            loop.call_later(_SIGNAL_POLL_SECONDS, wake)

        signal.signal(number, handle)
        wake()
    else:
        loop.add_signal_handler(number, callback)


# Sockets

_CLOSED_STATES = (7, 8)
"""Linux's numbers of the TCP states CLOSE and CLOSE_WAIT: the peer reset the connection or closed its half."""
_RESERVABLE_PORTS = range(13_000, 22_000)
"""Ports that neither the kernel nor `raftkv cluster` chooses by itself."""
_NO_UNIX_SOCKETS = "Unix sockets are not available on Windows: use HOST:PORT"
_SOCK_DIAG, _BY_FAMILY = 4, 20
_DIAG_REQUEST = struct.Struct("=IHHII BBBBI")
_DIAG_INODE = slice(16 + 68, 16 + 72)
"""Position of the inode in a response of sock_diag(7)."""


def unix_family() -> socket.AddressFamily:
    """Return AF_UNIX, which Python lacks on Windows."""
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, _NO_UNIX_SOCKETS)
    else:
        return socket.AF_UNIX


async def open_unix_connection(path: str) -> "tuple[asyncio.StreamReader, asyncio.StreamWriter]":
    """Connect to a Unix socket, like `asyncio.open_unix_connection`."""
    if sys.platform == "win32":
        raise OSError(errno.EAFNOSUPPORT, _NO_UNIX_SOCKETS)
    else:
        import asyncio

        return await asyncio.open_unix_connection(path)


def allow_restart(listener: socket.socket) -> None:
    """Let a socket bind a port on which only the closed connections of an earlier process remain.

    Windows always allows this. There, SO_REUSEADDR would share the port with another listener.
    """
    if sys.platform == "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
    else:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def detect_dead_peers(listener: socket.socket, seconds: int) -> None:
    """Let TCP end connections to machines that have not responded for `seconds`. Accepted sockets inherit this."""
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in (
        ("TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE", seconds // 2),
        ("TCP_KEEPINTVL", seconds // 6),
        ("TCP_KEEPCNT", 3),
        ("TCP_USER_TIMEOUT", seconds * 1000),
    ):
        if hasattr(socket, name):
            listener.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def peer_has_closed(connection: socket.socket) -> bool:
    """Return whether the peer has closed a TCP connection, without reading its data. Always False except on Linux."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] in _CLOSED_STATES
    return False


def reserve_port() -> socket.socket:
    """Return a socket that reserves a free TCP port on 127.0.0.1 until it is closed. A server can still bind the port.

    On Linux, a socket that is bound with SO_REUSEADDR but does not listen prevents the kernel from choosing its port
    for a listener or an outgoing connection. On macOS, such a socket would keep the server out. So the port comes from
    a range that the kernel does not use, and the UDP port with the same number keeps other callers away.
    """
    if sys.platform == "linux":
        holder = socket.socket()
        allow_restart(holder)
        holder.bind(("127.0.0.1", 0))
        return holder
    else:
        import random

        for port in random.SystemRandom().sample(_RESERVABLE_PORTS, 200):
            holder = socket.socket(type=socket.SOCK_DGRAM)
            with contextlib.suppress(OSError), socket.socket() as trial:
                holder.bind(("127.0.0.1", port))
                trial.bind(("127.0.0.1", port))
                return holder
            holder.close()
        raise OSError(errno.EADDRINUSE, f"no free port from {_RESERVABLE_PORTS[0]} to {_RESERVABLE_PORTS[-1]}")


async def connection_owner(pids: Collection[int], source: int, target: int) -> int | None:
    """Return the one of these processes that is connected from one port of 127.0.0.1 to another, or None."""
    if sys.platform == "linux":
        wanted = f"socket:[{_socket_inode(source, target)}]"
        for pid in pids:
            with contextlib.suppress(OSError):
                for name in os.listdir(f"/proc/{pid}/fd"):
                    with contextlib.suppress(OSError):
                        if os.readlink(f"/proc/{pid}/fd/{name}") == wanted:
                            return pid
    else:
        import asyncio

        selection = ("-a", "-p", ",".join(map(str, pids)), f"-iTCP:{source}")
        owner = None
        # One field per line: `p` and a process ID, then `n` and the addresses for each of its sockets.
        for line in (await asyncio.to_thread(_output_of, "lsof", "-nPw", "-Fpn", *selection)).splitlines():
            if line.startswith("p"):
                owner = int(line[1:])
            elif line == f"n127.0.0.1:{source}->127.0.0.1:{target}":
                return owner
    return None


if sys.platform == "linux":

    def _socket_inode(source: int, target: int) -> int:
        """Return the inode of the loopback socket that is connected from one port to another (sock_diag(7)), or 0.

        /proc/net/tcp has the same information, but reading it takes seconds after many connections have ended.
        """
        loopback = socket.inet_aton("127.0.0.1") + bytes(12)
        identity = struct.pack("!HH", source, target) + loopback * 2 + bytes(4) + b"\xff" * 8
        size = _DIAG_REQUEST.size + len(identity)
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as kernel:
            kernel.settimeout(5.0)
            head = _DIAG_REQUEST.pack(size, _BY_FAMILY, 1, 0, 0, socket.AF_INET, socket.IPPROTO_TCP, 0, 0, 0xFFFFFFFF)
            kernel.send(head + identity)
            answer = kernel.recv(4096)
        return int.from_bytes(answer[_DIAG_INODE], sys.byteorder) if len(answer) >= _DIAG_INODE.stop else 0


# Processes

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
    import ctypes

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


def mortal_prefix() -> list[str]:
    """Return a prefix for a command, which keeps its process ID and is killed when this process ends.

    The thread that starts the command must call `outlive` next.
    """
    launcher = _DIE_WITH_PARENT if sys.platform == "linux" else _GUARDED
    return [sys.executable, "-I", "-S", "-c", launcher, str(os.getpid())]


def outlive(pid: int) -> None:
    """Block for as long as a child with `mortal_prefix` needs this thread. Linux kills it when the thread ends."""
    if sys.platform == "linux":
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)


def process_exists(pid: int) -> bool:
    """Return whether there is a process with this ID, of any user."""
    # On Windows, `os.kill` would interrupt the process.
    require_unix("a test cluster")
    try:
        os.kill(pid, 0)
    except OSError as error:
        return isinstance(error, PermissionError)
    return True


def is_stopped(pid: int) -> bool:
    """Return whether all threads of a process are stopped by a signal."""
    if sys.platform == "linux":
        try:
            for thread in os.listdir(f"/proc/{pid}/task"):
                with open(f"/proc/{pid}/task/{thread}/status", "rb") as status:
                    if b"state:\tt" not in status.read().lower():
                        return False
        except OSError:
            return False
        return True
    else:
        return _output_of("ps", "-o", "state=", "-p", str(pid)).strip().startswith("T")


def _output_of(program: str, *arguments: str) -> str:
    """Run a program that is part of macOS. Ignore its exit status, which is 1 if it finds nothing."""
    import subprocess

    # lsof is in /usr/sbin, which tools such as tox and cron leave out of PATH.
    environment = {"PATH": "/usr/bin:/bin:/usr/sbin:/sbin", "LC_ALL": "C"}
    return subprocess.run([program, *arguments], capture_output=True, text=True, env=environment, check=False).stdout


# Clocks


def real_monotonic() -> float:
    """Return the seconds of a monotonic clock that freezegun and time-machine do not replace, except on Windows."""
    if sys.platform == "win32":
        return time.monotonic()
    else:
        return time.clock_gettime(time.CLOCK_MONOTONIC)
