"""raftctl reaches a cluster when etcdctl does: one that is starting, one behind a learner, and one far away."""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.integration.cli.locking import running
from tests.support.certificates import Authority
from tests.support.faults.faulty import answer, faulty, refusing
from tests.support.faults.slow_link import slow_link
from tests.support.programs.etcd_programs import etcd_cluster
from tests.support.programs.in_process import raftctl
from tests.support.programs.processes import cluster, free_ports
from tests.support.programs.raftctl import LONG_TIMEOUTS
from tests.support.programs.servers import KINDS, serve, serve_tls

SHORT = "--command-timeout=1s"
WAITING = {
    f"watch k --rev 1 {SHORT}": b"PUT\n",
    f"lock name {SHORT} -- echo locked": b"locked\n",
    f"elect post me {SHORT}": b"post/",
    f"elect --listen post {SHORT}": b"post/",
    "role add readers": b"Role readers created\n",
    "lease timetolive 7b": b"lease 000000000000007b already expired\n",
    "snapshot save {directory}/s.db": b"Snapshot saved",
}
"""Commands that wait without a limit, and how their output begins."""


def test_commands_wait_for_a_server_that_is_starting(tmp_path: Path) -> None:
    ports = free_ports(2)
    endpoint = f"127.0.0.1:{ports[0]}"
    with contextlib.ExitStack() as stack:
        put = stack.enter_context(running(endpoint, "put", "k", "v", "--command-timeout=3m", "--dial-timeout=1ms"))
        commands = [
            stack.enter_context(running(endpoint, *line.format(directory=tmp_path).split())) for line in WAITING
        ]
        warning = f"Warning: could not connect to {endpoint} (connection refused); still waiting\n"
        for command in commands:
            assert command.process.stderr is not None
            # Under load, the first attempt may end before the connection is refused.
            while (line := command.process.stderr.readline().decode()) != warning:
                assert line.endswith("; still waiting\n")
        with serve("raftkv", tmp_path / "server", ports):
            assert put.end() == (0, b"OK\n", "")
            for command, output in zip(commands, WAITING.values(), strict=True):
                assert command.line().startswith(output)


def test_a_lock_waits_for_a_leader() -> None:
    with faulty(answer(14, "etcdserver: no leader")) as server, running(server.endpoint, "lock", "l", SHORT) as lock:
        assert lock.process.stderr is not None
        while (line := lock.process.stderr.readline()) != b"Warning: etcdserver: no leader; still waiting\n":
            assert line.endswith(b"; still waiting\n")
        with pytest.raises(subprocess.TimeoutExpired):
            lock.process.wait(0.2)


@pytest.mark.parametrize(
    ("line", "variables", "status"),
    [
        ("user list --command-timeout 300ms", {}, 1),
        ("user list", {"ETCDCTL_COMMAND_TIMEOUT": "300ms"}, 1),
        ("get k --user root:s3cret --dial-timeout 300ms --command-timeout 1h", {}, 2),
        ("watch k --user root:s3cret --dial-timeout 300ms", {}, 2),
    ],
)
def test_flags_limit_the_wait(line: str, variables: dict[str, str], status: int) -> None:
    with refusing() as dead:
        result = raftctl("--endpoints", dead, *line.split(), **variables)
    assert (result.status, result.stderr.splitlines()[-1]) == (status, f"Error: could not connect to {dead}")


@pytest.mark.parametrize("kind", KINDS)
def test_a_learner_may_be_the_first_endpoint(kind: str, tmp_path: Path) -> None:
    with (cluster if kind == "raftkv" else etcd_cluster)(tmp_path, 1) as members:
        voter = members.members[0].endpoint
        learner = members.add_member(learner=True).endpoint
        with Client(learner, timeout=60) as client:
            assert client.admin.status().is_learner
        both = f"{learner},{voter}"
        for line, output in {
            "put k v": b"OK\n",
            "get k": b"k\nv\n",
            "get k --stream": b"k\nv\n",
            "lease grant 60": b"lease ",
            "lease keep-alive 7b": b"lease 000000000000007b expired",
            "lock name echo locked": b"locked\n",
            "member list": b"",
            "user add ann:s3cret": b"User ann created\n",
            "get k --user ann:s3cret": b"k\nv\n",
            "compaction 2": b"compacted revision 2\n",
        }.items():
            result = raftctl("--endpoints", both, *LONG_TIMEOUTS, *line.split())
            assert (result.status, result.stderr) == (0, ""), line
            assert result.stdout.startswith(output)
        with running(both, "watch", "k", "--rev", "2") as watch:
            assert watch.line() == b"PUT\n"
        alone = raftctl("--endpoints", learner, *LONG_TIMEOUTS, "put", "k", "v")
        assert alone == (1, b"", "Error: etcdserver: rpc not supported for learner\n")
        # Without another endpoint, there is nothing to wait for.
        for line, status in {"watch k": 5, "elect --listen name": 1, "lock name": 1}.items():
            alone = raftctl("--endpoints", learner, SHORT, *line.split())
            assert alone.status == status, line
            assert "etcdserver: rpc not supported for learner\n" in alone.stderr


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, tuple[str, ...]]]:
    """A member with TLS, and the flags with which raftctl is accepted."""
    directory = tmp_path_factory.mktemp("tls")
    authority = Authority(directory / "ca")
    certificate, key = map(str, authority.issue("me"))
    with serve_tls(directory / "member", authority) as endpoint:
        yield endpoint, ("--cacert", str(authority.file), "--cert", certificate, "--key", key)


@pytest.mark.parametrize(("round_trip", "flags"), [(0.3, ()), (0.3, ("--insecure-skip-tls-verify",))])
def test_tls_works_across_a_slow_link(
    secured: tuple[str, tuple[str, ...]], round_trip: float, flags: tuple[str, ...]
) -> None:
    endpoint, files = secured
    # The first handshake must succeed. Without verification, another one fetches the certificate before.
    with slow_link(endpoint, round_trip, connections=1 + len(flags)) as far:
        assert raftctl("--endpoints", far, *files, *flags, *LONG_TIMEOUTS, "put", "k", "v") == (0, b"OK\n", "")


def test_tls_works_across_a_slow_link_with_the_default_limits(secured: tuple[str, tuple[str, ...]]) -> None:
    endpoint, files = secured
    with slow_link(endpoint, 0.3) as one, slow_link(endpoint, 0.3) as two:
        assert raftctl("--endpoints", f"{one},{two}", *files, "get", "none", "--consistency=s") == (0, b"", "")
