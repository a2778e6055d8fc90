"""Engines: running clusters of a contender, with its default settings. `raftkv.testing` starts them."""

import contextlib
import os
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.clients.grpc_channel import Channel
from benchmarks.servers.contenders import ETCD, Contender
from raftkv.client import ClientTls
from raftkv.testing import MemberExited, MemberGroup, MemberProcess
from tests.support.load import usage
from tests.support.load.cpu_time import is_working, process_cpu_seconds
from tests.support.load.tls import certificates, member_flags

SETTLE_SECONDS = 3.0
SETTLE_WINDOW_SECONDS = 0.05
IDLE_SHARE = 0.1
"""Part of a CPU that an engine may use and still count as idle."""


class EngineError(Exception):
    """A cluster does not start, has no leader, or lost a process."""


@contextlib.contextmanager
def _as_engine_error(kind: str) -> Iterator[None]:
    try:
        yield
    except (MemberExited, TimeoutError) as error:
        raise EngineError(f"{kind}: {error}") from error


class Member:
    """A member that is ready, with a channel to it. `endpoint` is its client URL."""

    def __init__(self, kind: str, process: MemberProcess) -> None:
        self.endpoint = process.client_url
        self.channel = Channel(self.endpoint)
        self._kind = kind
        self.process = process

    def kill(self) -> None:
        """Close the channel and kill the process."""
        self.channel.close()
        self.process.kill()

    def restart(self) -> float:
        """Kill and restart the process. Return the seconds until it serves a linearizable read.

        Raises:
            EngineError: the member did not become ready.
        """
        self.kill()
        self.channel = Channel(self.endpoint)
        begin = time.monotonic()
        self.process.start()
        with _as_engine_error(self._kind):
            self.process.wait_ready()
        return time.monotonic() - begin

    def resident_bytes(self) -> int:
        """Return the resident memory (VmRSS), which includes mapped files."""
        pages = Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]
        return int(pages) * os.sysconf("SC_PAGE_SIZE")

    def anonymous_bytes(self) -> int:
        """Return the anonymous memory of all its processes."""
        return usage.anonymous_bytes(self.process.pid)

    def disk_bytes(self) -> int:
        """Return the space allocated to the data directory."""
        return usage.disk_bytes(self.process.data)


class Engine:
    """A cluster of one contender, whose name is `kind`."""

    def __init__(self, contender: Contender, group: MemberGroup, *, tls: bool) -> None:
        self.contender = contender
        self.kind = contender.name
        self.tls = tls
        self.members = [Member(self.kind, process) for process in group.members]
        self._group = group

    def leader(self) -> Member:
        """Return the leader.

        Raises:
            EngineError: a member has exited, or no leader was elected in time.
        """
        self._check_running()
        with _as_engine_error(self.kind):
            return self.members[self._group.members.index(self._group.leader())]

    def term(self) -> int:
        """Return the leader's Raft term, which increases with every election.

        Raises:
            EngineError: a member has exited, or no leader was elected in time.
        """
        return int(self.leader().channel.status().raftTerm)

    def cpu_seconds(self) -> float:
        """Return the CPU time that all members have used so far.

        Raises:
            EngineError: a member has exited.
        """
        self._check_running()
        return sum(process_cpu_seconds(process.pid) for process in self._group.members)

    def _check_running(self) -> None:
        for process in self._group.members:
            if not process.running():
                raise EngineError(f"{self.kind}: {process} has exited. Its log ends with:\n{process.log()[-2000:]}")


def settle(*engines: Engine, quiet_seconds: float = SETTLE_WINDOW_SECONDS, timeout: float = SETTLE_SECONDS) -> None:
    """Wait up to `timeout` seconds until background work (commits, compaction, garbage collection) is done."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        before = {engine: engine.cpu_seconds() for engine in engines}
        time.sleep(quiet_seconds)
        quiet = all(engine.cpu_seconds() - used <= quiet_seconds * IDLE_SHARE for engine, used in before.items())
        # On a busy machine, a member may also use little CPU time because it gets little.
        if quiet and not any(is_working(member.process.pid) for engine in engines for member in engine.members):
            return


def tls_flags(contender: Contender) -> list[str]:
    """Return the flags for TLS on the client port and between the members."""
    flags = member_flags()
    # Without a separate port for HTTP, etcd passes gRPC through Go's HTTP server, which is much slower.
    return [*flags, "--listen-client-http-urls=https://127.0.0.1:0"] if contender is ETCD else flags


@contextlib.contextmanager
def running(
    contender: Contender, size: int, directory: Path, *, tls: bool = False, flags: Sequence[str] = ()
) -> Iterator[Engine]:
    """Run a cluster with an empty store in a new directory. All processes are killed at the end.

    Raises:
        EngineError: a member did not become ready.
    """
    trust = ClientTls(ca=certificates() / "ca.crt") if tls else None
    flags = [*flags, *tls_flags(contender)] if tls else flags
    with _as_engine_error(contender.name):
        group = MemberGroup(size, flags=flags, program=contender.server, directory=directory, tls=trust, peer_tls=tls)
    with group:
        engine = Engine(contender, group, tls=tls)
        try:
            yield engine
        finally:
            for member in engine.members:
                member.kill()
