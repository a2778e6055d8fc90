"""The files through which the processes of an application share an embedded member (raftkv/supervision/daemon.py).

They are in the directory `embed` of the data directory. Three are locked with flock(2), so the kernel keeps track of
processes that fork or are killed:

- `attached`: each attached process holds a shared lock. Its modification time is that of the last attachment.
- `supervisor`: the supervisor holds an exclusive lock. The file contains its PID.
- `gate`: the mutex for attaching, for starting or ending the supervisor, and for taking lines from the log.

Invariants:
1. `launch.json` changes only behind the gate. A process that has been attached before leaves it as it is.
2. A supervisor ends an unused member behind the gate. So no process attaches to a member that is stopping for lack of
   use.
"""

import contextlib
import dataclasses
import http.client
import json
import os
import socket
from collections.abc import Iterable, Iterator
from pathlib import Path

from raftkv.supervision.program import Program
from raftkv.system import files, idle, processes, sockets
from raftkv.system.clocks import boot_time
from raftkv.system.short_paths import ShortPath

_PROBE_SECONDS = 2.0
"""Timeout of a request for the member's state."""


@dataclasses.dataclass(frozen=True)
class Launch:
    """What the supervisor runs. Other releases of raftkv may read it during an upgrade, so keep these fields."""

    arguments: list[str] = dataclasses.field(compare=False)
    """The arguments of `raftkv`."""
    grace: float
    """Seconds for which the member outlives the last attached process."""
    settings: dict[str, str]
    """The settings and the installation by name, without the spelling in which processes may differ."""
    python: str = dataclasses.field(compare=False)
    """The path of the interpreter."""
    python_path: str = dataclasses.field(compare=False)
    """Its PYTHONPATH."""
    stated: list[str] = dataclasses.field(default_factory=list, compare=False)
    """The names of the settings that the process has given, apart from the name, the directory and the peers."""
    is_plain: bool = False
    """Whether the process has given no more than those three, or a folder that stands for the name and the peers."""

    def program(self, module: str = "raftkv") -> Program:
        """Return the program that runs a module of this launch's installation."""
        return Program((self.python, "-P", "-m", module), {"PYTHONPATH": self.python_path})

    def differences(self, other: Launch, names: Iterable[str] | None = None) -> list[str]:
        """Describe how the settings of a later launch differ: all of them, or those with these names."""
        # A setting that only one side knows is from another release.
        known = [name for name in names or self.settings if name in other.settings]
        pairs = [(name, self.settings[name] or "empty", other.settings[name] or "empty") for name in known]
        return [f"{name} changes from {old} to {new}" for name, old, new in pairs if old != new]

    @classmethod
    def read(cls, path: Path) -> Launch | None:
        """Return a recorded launch. None: there is none, or a power failure has damaged it."""
        try:
            recorded = json.loads(path.read_bytes())
            return cls(**{one.name: recorded[one.name] for one in dataclasses.fields(cls) if one.name in recorded})
        except FileNotFoundError, ValueError, TypeError:
            return None

    def write(self, path: Path) -> None:
        """Record this launch."""
        replace_text(path, json.dumps(dataclasses.asdict(self), indent=1))


