"""`raftkv cluster` runs real members, keeps their data, and leaves none of them running."""

import contextlib
import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import Ports, layout, until
from raftkv.testing.addresses import LOOPBACK
from tests.integration.cli.raftkv_command import BOUND_SECONDS, COMMAND, environment
from tests.support.programs import zygote
from tests.support.programs.processes import CALL_SECONDS, Process, consecutive_ports
from tests.support.users import PASSWORD, set_up


@pytest.fixture
def port() -> Iterator[int]:
    """The first of ten consecutive ports."""
    with consecutive_ports(10) as first:
        yield first


class Command:
    """A running `raftkv cluster` whose members are ready."""

    def __init__(self, process: subprocess.Popen[bytes], output: Path) -> None:
        self.process = process
        self.output = output.read_text
        self.endpoints = self.wait_for(r"export RAFTCTL_ENDPOINTS=(\S+)\n(?s:.*)Ctrl-C stops")[1]
        self.pids = [int(pid) for pid in re.findall(r"^  m\d .* PID (\d+)$", self.output(), re.MULTILINE)]

    def wait_for(self, pattern: str) -> re.Match[str]:
        def printed() -> re.Match[str] | None:
            assert self.process.poll() is None, self.output()
            return re.search(pattern, self.output(), re.MULTILINE)

        return until(printed, f"{pattern} is printed")

    def client(self, **options: str) -> Client:
        return Client(self.endpoints, timeout=CALL_SECONDS, dial_timeout=CALL_SECONDS, **options)

    def end(self, number: signal.Signals) -> int:
        self.process.send_signal(number)
        return self.process.wait(BOUND_SECONDS)


@contextlib.contextmanager
def started(directory: Path, *arguments: object) -> Iterator[Command]:
    command = [*COMMAND, "cluster", *map(str, arguments)]
    with (
        (directory / "output").open("wb") as output,
        subprocess.Popen(command, cwd=directory, env=environment(), stdout=output, stderr=output) as process,
    ):
        try:
            yield Command(process, directory / "output")
        finally:
            process.kill()


def refusal(directory: Path, *arguments: object) -> tuple[int, str]:
    with contextlib.chdir(directory):
        done = zygote.run(["raftkv", "cluster", *map(str, arguments)], environment(), preload=Process.preload)
    assert "Traceback" not in done.stderr
    return done.status, done.stdout.decode() + done.stderr


def alive(pids: list[int]) -> list[int]:
    return [pid for pid in pids if Path(f"/proc/{pid}/exe").exists()]


def test_the_members_serve_and_are_stopped_by_ctrl_c(tmp_path: Path, port: int) -> None:
    with started(tmp_path, "--members", 2, "--port", port) as two:
        assert two.endpoints == ",".join(f"{LOOPBACK}:{port + 2 * number}" for number in range(2))
        with two.client() as client:
            members = client.admin.members(linearizable=True)
        assert sorted(member.name for member in members) == ["m0", "m1"]
        assert len(alive(two.pids)) == 2
        assert "The member is restarted after 10 seconds." in two.output()
        assert two.end(signal.SIGINT) == 0
        assert not alive(two.pids)
        assert sorted(re.findall(r"^(m\d) \| .* stopped$", two.output(), re.MULTILINE)) == [f"m{n}" for n in range(2)]


def test_a_second_run_continues_with_the_data_and_refuses_another_layout(tmp_path: Path, port: int) -> None:
    with started(tmp_path, "--members", 1, "--port", port, "--", "--bcrypt-cost", 4) as first:
        with first.client() as client:
            client.put("kept", "value")
            set_up(client)
        assert first.end(signal.SIGTERM) == 0
    status, message = refusal(tmp_path, "--members", 3)
    assert (status, "holds a cluster with --members 1, not 3: omit --members" in message) == (1, True)
    status, message = refusal(tmp_path, "--port", port + 2)
    assert (status, f"starts at port {port}, not {port + 2}: omit --port" in message) == (1, True)
    with started(tmp_path) as second:
        with second.client(user="root", password=PASSWORD) as client:
            assert client.get("kept").value == b"value"
        assert second.end(signal.SIGHUP) == 0
        assert len(re.findall(r"^m0 \| .* stopped$", second.output(), re.MULTILINE)) == 1, "only this run is printed"


