"""Runs nginx as a gRPC proxy in front of a member, with its default limits."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.support.programs.processes import free_ports, wait_accepting

# Debian installs it outside the PATH of ordinary users.
PROGRAM = shutil.which("nginx", path=f"{os.environ.get('PATH', '')}{os.pathsep}/usr/sbin")
required = pytest.mark.skipif(PROGRAM is None, reason="nginx is not installed")

_CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    log_format calls '$connection $uri';
    access_log calls.log calls;
    {temporary}
    {servers}
}}
"""


@dataclass(frozen=True)
class Nginx:
    """A running proxy."""

    endpoint: str
    directory: Path

    def connections(self, method: str) -> list[int]:
        """Return the number of the client's connection for each call of a method that has ended."""
        calls = [line.split() for line in (self.directory / "calls.log").read_text().splitlines()]
        return [int(call[0]) for call in calls if call[-1].endswith(f"/{method}")]

    def errors(self) -> str:
        """Return the error log."""
        return (self.directory / "error.log").read_text()


def configure(directory: Path, servers: str) -> list[str]:
    """Write a configuration with `servers` in its `http` block, and return the arguments that run it."""
    temporary = " ".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(_CONFIGURATION.format(temporary=temporary, servers=servers))
    return ["-e", "error.log", "-p", str(directory), "-c", "nginx.conf"]


@contextlib.contextmanager
def nginx(directory: Path, upstream: str, directives: str = "") -> Iterator[Nginx]:
    """Run a proxy for the endpoint `upstream`. `directives` are added to its server block."""
    (port,) = free_ports(1)
    endpoint = f"127.0.0.1:{port}"
    server = f"server {{ listen {endpoint} http2; {directives} location / {{ grpc_pass {upstream}; }} }}"
    with subprocess.Popen([str(PROGRAM), *configure(directory, server)]) as process:
        try:
            wait_accepting(process, port)
            yield Nginx(endpoint, directory)
        finally:
            process.kill()
