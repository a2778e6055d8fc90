"""Three members as kubeadm would configure them, and what they use during a phase."""

import contextlib
import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.servers.contenders import Contender
from raftkv.client import Client, ClientTls
from raftkv.system.sockets import reserve_port
from raftkv.testing import MemberGroup
from tests.support.load.cpu_time import process_cpu_seconds
from tests.support.load.errors import CheckFailed
from tests.support.load.tls import certificates, member_flags
from tests.support.programs.control_plane import STORE_FLAGS

type Figures = dict[str, float]


class Members:
    """A running cluster. `endpoints` has the URLs for the API server: all three, or that of `follower`."""

    def __init__(self, group: MemberGroup, endpoints: str, stack: contextlib.ExitStack) -> None:
        self.group = group
        self.leader = group.leader()
        self.follower, self._other = group.others(self.leader)
        used = group.members if endpoints == "all" else [self.follower]
        self.endpoints = ",".join(member.client_url for member in used)
        self._client: Client = stack.enter_context(self.leader.client())
        self._term = self._client.admin.status().raft_term

    def revision(self) -> int:
        """Return the leader's revision.

        Raises:
            CheckFailed: there has been an election, so the roles may have changed.
        """
        status = self._client.admin.status()
        if status.raft_term != self._term:
            raise CheckFailed("there was an election: run the benchmark on an idle machine")
        return status.revision

    def describe(self) -> str:
        """Return the process IDs for a profiler. The first follower is `follower`."""
        return f"PIDs: leader {self.leader.pid}, followers {self.follower.pid} {self._other.pid}"

    @contextlib.contextmanager
    def measuring(self) -> Iterator[Figures]:
        """Yield a dictionary, which receives the figures of all three members when the block ends."""
        figures: Figures = {}
        revision, sent, sleeps = self.revision(), self._peer_bytes(), self._sleeps()
        begin, cpu = time.monotonic(), self._cpu_seconds()
        yield figures
        figures["cpu_ms"] = 1000 * (self._cpu_seconds() - cpu)
        figures["seconds"] = time.monotonic() - begin
        figures["wakeups"] = sum(count - sleeps.get(thread, 0) for thread, count in self._sleeps().items())
        figures["peer_kib"] = (self._peer_bytes() - sent) / 1024
        figures["writes"] = self.revision() - revision

    def _cpu_seconds(self) -> float:
        return sum(process_cpu_seconds(member.pid) for member in self.group.members)

    def _sleeps(self) -> dict[str, int]:
        """Return the number of voluntary context switches by thread ID."""
        found = {}
        for member in self.group.members:
            for thread in Path(f"/proc/{member.pid}/task").iterdir():
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    status = (thread / "status").read_text()
                    found[thread.name] = int(status.partition("\nvoluntary_ctxt_switches:")[2].split()[0])
        return found

    def _peer_bytes(self) -> int:
        """Return the TCP payload of the connections to the peer ports. The members' metrics omit TLS and framing."""
        ports = " or ".join(f"sport = :{member.peer_url.rpartition(':')[2]}" for member in self.group.members)
        sockets = subprocess.run(["ss", "--tcp", "--info", ports], capture_output=True, text=True, check=True).stdout
        return sum(map(int, re.findall(r"bytes_(?:acked|received):(\d+)", sockets)))


def client_flags() -> list[str]:
    """Return the flags that give an API server access to the members."""
    files = {"cafile": "ca.crt", "certfile": "tls.crt", "keyfile": "tls.key"}
    return [f"--etcd-{flag}={certificates() / name}" for flag, name in files.items()]


@contextlib.contextmanager
def running(contender: Contender, endpoints: str, directory: Path) -> Iterator[Members]:
    """Run three members with mutual TLS on all ports. `endpoints` is "all" or "follower"."""
    ca, certificate, key = (certificates() / name for name in ("ca.crt", "tls.crt", "tls.key"))
    flags = [*member_flags(), "--client-cert-auth", f"--trusted-ca-file={ca}", *STORE_FLAGS]
    tls = ClientTls(ca=ca, certificate=certificate, key=key)
    with contextlib.ExitStack() as stack:
        group = stack.enter_context(
            MemberGroup(flags=flags, program=contender.server, directory=directory, tls=tls, peer_tls=True, start=False)
        )
        for member in group.members:
            port = stack.enter_context(reserve_port()).getsockname()[1]
            member.set_flag("--listen-client-http-urls", f"https://127.0.0.1:{port}")
        group.start()
        yield Members(group, endpoints, stack)
