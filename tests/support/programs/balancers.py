"""Runs HAProxy, nginx, Caddy or Traefik in front of members, with the settings in deploy/balancers."""

import contextlib
import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest

from raftkv.testing import until
from tests.support.pages import page_if_served
from tests.support.paths import ROOT
from tests.support.programs import nginx
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, free_ports, wait_accepting

_PATH = os.pathsep.join((str(CACHE / "traefik-3.7.1/bin"), os.environ.get("PATH", ""), "/usr/sbin"))
PROGRAMS = {name: shutil.which(name, path=_PATH) for name in ("haproxy", "nginx", "caddy", "traefik")}


def needs(name: str) -> pytest.MarkDecorator:
    """Return the mark of a test that runs one of `PROGRAMS`."""
    return pytest.mark.skipif(PROGRAMS[name] is None, reason=f"{name} is not installed: run .ci/install")


def _settings(file: str, port: int, members: Sequence[str]) -> str:
    """Return a file of deploy/balancers, with the addresses of the test."""
    lines = []
    for line in (ROOT / "deploy/balancers" / file).read_text().splitlines(keepends=True):
        if "10.0.0.1:2379" in line:
            lines += [line.replace("m1", f"m{n}").replace("10.0.0.1:2379", one) for n, one in enumerate(members, 1)]
        elif not re.search(r"10\.0\.0\.[23]:", line):
            lines.append(line.replace("10.0.0.9", "127.0.0.1").replace(":2379", f":{port}"))
    return "".join(lines)


def _command(name: str, directory: Path, settings: Callable[[str], str]) -> list[str]:
    """Write the configuration, and return the program's arguments."""
    if name == "nginx":
        return nginx.configure(directory, settings("nginx.conf"))
    if name == "haproxy":
        # By default, it sizes its tables by the limit of open files, which may be a billion.
        (directory / "haproxy.cfg").write_text("global\n    maxconn 400\n" + settings("haproxy.cfg"))
        return ["-db", "-f", "haproxy.cfg"]
    if name == "caddy":
        # The port of its administration API is fixed.
        (directory / "Caddyfile").write_text(settings("Caddyfile").replace("{", "{\nadmin off", 1))
        return ["run"]
    (directory / "traefik-routes.yaml").write_text(settings("traefik-routes.yaml"))
    (flags,) = re.findall(r"^#   traefik (.*)", settings("traefik-routes.yaml"), re.MULTILINE)
    return [*shlex.split(flags), "--global.checkNewVersion=false"]


def _forwards(endpoint: str) -> bool:
    return page_if_served(f"http://{endpoint}/version", CALL_SECONDS) is not None


@contextlib.contextmanager
def balancer(name: str, directory: Path, members: Sequence[str], without: str = "", instead: str = "") -> Iterator[str]:
    """Run one of `PROGRAMS` in front of running members (HOST:PORT), and yield its endpoint.

    The text `without` in its settings becomes `instead`. Its files, such as `output.log`, are in `directory / name`.
    """
    (port,) = free_ports(1)
    endpoint, home = f"127.0.0.1:{port}", directory / name
    home.mkdir(exist_ok=True)
    arguments = _command(name, home, lambda file: _settings(file, port, members).replace(without, instead))
    command = [str(PROGRAMS[name]), *arguments]
    with (
        (home / "output.log").open("wb") as log,
        subprocess.Popen(command, cwd=home, env={"HOME": str(home)}, stdout=log, stderr=log) as process,
    ):
        try:
            wait_accepting(process, port)
            if name == "traefik":
                until(lambda: _forwards(endpoint), "Traefik has read its routes", START_SECONDS)
            yield endpoint
        finally:
            process.kill()