def test_a_killed_leader_is_restarted_and_no_member_outlives_the_command(tmp_path: Path, port: int) -> None:
    with started(tmp_path, "--port", port, "--restart-after", 2, "--", "--election-timeout", 10001) as three:
        assert len(three.pids) == 3
        assert "10001" in Path(f"/proc/{three.pids[2]}/cmdline").read_text()
        endpoints = three.endpoints.split(",")
        with three.client() as client:
            statuses = [client.admin.status(endpoint) for endpoint in endpoints]
        (leader,) = (number for number, status in enumerate(statuses) if status.member_id == status.leader_id)
        endpoint, killed_at = endpoints.pop(leader), time.monotonic()
        os.kill(three.pids[leader], signal.SIGKILL)
        with Client(endpoints, timeout=CALL_SECONDS) as others:
            revision = until(lambda: others.put("key", "value"), "a write succeeds")
        restarted = int(three.wait_for(rf"^m{leader} \| restarted with PID (\d+)\n")[1])
        assert time.monotonic() - killed_at >= 2
        with Client(endpoint, timeout=CALL_SECONDS) as old:
            assert until(lambda: old.get("key"), "the old leader has caught up").revision == revision
        three.wait_for(rf"(?s)^m{leader} \| restarted.*^m{leader} \| [^\n]*clients on")
        assert alive([restarted])
        three.end(signal.SIGKILL)
    until(lambda: not alive([*three.pids, restarted]), "all members have ended")


def test_a_busy_port_is_named_and_nothing_is_created(tmp_path: Path, port: int) -> None:
    with socket.create_server((LOOPBACK, port + 3)):
        status, message = refusal(tmp_path, "--port", port)
    assert status == 1
    assert f"port {port + 3} (address already in use): stop the program there, or choose other ports" in message
    assert not list(tmp_path.iterdir())


def test_a_failed_first_start_shows_the_reason_and_does_not_fix_the_layout(tmp_path: Path, port: int) -> None:
    status, message = refusal(tmp_path, "--members", 1, "--port", port, "--", "--snapshot-cuont", 1)
    assert status == 1
    assert re.search(r"^m0 \| .*--snapshot-cuont", message, re.MULTILINE)
    assert len(layout.claim(tmp_path / "cluster", 5, port)) == 5


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("--members", 0), "'--members': 0 is not in the range 1<=x<=9"),
        (("--", "--name=a"), "--name=a is set for each member by this command"),
    ],
)
def test_invalid_arguments_are_explained(tmp_path: Path, arguments: tuple[object, ...], words: str) -> None:
    status, message = refusal(tmp_path, *arguments)
    assert (status, words in message) == (2, True), message


def test_a_directory_with_other_files_is_refused(tmp_path: Path, port: int) -> None:
    (tmp_path / "member").mkdir()
    with pytest.raises(layout.LayoutError, match="not from `raftkv cluster`: choose another --data-dir"):
        layout.claim(tmp_path, None, port)
    (tmp_path / layout.LAYOUT_FILE).write_text("[{")
    with pytest.raises(layout.LayoutError, match="is damaged"):
        layout.claim(tmp_path, None, port)


def test_the_default_ports_begin_with_those_of_docker_compose() -> None:
    assert layout.ports_of(5, None) == [Ports(port, port + 1) for port in (2379, 22379, 32379, 32381, 32383)]
    assert len(layout.ports_of(layout.MAX_MEMBERS, None)) == layout.MAX_MEMBERS
    assert layout.ports_of(layout.MAX_MEMBERS, layout.MAX_FIRST_PORT)[-1].peer == 65535
