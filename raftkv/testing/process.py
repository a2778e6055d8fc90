"""A member as a process of the operating system."""

import contextlib
import http.client
import os
import socket
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterable, Sequence
from concurrent.futures import Future
from pathlib import Path
from signal import SIGCONT, SIGSTOP, Signals
from typing import IO, Any

from raftkv.client import Client, ClientError
from raftkv.pb import rpc_pb2
from raftkv.testing.waiting import PATIENCE_SECONDS, until

_MAIN = "import ctypes, runpy; ctypes.CDLL(None).prctl(1, 9); runpy.run_module({!r}, run_name='__main__')"
"""`python -m MODULE` after prctl(PR_SET_PDEATHSIG, SIGKILL), so that no member outlives a test run that is killed."""


class MemberExited(RuntimeError):
    """A member that should be running has exited. The message contains the end of its log."""


def reserve_port() -> socket.socket:
    """Return a socket that reserves a free port on loopback until it is closed.

    A socket that is bound with SO_REUSEADDR but does not listen prevents the kernel from choosing its port for a
    listener or an outgoing connection. Servers also set the option, and can therefore still bind the port. Members thus
    find their ports free when they restart, whatever else runs on the machine.
    """
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder


class MemberProcess:
    """A member process that can be killed and restarted with the same data and ports."""

    def __init__(
        self, name: str, directory: Path, client: int, peer: int, *, host: str = "127.0.0.1", prefix: Sequence[str] = ()
    ) -> None:
        """`client` and `peer` are ports. `prefix` is a command that executes the member in another environment, such as
        a network namespace."""
        self.name = name
        self.directory = directory
        self.endpoint = f"{host}:{client}"
        """`host:port` for clients."""
        self.peer_url = f"http://{host}:{peer}"
        self.data = directory / name
        """The data directory."""
        self.id = 0
        """The member ID, which `Cluster` sets when the member has joined."""
        self.arguments = [
            *("--name", name, "--data-dir", str(self.data)),
            *("--listen-client-urls", f"http://{self.endpoint}", "--advertise-client-urls", f"http://{self.endpoint}"),
            *("--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url),
        ]
        self.environment: dict[str, str] = {}
        """Additional environment variables for all later starts."""
        self.module = "raftkv"
        """The Python module that runs the member."""
        self._behind_proxy = ""
        self._log = directory / f"{name}.log"
        self._prefix = prefix
        self._paused = False
        self._process: subprocess.Popen[bytes] | None = None

    def __repr__(self) -> str:
        return self.name

    def set_flag(self, flag: str, value: str) -> None:
        """Set a flag, such as `--snapshot-count`, for all later starts."""
        if flag in self.arguments:
            self.arguments[self.arguments.index(flag) + 1] = value
        else:
            self.arguments += [flag, value]

    def flag(self, flag: str) -> str:
        """Return the value of a flag. Raises ValueError if it is not set."""
        return self.arguments[self.arguments.index(flag) + 1]

    def advertise(self, client: int, peer: int) -> None:
        """Direct clients and other members to proxies on these ports."""
        self._behind_proxy = self.endpoint
        self.endpoint, self.peer_url = f"127.0.0.1:{client}", f"http://127.0.0.1:{peer}"
        self.set_flag("--advertise-client-urls", f"http://{self.endpoint}")
        self.set_flag("--initial-advertise-peer-urls", self.peer_url)

    @property
    def direct_endpoint(self) -> str:
        """`host:port` on which the member itself listens. Faults of proxies do not affect it."""
        return self._behind_proxy or self.endpoint

    def client(self, *, direct: bool = False, **options: Any) -> Client:
        """Return a client of this member only, with the options of `Client`. `direct` bypasses the proxy."""
        return Client(self.direct_endpoint if direct else self.endpoint, **options)

    def status(self, **options: Any) -> rpc_pb2.StatusResponse:
        """Return the member's leader, term, indexes and alarms. Raises ClientError if it does not respond."""
        with self.client(direct=True, **options) as client:
            return client.status()

    def log(self) -> str:
        """Return the output of all starts so far."""
        return self._log.read_text(errors="replace") if self._log.exists() else ""

    @property
    def pid(self) -> int:
        """The process ID, or 0 before the first start."""
        return self._process.pid if self._process is not None else 0

    def running(self) -> bool:
        """Return whether the process runs."""
        return self._process is not None and self._process.poll() is None

    def serving(self) -> bool:
        """Return whether the process runs and is not paused."""
        return self.running() and not self._paused

    def start(self) -> None:
        """Start the process without waiting for it."""
        self._paused = False
        with self._log.open("ab") as log:
            self._process = self._spawn(log)

    def _spawn(self, log: IO[bytes]) -> "subprocess.Popen[bytes]":
        command = [*self._prefix, sys.executable, "-P", "-c", _MAIN.format(self.module), *self.arguments]
        # The settings of a member that is installed on this machine must not affect a test.
        env = {name: value for name, value in os.environ.items() if not name.startswith(("RAFTKV_", "ETCD_"))}
        env |= {"RAFTKV_CONFIG_FILE": os.devnull, "RAFTKV_PURE": os.environ.get("RAFTKV_PURE", ""), **self.environment}
        started: Future[subprocess.Popen[bytes]] = Future()

        def parent() -> None:
            try:
                process = subprocess.Popen(command, stdout=log, stderr=log, env=env, process_group=0)
            except Exception as error:
                started.set_exception(error)
                return
            started.set_result(process)
            with contextlib.suppress(ChildProcessError):
                os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)

        # PR_SET_PDEATHSIG takes effect when the parent thread ends, and the caller's thread may end at any time.
        threading.Thread(target=parent, name=f"raftkv-{self.name}", daemon=True).start()
        return started.result()

    def wait_started(self) -> None:
        """Wait until the member responds, which needs no quorum. Raises MemberExited or TimeoutError."""

        def responds() -> bool:
            self._check_running()
            connection = http.client.HTTPConnection(self.direct_endpoint, timeout=5.0)
            with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
                connection.request("GET", "/version")
                return bool(connection.getresponse().read())
            return False

        until(responds, f"{self} has started", pause=0.02)

    def wait_ready(self, **options: Any) -> None:
        """Wait until the member serves linearizable reads. Raises MemberExited or TimeoutError."""
        with self.client(direct=True, timeout=5.0, dial_timeout=5.0, **options) as client:

            def read() -> rpc_pb2.RangeResponse:
                self._check_running()
                return client.range("ready")

            until(read, f"{self} is ready (see {self._log})")

    def _check_running(self) -> None:
        if not self.running():
            raise MemberExited("\n".join([f"{self} is not running. Its log ends with:", *self.log().splitlines()[-5:]]))

    def signal(self, number: Signals) -> None:
        """Send a signal, unless the process has exited."""
        assert self._process is not None, "call start() first"
        self._process.send_signal(number)
        if number in (SIGSTOP, SIGCONT):
            self._paused = number == SIGSTOP

    def pause(self) -> None:
        """Stop the process with SIGSTOP, and wait until all its threads have stopped: system calls end first."""
        self.signal(SIGSTOP)
        until(lambda: not self.running() or _stopped(self.pid), f"{self} is paused", pause=0.002)

    def wait(self, seconds: float = PATIENCE_SECONDS) -> int:
        """Wait until the process exits, and return its status. Raises subprocess.TimeoutExpired."""
        assert self._process is not None, "call start() first"
        return self._process.wait(seconds)

    def kill(self) -> None:
        """Kill the process, like a crash, and wait until it has exited."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()


def _stopped(pid: int) -> bool:
    """Return whether all threads of a process are stopped by a signal."""
    try:
        states = [path.read_text(encoding="ascii") for path in Path(f"/proc/{pid}/task").glob("*/status")]
    except OSError:
        return False
    return all("State:\tT" in state or "State:\tt" in state for state in states)


def reported_leader(members: Iterable[MemberProcess], voters: int, **options: Any) -> tuple[MemberProcess, int] | None:
    """Return the one of `members` that a majority of `voters` follows, and the highest term that any of them reports.

    Only `members` are asked, with the options of `Client`. None: there is no such leader at the moment.
    """
    statuses = {}
    for member in filter(MemberProcess.serving, members):
        with contextlib.suppress(ClientError):
            statuses[member] = member.status(**options)
    followers = Counter(status.leader for status in statuses.values())
    for member, status in statuses.items():
        if followers[status.header.member_id] * 2 > voters:
            return member, max(one.raftTerm for one in statuses.values())
    return None
