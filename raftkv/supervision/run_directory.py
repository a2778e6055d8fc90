"""The files through which the processes of an application share an embedded member (docs/decisions/0038).

They are in the directory `embed` of the data directory. Three are locked with flock(2), so the kernel keeps track of
processes that fork or are killed:

- `attached`: each attached process holds a shared lock. Its modification time is that of the last attachment.
- `supervisor`: the supervisor holds an exclusive lock. The file contains its PID.
- `gate`: the mutex for attaching, for starting or ending the supervisor, and for taking lines from the log.

Invariants:
1. `launch.json` changes only behind the gate, while no process is attached. It is written only while no supervisor
   runs. So the member runs with the settings of every attached process.
2. A supervisor ends an unused member behind the gate. So no process attaches to a member that is stopping for lack of
   use.
"""

import contextlib
import dataclasses
import json
import os
from collections.abc import Iterator
from pathlib import Path

from raftkv.system import disk, files


@dataclasses.dataclass(frozen=True)
class Launch:
    """What the supervisor runs. Other releases of raftkv may read it during an upgrade, so keep these fields."""

    arguments: list[str]
    """The arguments of `raftkv`."""
    grace: float
    """Seconds for which the member outlives the last attached process."""
    settings: dict[str, str]
    """The settings on which attached processes must agree, by name."""
    installation: str
    """The interpreter and the version of raftkv. A member of another installation is replaced only while unused."""


class RunDirectory:
    """The paths and the locks of the directory. Each thread needs its own object."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.socket = path / "client.sock"
        """The member's client port."""
        self.log = path / "log"
        """The output of the member and of its supervisor."""
        self.log_offset = path / "log-offset"
        """The number of bytes of the log that have been passed to `logging`."""
        self.failure = path / "failure"
        """The cause of the member's last exit with an error. Each attachment removes it."""
        self.attached = path / "attached"
        self.supervisor = path / "supervisor"
        self.launch = path / "launch.json"
        self._gate: int | None = None

    @classmethod
    def of(cls, data_dir: Path) -> "RunDirectory":
        """Return the run directory of a data directory."""
        return cls(data_dir / "embed")

    def create(self) -> None:
        """Create the directory, for this user only: any process that reaches the socket can use the store."""
        missing = [path for path in self.path.parents if not path.exists()]
        for path in reversed(missing):
            path.mkdir(0o700, exist_ok=True)
            # The member syncs only the directories that it creates itself. A parent may be unreadable.
            with contextlib.suppress(PermissionError):
                disk.fsync(str(path.parent))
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

    def is_supervised(self) -> bool:
        """Return whether a supervisor runs."""
        return not _can_lock(self.supervisor, shared=True)

    def read_launch(self) -> Launch | None:
        """Return the recorded launch. None: there is none, or a power failure has damaged it."""
        try:
            recorded = json.loads(self.launch.read_bytes())
            return Launch(**{field.name: recorded[field.name] for field in dataclasses.fields(Launch)})
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            return None

    def write_launch(self, launch: Launch) -> None:
        """Record a launch."""
        replace_text(self.launch, json.dumps(dataclasses.asdict(launch), indent=1))


def open_file(path: Path) -> int:
    """Return a descriptor of a file that is created if necessary. Programs that this process executes do not get it."""
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


def replace_text(path: Path, text: str) -> None:
    """Write a file so that readers see all of it or nothing."""
    with files.replacing(path) as file:
        file.write(text.encode())


def _can_lock(path: Path, *, shared: bool) -> bool:
    fd = open_file(path)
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
