"""`raftkv.testing.MemberGroup` with what only the tests of raftkv need: a search for secrets, and long timeouts.

No result depends on the speed of the machine. `Process.client` and `Cluster.client` return clients with long timeouts
that never use a stopped member, because a write on a connection that is about to break has an unknown outcome. Tests
that depend on the current leader start their cluster with `STABLE_LEADER`.
"""

import collections
import contextlib
import itertools
import os
import re
import signal
import socket
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any, cast

from raftkv.client import Client
from raftkv.supervision.program import RAFTKV, member_environment
from raftkv.system.sockets import reserve_port
from raftkv.testing import MemberGroup, MemberProcess, until
from raftkv.testing.addresses import LOOPBACK
from raftkv.testing.group import MemberRef
from tests.support import secrets
from tests.support.pages import page_if_served
from tests.support.programs.zygote import Forked

START_SECONDS = 90.0
"""Timeout for steps that usually take a second or two, for busy machines."""
CALL_SECONDS = 60.0
"""Timeout for calls that usually take milliseconds, on a busy machine."""
_READ_AT_START = ("PYTHON", "LD_", "MALLOC_", "PROTOCOL_BUFFERS_", "RAFTKV_PURE")
"""Prefixes of the environment variables that have no effect on a forked member."""
_LONG_TIMEOUTS: dict[str, Any] = {"timeout": CALL_SECONDS}
_FUTEX = ("202", "98")
"""The number of that system call on x86-64 and on ARM64."""
STABLE_LEADER = ("--election-timeout", "50000")
"""Flags of a cluster whose leader only changes if the test moves or stops it. The first election does not wait for this
timeout, but one after a pause or a partition would. Leases last at least 75 seconds."""

_held: collections.deque[socket.socket] = collections.deque(maxlen=200)
"""Sockets bound to the ports chosen last, more than any test uses."""


def free_ports(count: int) -> list[int]:
    """Return ports that no process listens on, and that the kernel assigns to no other process."""
    holders = [reserve_port() for _ in range(count)]
    _held.extend(holders)
    return [holder.getsockname()[1] for holder in holders]


def wait_accepting(process: subprocess.Popen[bytes], port: int) -> None:
    """Wait until another program accepts connections on a port of 127.0.0.1."""

    def accepts() -> bool:
        assert process.poll() is None, f"{process.args!r} has exited"
        with socket.socket() as probe:
            return probe.connect_ex((LOOPBACK, port)) == 0

    until(accepts, f"{process.args!r} accepts connections", START_SECONDS)


@contextlib.contextmanager
def consecutive_ports(count: int) -> Iterator[int]:
    """Reserve consecutive ports as `reserve_port` does on Linux, and yield the first."""
    for _ in range(100):
        with contextlib.ExitStack() as stack:
            holders = [stack.enter_context(socket.socket()) for _ in range(count)]
            try:
                holders[0].bind((LOOPBACK, 0))
                first = holders[0].getsockname()[1]
                for number, holder in enumerate(holders[1:], first + 1):
                    holder.bind((LOOPBACK, number))
            except OSError:
                continue
            # Only now, because with this option the ports that other tests have reserved would seem free.
            for holder in holders:
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            yield first
            return
    raise AssertionError(f"there are no {count} free ports in a row")


def _has_written_log(pid: int) -> bool:
    """Return whether the thread of a member's log, which is the first that it starts, waits for more lines.

    That wait is a futex without a timeout, unlike a wait for the interpreter lock.

    Raises:
        OSError: the system does not show this.
    """
    _, *threads = os.listdir(f"/proc/{pid}/task")
    if not threads:
        return True
    match Path(f"/proc/{pid}/task/{threads[0]}/syscall").read_text().split():
        case [number, _, _, _, "0x0", *_]:
            return number in _FUTEX
    return False


