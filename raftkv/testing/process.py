"""A member as a process of the operating system."""

import contextlib
import http.client
import socket
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from raftkv.client import Client, ClientError, ClientTls, Status, rpcs
from raftkv.pb import rpc_pb2
from raftkv.supervision.process import ServerProcess, responds
from raftkv.supervision.program import RAFTKV, Program
from raftkv.system.processes import is_stopped
from raftkv.system.signals import SIGSTOP
from raftkv.testing.addresses import Address
from raftkv.testing.waiting import until

_POLL_SECONDS = 0.01
"""Time between two attempts to reach a member that is starting."""


class MemberExited(RuntimeError):
    """A member that should be running has exited. The message contains the end of its log."""


class MemberProcess(ServerProcess):
    """A member process that can be killed and restarted with the same data and ports."""

    def __init__(
        self,
        name: str,
        directory: Path,
        address: Address,
        *,
        flags: Sequence[str] = (),
        program: Program = RAFTKV,
        environment: Mapping[str, str] | None = None,
        tls: ClientTls | None = None,
        peer_tls: bool = False,
    ) -> None:
        """Configure a member without starting it.

        Args:
            name: the member's `--name`.
            directory: the parent of its data directory and its log file.
            address: where it listens, and what it advertises.
            flags: additional arguments of the program.
            program: the server to run.
            environment: additional environment variables.
            tls: if set, the client URL uses https, and `client` uses these settings.
            peer_tls: whether the peer URL uses https.
        """
        arguments = [
            *("--name", name, "--data-dir", str(directory / name)),
            *address.flags(client_tls=tls is not None, peer_tls=peer_tls),
            *flags,
        ]
        log_file = directory / f"{name}.log"
        super().__init__(name, arguments, log_file, program=program, environment=environment, prefix=address.prefix)
        self.directory = directory
        self.endpoint = f"{address.host}:{address.advertised.client}"
        """`host:port` for clients."""
        self.direct_endpoint = f"{address.host}:{address.ports.client}"
        """`host:port` on which the member itself listens. Faults of proxies do not affect it."""
        self.id = 0
        """The member ID, or 0 until the member has been ready or has been added to a running cluster."""
        self._address = address
        self._tls = tls

    def set_flag(self, flag: str, value: str) -> None:
        """Set a flag, such as `--snapshot-count`, for all later starts."""
        if flag in self.arguments:
            self.arguments[self.arguments.index(flag) + 1] = value
        else:
            self.arguments += [flag, value]

    def flag(self, flag: str) -> str:
        """Return the value of a flag.

        Raises:
            ValueError: the flag is not set.
        """
        return self.arguments[self.arguments.index(flag) + 1]

    def set_variable(self, name: str, value: str) -> None:
        """Set an environment variable for all later starts."""
        self._environment[name] = value

    @property
    def data(self) -> Path:
        """The data directory."""
        return Path(self.flag("--data-dir"))

    @property
    def client_url(self) -> str:
        """The URL for clients."""
        return self.flag("--advertise-client-urls")

    @property
    def peer_url(self) -> str:
        """The URL for other members."""
        return self.flag("--initial-advertise-peer-urls")

    def client(self, *, direct: bool = False, **options: Any) -> Client:
        """Return a client of this member only, with the options of `Client`. `direct` bypasses the proxy."""
        options.setdefault("tls", self._tls)
        return Client(self.direct_endpoint if direct else self.endpoint, **options)

    def status(self, **options: Any) -> Status:
        """Return the member's leader, term, indexes and alarms.

        Raises:
            ClientError: the member does not respond.
        """
        with self.client(direct=True, **{"dial_timeout": 2.0} | options) as client:
            return client.admin.status()

    def start(self, program: Program | None = None) -> None:
        super().start(program)
        if self._address.on_start is not None:
            self._address.on_start(self.pid)

    def join(self, member_id: int) -> None:
        """Start the process as the member with this ID, which has been added to a running cluster."""
        self.id = member_id
        self.set_flag("--initial-cluster-state", "existing")
        self.start()

    def wait_listening(self) -> None:
        """Wait until the client port accepts connections. The member may not have opened its data or its peer port yet.

        Raises:
            MemberExited: the member has exited.
            TimeoutError: the member does not listen in time.
        """
        target = self._address.host, self._address.ports.client

        def accepts() -> bool:
            self._check_running()
            with contextlib.suppress(OSError), socket.create_connection(target, timeout=5.0):
                return True
            return False

        until(accepts, f"{self} listens (see {self.log_file})", pause=_POLL_SECONDS)

    def wait_started(self) -> None:
        """Wait until the member responds, which needs no quorum.

        Raises:
            MemberExited: the member has exited.
            TimeoutError: the member does not respond in time.
        """

        def started() -> bool:
            self._check_running()
            return bool(self.status()) if self._tls else self.responds("/version")

        until(started, f"{self} has started", pause=_POLL_SECONDS)

    def responds(self, path: str, seconds: float = 5.0) -> bool:
        """Return whether a page of a member without TLS, such as `/readyz`, has the status 200 within `seconds`."""
        return responds(http.client.HTTPConnection(self.direct_endpoint, timeout=seconds), path)

    def wait_ready(self, **options: Any) -> None:
        """Wait until the member serves linearizable reads.

        Raises:
            MemberExited: the member has exited.
            TimeoutError: the member is not ready in time.
        """
        # Poll the port first, which is faster than the client's backoff between attempts to connect.
        self.wait_listening()
        with self.client(direct=True, timeout=5.0, **options) as client:

            def read() -> rpc_pb2.RangeResponse:
                self._check_running()
                return client.call(rpcs.RANGE, rpc_pb2.RangeRequest(key=b"ready"))

            self.id = until(read, f"{self} is ready (see {self.log_file})", pause=_POLL_SECONDS).header.member_id

    def _check_running(self) -> None:
        if not self.running():
            raise MemberExited("\n".join([f"{self} is not running. Its log ends with:", *self.log().splitlines()[-5:]]))

    def pause(self) -> None:
        """Stop the process with SIGSTOP, and wait until all its threads have stopped.

        A thread may first have to finish a system call.
        """
        self.signal(SIGSTOP)
        until(lambda: not self.running() or is_stopped(self.pid), f"{self} is paused", pause=0.002)


def reported_leader(members: Iterable[MemberProcess], voters: int, **options: Any) -> MemberProcess | None:
    """Return the member that a majority reports as its leader. `voters` is the number of voters in the cluster.

    Only `members` are asked, with the options of `Client`. None: there is no such leader at the moment.
    """
    statuses = {}
    for member in filter(MemberProcess.serving, members):
        with contextlib.suppress(ClientError):
            statuses[member] = member.status(**options)
    followers = Counter(status.leader_id for status in statuses.values())
    for member, status in statuses.items():
        if followers[status.member_id] * 2 > voters:
            return member
    return None
