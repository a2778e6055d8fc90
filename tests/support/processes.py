"""Members as processes, on ports that the kernel chose. They are always stopped at the end.

No result depends on the speed of the machine. `Process.client` and `Cluster.client` return clients with long timeouts
that never use a stopped member, because a write on a connection that is about to break has an unknown outcome. Tests
that depend on the current leader use `Cluster.with_stable_leader`.
"""

import collections
import contextlib
import http.client
import os
import re
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any, TypeVar

from raftkv.client import Client, ClientError
from raftkv.testing import MemberProcess, until
from raftkv.testing.process import reported_leader, reserve_port
from tests.support import secrets

START_SECONDS = 90.0
"""Timeout for steps that usually take a second or two, for busy machines."""
CALL_SECONDS = 60.0
"""Timeout for calls that usually take milliseconds, on a busy machine."""
ATTEMPTS = 5
"""Maximum number of attempts if elections interfere."""

Result = TypeVar("Result")

_held: "collections.deque[socket.socket]" = collections.deque(maxlen=200)
"""Sockets bound to the ports chosen last, more than any test uses."""


def free_ports(count: int) -> list[int]:
    """Return ports that no process listens on, and that the kernel assigns to no other process."""
    holders = [reserve_port() for _ in range(count)]
    _held.extend(holders)
    return [holder.getsockname()[1] for holder in holders]


def retry(tries: int, attempt: Callable[[], Result]) -> Result:
    """Call `attempt` until it succeeds, at most `tries` times, and return its result. A stall of the machine makes
    single attempts fail, but a bug makes all of them fail."""
    for _ in range(tries - 1):
        with contextlib.suppress(AssertionError):
            return attempt()
    return attempt()


def wait_listening(endpoint: str, deadline: float) -> None:
    """Wait until the member accepts connections. A client would wait longer between its attempts."""
    host, _, port = endpoint.rpartition(":")
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError), socket.create_connection((host, int(port)), timeout=1.0):
            return
        time.sleep(0.02)


class Process(MemberProcess):
    """A member that is started as a user would start it, and whose output is searched for secrets."""

    def __init__(self, name: str, directory: Path, client: int, peer: int, initial: str, *flags: str, **more: Any):
        super().__init__(name, directory, client, peer, **more)
        self.arguments += ["--initial-cluster", initial, *flags]
        self.program = [sys.executable, "-m", "raftkv"]
        self._searched: dict[Path, int] = {}

    def client(self, **more: Any) -> Client:
        """Return a client of this member only, with long timeouts."""
        secrets.check_marked(more.get("password", ""))
        return super().client(**{"timeout": CALL_SECONDS, "dial_timeout": CALL_SECONDS, **more})

    @property
    def member_id(self) -> int:
        """The member ID from the log."""
        return int(re.findall(rf"member {re.escape(self.name)} \(([0-9a-f]+)\)", self.log())[-1], 16)

    def _spawn(self, log: IO[bytes]) -> "subprocess.Popen[bytes]":
        command = [*self._prefix, *self.program, *self.arguments]
        return subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **self.environment})

    def wait(self, seconds: float = START_SECONDS) -> int:
        status = super().wait(seconds)
        self._search_logs()
        return status

    def stop(self) -> None:
        """Stop the process with SIGTERM."""
        self.signal(signal.SIGTERM)
        assert self.wait() == 0, self.log()

    def kill(self) -> None:
        super().kill()
        self._search_logs()

    def _search_logs(self) -> None:
        """Search for secrets in the lines logged since the last search."""
        audit = [Path(self.flag("--audit-log"))] if "--audit-log" in self.arguments else []
        for path in filter(Path.is_file, (self._log, *audit)):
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
            problems = (OSError, http.client.HTTPException)
            with contextlib.suppress(*problems), urllib.request.urlopen(f"{url}/metrics", timeout=2.0) as answer:
                secrets.search(f"the metrics of {self.name}", answer.read().decode(errors="replace"))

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
        assert self._process is not None
        status = Path(f"/proc/{self._process.pid}/status").read_text(encoding="ascii")
        return int(status.partition(line)[2].split()[0]) << 10