class Process(MemberProcess):
    """A member whose output is searched for secrets."""

    preload: tuple[str, ...] = ("raftkv.main", "raftkv.serve", "ctypes", "encodings.idna")
    """The modules of the zygote from which the member is forked."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._searched: dict[Path, int] = {}

    def _spawn(self, command: list[str], variables: dict[str, str], log: IO[bytes]) -> Any:
        """Fork the member, unless it runs another program, or has variables that only a new interpreter reads."""
        size = len(RAFTKV.command)
        read_at_start = any(name.startswith(_READ_AT_START) for name in variables)
        # Coverage needs a new interpreter too, but that would lack the modules that a subclass preloads.
        measured = "COVERAGE_PROCESS_START" in os.environ and self.preload == Process.preload
        if read_at_start or measured or command[:size] != list(RAFTKV.command):
            return super()._spawn(command, variables, log)
        with open(os.devnull, "rb") as empty:
            return Forked(["raftkv", *command[size:]], member_environment(variables), (empty, log, log), self.preload)

    def client(self, **more: Any) -> Client:
        """Return a client of this member only, with long timeouts."""
        secrets.check_marked(more.get("password", ""))
        return super().client(**_LONG_TIMEOUTS | more)

    def log(self) -> str:
        """Return the output so far, after the member has written the lines that it has queued."""
        with contextlib.suppress(OSError):
            until(lambda: not self.serving() or _has_written_log(self.pid), seconds=1, pause=0.002)
        return super().log()

    @property
    def member_id(self) -> int:
        """The member ID from the log."""
        pattern = rf"member {re.escape(self.name)} \(([0-9a-f]+)\)"
        return int(until(lambda: re.findall(pattern, self.log()), f"{self} has logged its ID", pause=0.02)[-1], 16)

    def wait(self, seconds: float = START_SECONDS) -> int:
        status = super().wait(seconds)
        self._search_logs()
        return status

    def stop(self) -> None:
        """Stop the process with SIGTERM."""
        self.signal(signal.SIGTERM)
        assert self.wait() == 0, self.log()

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Pause the process during the block.

        In a cluster of three, both other members then have to sync and acknowledge each write. Otherwise a member may
        serve a write before it has done either (docs/design.md#slow-disks).
        """
        self.pause()
        try:
            yield
        finally:
            self.signal(signal.SIGCONT)

    def kill(self) -> None:
        super().kill()
        self._search_logs()

    def _search_logs(self) -> None:
        """Search for secrets in the lines logged since the last search."""
        audit = [Path(self.flag("--audit-log"))] if "--audit-log" in self.arguments else []
        for path in filter(Path.is_file, (self.log_file, *audit)):
            with path.open("rb") as log:
                size, searched = os.fstat(log.fileno()).st_size, self._searched.get(path, 0)
                log.seek(searched if searched <= size else 0)
                text = log.read()
                self._searched[path] = log.tell()
            secrets.search(f"{path.name} of {self.name}", text.decode(errors="replace"))

    def search_metrics(self) -> None:
        """Search for secrets in the metrics, if they can be read without TLS and without waiting."""
        url = f"http://{self.endpoint}"
        if self.serving() and url.startswith("http://127.0.0.1:") and url in self.flag("--listen-client-urls"):
            page = page_if_served(f"{url}/metrics", 2.0) or b""
            secrets.search(f"the metrics of {self.name}", page.decode(errors="replace"))

    def connected(self, peer: int) -> bool:
        """Return whether the member has a stream to the member with the ID `peer`."""
        with urllib.request.urlopen(f"http://{self.endpoint}/metrics", timeout=CALL_SECONDS) as answer:
            text = answer.read().decode()
        return re.search(rf'^etcd_network_active_peers{{.*Remote="{peer:x}".*}} 1', text, re.MULTILINE) is not None

    def resident_bytes(self) -> int:
        """Return the current resident memory."""
        return self._memory("VmRSS:")

    def peak_resident_bytes(self) -> int:
        """Return the maximum resident memory since the start."""
        return self._memory("VmHWM:")

    def _memory(self, line: str) -> int:
        status = Path(f"/proc/{self.pid}/status").read_text(encoding="ascii")
        return int(status.partition(line)[2].split()[0]) << 10


