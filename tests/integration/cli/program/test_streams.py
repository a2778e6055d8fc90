"""With unusual standard streams, output is complete or the exit status is not 0, and there is no traceback."""

import asyncio
import io
import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from raftkv.system.stdio import run_command
from raftkv.testing import InProcessMember, until
from tests.support.programs.in_process import raftctl
from tests.support.programs.raftctl import BOUND_SECONDS, environment

VALUE = b"v" * 500_000
FULL = "could not write to standard output: no space left on device\n"
CLOSED = "could not write to standard output: it is closed\n"


@pytest.fixture(scope="module")
def variables() -> Iterator[dict[str, str]]:
    with InProcessMember() as member:
        member.client(timeout=60).put("large", VALUE)
        yield environment(**member.environment, RAFTCTL_COMMAND_TIMEOUT="60s", RAFTCTL_DIAL_TIMEOUT="60s")


def start(line: str, variables: dict[str, str], **streams: int) -> subprocess.Popen[bytes]:
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
    return subprocess.Popen(["sh", "-c", f'exec "$0" -m {line}', sys.executable], env=variables, **streams)


@pytest.mark.parametrize(
    ("line", "status", "errors"),
    [
        ("raftctl --help >/dev/full", 1, f"Error: {FULL}"),
        ("raftctl version >&-", 1, f"Error: {CLOSED}"),
        ("raftctl version <&- 2>&-", 0, ""),
        ("raftctl help nothing 2>/dev/full", 1, ""),
        ("raftctl get large >/dev/full", 1, f"Error: {FULL}"),
        ("raftctl get 2>&-", 128, ""),
        ("raftctl watch large --rev 1 >&-", 1, f"Error: {CLOSED}"),
        ("raftctl lock name >/dev/full", 1, f"Error: {FULL}"),
        ("raftctl put key <&-", 1, "Error: could not read standard input: it is closed\n"),
        ("raftkv --version >&-", 1, f"raftkv: {CLOSED}"),
        ("raftkv sim --help >/dev/full", 1, f"raftkv: {FULL}"),
        ("raftkv cluster --help >/dev/full", 1, f"raftkv: {FULL}"),
    ],
)
def test_a_failed_stream_is_reported(variables: dict[str, str], line: str, status: int, errors: str) -> None:
    with start(line, variables) as process:
        printed = process.communicate(timeout=BOUND_SECONDS)[1].decode()
    assert (process.returncode, printed) == (status, errors)


def test_a_password_in_another_encoding_is_refused() -> None:
    password, add = "sécret".encode("latin-1"), ("--endpoints=127.0.0.1:1", "user", "add")
    error = "Error: the password on standard input is not in the encoding UTF-8: save it as UTF-8\n"
    assert raftctl(*add, "name", "--interactive=false", stdin=password + b"\n") == (128, b"", error)
    error = "Error: a name, password or URL is not valid UTF-8: convert it with iconv\n"
    assert raftctl(*add, f"name:{password.decode(errors='surrogateescape')}").stderr == error


def test_a_closed_pipe_ends_a_command_that_writes_in_a_thread(variables: dict[str, str]) -> None:
    with start("raftctl watch -i", variables) as process:
        process.stdout.close()
        process.stdin.write(b"watch large --rev 1\n")
        process.stdin.flush()
        assert (process.wait(BOUND_SECONDS), process.stderr.read()) == (-signal.SIGPIPE, b"")


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_non_blocking_pipe_receives_everything(variables: dict[str, str], unbuffered: str) -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with start("raftctl get large", variables | {"PYTHONUNBUFFERED": unbuffered}, stdout=writing) as process:
        with open(reading, "rb") as pipe, open(writing, "wb") as unused:
            until(lambda: not select.select([], [unused], [], 0)[1], "the pipe is full")
            unused.close()
            assert pipe.read() == b"large\n" + VALUE + b"\n"
        assert process.wait(BOUND_SECONDS) == 0


class Reluctant(io.BytesIO):
    """Is not ready at every second call, transfers one byte at the others, and cannot be selected."""

    ready = True

    def write(self, data: bytes) -> int | None:
        self.ready = not self.ready
        return super().write(data[:1]) if self.ready else None

    def readinto(self, buffer: memoryview) -> int | None:
        self.ready = not self.ready
        return super().readinto(memoryview(buffer)[:1]) if self.ready else None


@pytest.mark.parametrize("encoding", ["ascii", "utf-16"])
def test_partial_transfers_are_completed_in_any_encoding(monkeypatch: pytest.MonkeyPatch, encoding: str) -> None:
    data, output = "é\n".encode() + b"\xff", Reluctant()
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(Reluctant(data), encoding))
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(output, encoding))
    assert run_command(lambda: print(sys.stdin.read(), end="") or 0, prefix="") == 0
    assert output.getvalue() == data


def test_a_failure_in_a_task_group_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    async def command() -> None:
        async with asyncio.TaskGroup():
            print("lost")

    with pytest.MonkeyPatch.context() as patch, asyncio.Runner() as runner:
        patch.setattr(sys, "stdout", None)
        assert run_command(lambda: runner.run(command()), prefix="") == 1
    assert capsys.readouterr().err == CLOSED


def test_no_file_gets_a_closed_standard_descriptor() -> None:
    script = "import os, raftkv.system.stdio as s; os._exit(s.run_command(lambda: os.open(os.devnull, 0), prefix=''))"
    command = ["sh", "-c", 'exec "$0" -c "$1" <&- >&- 2>&-', sys.executable, script]
    assert subprocess.run(command, env=environment(), timeout=BOUND_SECONDS).returncode == 3
