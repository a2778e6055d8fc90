"""Runs nginx as a gRPC proxy in front of a member, with its default limits."""

import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftkv.testing import until
from tests.support.programs.processes import START_SECONDS, free_ports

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
    server {{
        listen {endpoint} http2;
        {directives}
        location / {{ grpc_pass {upstream}; }}
    }}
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


@contextlib.contextmanager
def nginx(directory: Path, upstream: str, directives: str = "") -> Iterator[Nginx]:
    """Run a proxy for the endpoint `upstream`. `directives` are added to its server block."""
    (port,) = free_ports(1)
    endpoint = f"127.0.0.1:{port}"
    temporary = " ".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    text = _CONFIGURATION.format(temporary=temporary, endpoint=endpoint, upstream=upstream, directives=directives)
    (directory / "nginx.conf").write_text(text)
    with subprocess.Popen([str(PROGRAM), "-e", "error.log", "-p", str(directory), "-c", "nginx.conf"]) as process:

        def accepts() -> bool:
            assert process.poll() is None, "nginx has exited"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        try:
            until(accepts, "nginx accepts connections", START_SECONDS)
            yield Nginx(endpoint, directory)
        finally:
            process.kill()