class Cluster(MemberGroup):
    """Members that have not started yet. `options` are those of `MemberGroup`."""

    member_class = Process
    members: list[Process]

    def __init__(self, directory: Path, size: int, *flags: str, **options: Any) -> None:
        super().__init__(size, flags=flags, directory=directory, start=False, **options)

    def serving_members(self, *without: Process) -> list[Process]:
        """Return the members that can respond, except `without`."""
        return [member for member in self.members if member.serving() and member not in without]

    def client(self, *without: Process, **more: Any) -> Client:
        """Return a client of all members that can respond, with long timeouts. It does not log in by itself. `without`
        excludes members that are about to be stopped."""
        secrets.check_marked(more.get("password", ""))
        endpoints = [member.endpoint for member in self.serving_members(*without)]
        more.setdefault("tls", self._tls)
        return Client(endpoints, **_LONG_TIMEOUTS | more)

    def leader(self, *, other_than: MemberRef | None = None, timeout: float = START_SECONDS) -> Process:
        return cast(Process, super().leader(other_than=other_than, timeout=timeout))

    def kill_and_disconnect(self, lost: Process) -> None:
        """Kill a member, and wait until no other member has a stream to it."""
        member_id = lost.member_id
        lost.kill()
        until(
            lambda: not any(member.connected(member_id) for member in self.serving_members()),
            f"no member has a stream to {lost}",
        )

    def new_member(self, name: str) -> Process:
        """Return a member that the test adds itself. It has the flags of the others, and lists them and itself."""
        member = cast(Process, self._new_member(name))
        self.members.append(member)
        self._introduce(member)
        member.set_flag("--initial-cluster-state", "existing")
        return member

    def kill(self) -> None:
        """Kill all members, and keep their ports and data for `start()`."""
        for member in self.members:
            member.search_metrics()
        for member in self.members:
            member.kill()

    def close(self) -> None:
        try:
            self.kill()
        finally:
            super().close()


def wait_log(member: MemberProcess, words: str, times: int = 1) -> None:
    """Wait until a member has logged `words` at least `times` times.

    A thread writes the log, so a line may appear after a client has seen the effect of its event.
    """
    until(lambda: member.log().count(words) >= times, f"{words!r} is {times} times in {member.log_file}", pause=0.02)


def first_index(member: MemberProcess) -> int:
    """Return the index after which a member's log begins, according to its output."""
    return max(map(int, re.findall(r"compacted the log up to (\d+)", member.log())), default=0)


def wait_compacted(member: MemberProcess, index: int) -> None:
    """Wait until a member's log begins after this index. That takes a flush, however many entries there are."""
    until(lambda: first_index(member) >= index, f"{member} has compacted its log up to {index}", START_SECONDS)


@contextlib.contextmanager
def cluster(directory: Path, size: int, *flags: str, **options: Any) -> Iterator[Cluster]:
    """Run a cluster, and kill all its processes at the end. Without TLS, all members are connected to each other."""
    with Cluster(directory, size, *flags, **options) as running:
        earlier = {one: len(one.log()) for one in running.members}

        def is_connected(one: Process, other: Process) -> bool:
            # A page of metrics costs a fifth of a member's start, so it is read only if the log is silent.
            return f"connected to member {other.id:x} " in one.log()[earlier[one] :] or one.connected(other.id)

        running.start()
        if size > 1 and not options.get("tls"):
            # Followers serve before they have streams to each other, but refuse to add a member until then.
            pairs = list(itertools.permutations(running.members, 2))
            until(lambda: all(is_connected(*pair) for pair in pairs), "all members are connected", pause=0.02)
        yield running