class RunDirectory:
    """The paths and the locks of the directory. Each thread needs its own object."""

    TIMEOUT = "it does not respond"
    """The result of `problem` if the request times out."""
    NOT_STARTED = "it has not started"
    """The result of `problem` if nothing listens."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.socket = path / "client.sock"
        """The member's client port."""
        self.notifications = path / "notify.sock"
        """The supervisor's socket."""
        self.log = path / "log"
        """The output of the member and of its supervisor."""
        self.log_offset = path / "log-offset"
        """The number of bytes of the log that have been passed to `logging`."""
        self.failure = path / "failure"
        """The cause of the member's last exit with an error. Each attachment removes it."""
        self.attached = path / "attached"
        self.supervisor = path / "supervisor"
        self.launch = path / "launch.json"
        """The launch that the newest process wants."""
        self.working = path / "working.json"
        """The last launch with which the member became ready."""
        self.previous = path / "previous.json"
        """The same from before the whole copy stopped. The member is never rolled back to it."""
        self.idle = path.parent / idle.FILE
        """The periods in which no process was attached."""
        self._gate: int | None = None

    @classmethod
    def of(cls, data_dir: Path) -> RunDirectory:
        """Return the run directory of a data directory."""
        return cls(data_dir / "embed")

    def create(self) -> None:
        """Create the directory, for this user only: any process that reaches the socket can use the store."""
        missing = [path for path in self.path.parents if not path.exists()]
        for path in reversed(missing):
            path.mkdir(0o700, exist_ok=True)
            # The member syncs only the directories that it creates itself.
            files.sync_name(path)
        self.path.mkdir(0o700, exist_ok=True)
        # A copy, `chmod -R` or Kubernetes' fsGroup may have opened it to others.
        if self.path.stat().st_mode & 0o077:
            self.path.chmod(0o700)

    @contextlib.contextmanager
    def gate(self) -> Iterator[bool]:
        """Hold the gate during the block if it is free, and yield whether it was."""
        if self._gate is None:
            self._gate = open_file(self.path / "gate")
        with _trying(self._gate, shared=False) as held:
            yield held

    def close(self) -> None:
        """Close the gate's file, until it is needed again. A forked child calls this, to lock apart from its parent."""
        gate, self._gate = self._gate, None
        if gate is not None:
            os.close(gate)

    def is_used(self) -> bool:
        """Return whether any process is attached. Call it behind the gate, or two callers would see each other."""
        return not _can_lock(self.attached, shared=False)

    def end_idle_period(self) -> None:
        """Record that no process has been attached since the last `note_use`. Call it behind the gate."""
        # Without the record, leases only last longer.
        with contextlib.suppress(OSError), open(open_file(self.idle), "r+b") as file:
            record = idle.end_period(file.read(), boot_time())
            file.seek(0)
            file.write(record)
            file.truncate()

    def note_use(self) -> None:
        """Record that a process is attached now. Repeat it while the member is down: the process may be killed."""
        with contextlib.suppress(OSError), self.idle.open("r+b") as file:
            file.write(idle.header(boot_time()))

    def is_supervised(self) -> bool:
        """Return whether a supervisor runs."""
        return not _can_lock(self.supervisor, shared=True)

    def other_owner(self) -> int | None:
        """Return the ID of the user to whom the member belongs, unless that is this process's user or nobody yet."""
        data_dir, user = self.path.parent, processes.user_id()
        for path in (self.path, data_dir / "member", data_dir):
            with contextlib.suppress(FileNotFoundError):
                owner = path.stat().st_uid
                # An empty volume belongs to root, whichever user it is meant for.
                return None if owner == user or (path == data_dir and owner == 0) else owner
        return None

    def problem(self, page: str) -> str:
        """Request a page of the member, such as `/readyz`. Return why that fails; empty if it succeeds."""
        try:
            with contextlib.closing(_UnixConnection(str(self.socket))) as connection:
                connection.request("GET", page)
                with connection.getresponse() as response:
                    text = response.read().decode(errors="replace")
        except TimeoutError:
            return self.TIMEOUT
        except OSError, http.client.HTTPException:
            return self.NOT_STARTED
        if response.status == http.HTTPStatus.OK:
            return ""
        return text.partition(" failed: ")[2].partition("\n")[0].split("raftkv: ", 1)[-1] or response.reason


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: str) -> None:
        super().__init__("localhost")
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(sockets.unix_family())
        self.sock.settimeout(_PROBE_SECONDS)
        with ShortPath(self._path) as path:
            self.sock.connect(path)


def is_lost(fd: int, path: Path) -> bool:
    """Return whether an open file has been deleted or moved away from its path."""
    try:
        return not os.path.samestat(os.fstat(fd), path.stat())
    except FileNotFoundError:
        return True


def open_file(path: Path) -> int:
    """Return a descriptor of a file that is created if necessary. Programs that this process executes do not get it."""
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


def replace_text(path: Path, text: str) -> None:
    """Write a file so that readers see all of it or nothing."""
    with files.replacing(path) as file:
        file.write(text.encode())


def _can_lock(path: Path, *, shared: bool) -> bool:
    try:
        fd = os.open(path, os.O_RDWR)
    except FileNotFoundError:
        return True
    try:
        with _trying(fd, shared=shared) as held:
            return held
    finally:
        os.close(fd)


@contextlib.contextmanager
def _trying(fd: int, *, shared: bool) -> Iterator[bool]:
    held = False
    with contextlib.suppress(BlockingIOError):
        files.lock(fd, shared=shared)
        held = True
    try:
        yield held
    finally:
        # Closing would not be enough: another thread may have forked, and the child would keep the lock.
        if held:
            files.unlock(fd)
