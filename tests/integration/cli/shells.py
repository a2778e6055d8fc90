"""Runs bash scripts in which `ctl` is raftctl or etcdctl, optionally on a pseudo-terminal."""

import contextlib
import os
import pty
import select
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.programs.raftctl import BOUND_SECONDS, ETCDCTL, environment


def install(tool: str, directory: Path) -> Path:
    """Create the program `ctl` in a directory. For raftctl, it is the script that an installer would write."""
    program = directory / "ctl"
    if tool == "etcdctl":
        program.symlink_to(ETCDCTL)
    else:
        module, name = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"][tool].split(":")
        program.write_text(f"#!{sys.executable}\nfrom {module} import {name}\n{name}()\n")
        program.chmod(0o755)
    return program


class Script:
    """A running script in a session of its own. Its standard output and error are read together."""

    def __init__(self, process: subprocess.Popen[bytes], output: int, source: int) -> None:
        self.process = process
        self._output = output
        self._input = source
        self.printed = ""

    def _read(self) -> bool:
        assert select.select([self._output], [], [], BOUND_SECONDS)[0], f"silent after {self.printed!r}"
        try:
            data = os.read(self._output, 1 << 16)
        except OSError:
            # Reading from a terminal whose other end is closed is an error.
            data = b""
        self.printed += data.decode().replace("\r", "")
        return bool(data)

    def until(self, text: str) -> None:
        """Wait until the output contains a text."""
        while text not in self.printed:
            assert self._read(), f"ended after {self.printed[-2000:]!r}"

    def type(self, text: str) -> None:
        """Write to the script's input."""
        os.write(self._input, text.encode())

    def end(self) -> tuple[int, str]:
        """Return the status and the output, once all processes have closed it."""
        while self._read():
            pass
        return self.process.wait(BOUND_SECONDS), self.printed


@contextlib.contextmanager
def bash(text: str, directory: Path, endpoint: str, *, terminal: bool = False) -> Iterator[Script]:
    """Run a script in the directory of `install`, and finally kill its process group."""
    variables = environment(
        PATH=f"{directory}:{os.environ['PATH']}", ETCDCTL_ENDPOINTS=endpoint, ETCDCTL_COMMAND_TIMEOUT="60s"
    )
    if terminal:
        output, stdout = source, stdin = pty.openpty()
        # The first terminal that the leader of a session opens becomes its controlling terminal.
        text = f"exec <>{os.ttyname(stdin)}\n{text}"
    else:
        (output, stdout), (stdin, source) = os.pipe(), os.pipe()
    process = subprocess.Popen(
        ["bash", "-c", text],
        stdin=stdin,
        stdout=stdout,
        stderr=stdout,
        cwd=directory,
        env=variables,
        start_new_session=True,
    )
    for descriptor in {stdin, stdout}:
        os.close(descriptor)
    try:
        yield Script(process, output, source)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        for descriptor in {output, source}:
            os.close(descriptor)