class Cluster:
    """The members of one cluster."""

    def __init__(self, directory: Path, size: int, *flags: str) -> None:
        ports = free_ports(2 * size)
        names = [f"m{number}" for number in range(size)]
        initial = ",".join(f"{name}=http://127.0.0.1:{peer}" for name, peer in zip(names, ports[size:], strict=True))
        self.members = [
            Process(name, directory, client, peer, initial, *flags)
            for name, client, peer in zip(names, ports[:size], ports[size:], strict=True)
        ]
        self.endpoints = ",".join(member.endpoint for member in self.members)
        self.credentials = {"user": "", "password": ""}
        """User and password for checking whether members are ready and which one leads."""

    def serving_members(self, *without: Process) -> list[Process]:
        """Return the members that can respond, except `without`."""
        return [member for member in self.members if member.serving() and member not in without]

    def client(self, *without: Process, **more: Any) -> Client:
        """Return a client of all members that can respond, with long timeouts. `without` excludes members that are
        about to be stopped."""
        secrets.check_marked(more.get("password", ""))
        endpoints = [member.endpoint for member in self.serving_members(*without)]
        return Client(endpoints, **{"timeout": CALL_SECONDS, "dial_timeout": CALL_SECONDS, **more})

    def start(self) -> None:
        for member in self.members:
            member.start()
        for member in self.members:
            self.wait_ready(member)

    def wait_ready(self, member: Process) -> None:
        """Wait until a member serves linearizable reads."""
        wait_listening(member.endpoint, time.monotonic() + START_SECONDS)
        member.wait_ready(**self.credentials)

    def leader(self) -> Process:
        """Return the leader, as reported by a majority of the members."""
        return self.leader_of(self.members)

    def leader_of(self, members: "list[Process]") -> Process:
        """Return the leader, as reported by a majority of `members`."""
        return self._leader_and_term(members)[0]

    def _leader_and_term(self, members: "list[Process]") -> tuple[Process, int]:
        """Return the leader reported by a majority of `members`, and the highest term that any of them reports."""
        options = {"timeout": 5.0, "dial_timeout": 5.0, **self.credentials}
        return until(lambda: reported_leader(members, len(members), **options), "there is a leader", START_SECONDS)

    def with_stable_leader(self, attempt: Callable[[Process], Result]) -> Result:
        """Call `attempt` with the leader and return its result. If it fails during an election, try again."""
        tries = 0
        while True:
            leader, term = self._leader_and_term(self.members)
            tries += 1
            try:
                return attempt(leader)
            except (AssertionError, ClientError):
                if tries == ATTEMPTS or self._leader_and_term(self.members)[1] == term:
                    raise

    def kill_and_disconnect(self, lost: Process) -> None:
        """Kill a member, and wait until no other member has a stream to it."""
        member_id = lost.member_id
        lost.kill()
        deadline = time.monotonic() + START_SECONDS
        while any(member.connected(member_id) for member in self.serving_members()):
            assert time.monotonic() < deadline, f"other members still have streams to {lost.name}"
            time.sleep(0.02)

    def kill(self) -> None:
        for member in self.members:
            member.search_metrics()
        for member in self.members:
            member.kill()

    def new_member(self, name: str, directory: Path, *flags: str) -> Process:
        """Return a process for a member to be added. Its --initial-cluster must be set before it starts."""
        client, peer = free_ports(2)
        member = Process(name, directory, client, peer, "", "--initial-cluster-state", "existing", *flags)
        self.members.append(member)
        return member


def wait_log(member: Process, words: str, times: int = 1) -> None:
    """Wait until a member has logged `words` at least `times` times."""
    deadline = time.monotonic() + START_SECONDS
    while member.log().count(words) < times:
        assert time.monotonic() < deadline, member.log()
        time.sleep(0.05)


@contextlib.contextmanager
def cluster(directory: Path, size: int, *flags: str) -> Iterator[Cluster]:
    """Run a cluster, and kill all its processes at the end."""
    running = Cluster(directory, size, *flags)
    try:
        running.start()
        yield running
    finally:
        running.kill()
