"""Finding the processes of an embedded member, and running applications that embed one."""

import contextlib
import http.client
import os
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from raftkv.embed import EmbeddedMember
from raftkv.supervision.run_directory import RunDirectory
from raftkv.testing import until
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, free_ports

_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def member(data: Path, peers: dict[str, str] | None = None, name: str = "a", **options: Any) -> EmbeddedMember:
    defaults: dict[str, Any] = {"grace": 0, "timeout": START_SECONDS, "client_options": {"timeout": CALL_SECONDS}}
    return EmbeddedMember(name, data, peers, **defaults | options)


def three_peers() -> dict[str, str]:
    return {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}


def runs_with(data: Path, word: str) -> bool:
    """Return whether the member is ready, and has this word in its command line."""
    with contextlib.suppress(OSError, IndexError):
        directory, pid = RunDirectory.of(data), member_pids(data)[-1]
        forked = directory.path / f"{pid}.cmdline"
        command = (forked if forked.exists() else Path(f"/proc/{pid}/cmdline")).read_text()
        return word in command and is_alive(pid) and not directory.problem("/readyz")
    return False


def is_supervised(data: Path) -> bool:
    directory = RunDirectory.of(data)
    return directory.supervisor.exists() and directory.is_supervised()


def supervisor_pid(data: Path) -> int:
    return int(RunDirectory.of(data).supervisor.read_text())


def member_pids(data: Path) -> list[int]:
    """Return the PID of each start of the member, in order."""
    return [int(pid) for pid in re.findall(r"with PID (\d+)", RunDirectory.of(data).log.read_text())]


def is_alive(pid: int) -> bool:
    """Return whether a process runs. A zombie does not."""
    return Path(f"/proc/{pid}/exe").exists()


def wait_until_ended(data: Path) -> None:
    until(lambda: not is_supervised(data) and not any(map(is_alive, member_pids(data))), "the member has ended")


def application(
    directory: Path, *arguments: str, **variables: str
) -> contextlib.AbstractContextManager[subprocess.Popen[bytes]]:
    """Run Python with `process_group`."""
    return process_group(directory, [sys.executable, *arguments], (), **variables)


@contextlib.contextmanager
def process_group(
    directory: Path, command: Sequence[str], fds: Sequence[int] = (), **variables: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command in `directory`, in a process group that is killed at the end. Its output goes to pytest."""
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, (os.getenv("PYTHONPATH"), str(ROOT))))}
    environment |= variables
    with subprocess.Popen(command, cwd=directory, env=environment, pass_fds=fds, process_group=0) as process:
        try:
            yield process
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def request(port: int, path: str = "/", method: str = "GET", seconds: float = CALL_SECONDS) -> bytes | None:
    """Return the body of a successful response, or None after any failure."""
    sent = urllib.request.Request(f"http://127.0.0.1:{port}{path}", method=method)
    try:
        with _DIRECT.open(sent, timeout=seconds) as response:
            return bytes(response.read())
    except urllib.error.HTTPError as error:
        error.close()
    except OSError, http.client.HTTPException:
        pass
    return None
