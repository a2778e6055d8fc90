"""The clients of the comparison, which run as processes, and what they report."""

import contextlib
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from tests.interop.survival.survivor import LIBRARIES
from tests.support.load.go_client import SOURCES
from tests.support.programs.balancers import balancer
from tests.support.programs.etcd_build import build_program

GO_SURVIVOR = SOURCES / "survivor"


@dataclass(frozen=True)
class Setup:
    """How a client reaches the cluster."""

    library: str
    members: int = 1
    """Number of members that it knows, or that its proxy knows."""
    proxy: str = ""
    change: tuple[str, str] = ("", "")
    """A part of the guide's settings for the proxy, and its replacement."""

    @property
    def requires_leader(self) -> bool:
        """Whether it has a watch that requires a leader. A proxy's choice of the member must not decide its result."""
        return self.library.startswith(("Go", "grpcio")) and not (self.proxy and self.members > 1)


SETUPS = {
    "Go": Setup("Go", 3),
    "Go, one endpoint": Setup("Go"),
    "Go, few attempts": Setup("Go with few attempts"),
    "Go behind nginx": Setup("Go", 3, "nginx"),
    # Each attempt of a call reaches the same member from a new port.
    "Go behind nginx, one member": Setup("Go", 1, "nginx", ("keepalive 32;", "")),
    "grpcio, round robin": Setup("grpcio", 3),
    "python-etcd3": Setup("python-etcd3"),
    "aetcd": Setup("aetcd"),
    "JSON gateway": Setup("JSON gateway"),
    "raftkv": Setup("raftkv", 3),
    # The client begins on the first member, and must leave it by itself.
    "raftkv behind HAProxy": Setup("raftkv", 3, "haproxy", ("on-marked-down shutdown-sessions", "\nbalance first")),
}


class Report(NamedTuple):
    """A line of a client's output."""

    kind: str
    """`ok`, `event` or `error`."""
    text: str
    phase: int
    """The phase of the fault in which it arrived."""


@dataclass
class Command:
    """A call, watch or lease of a client."""

    phase: int
    """The phase of the fault in which it began."""
    reports: list[Report] = field(default_factory=list)

    @property
    def error(self) -> str:
        """The error that has ended it, or an empty string."""
        return next((one.text for one in self.reports if one.kind == "error"), "")


class Survivor:
    """A running client. `survivor.py` describes its commands."""

    def __init__(self, process: subprocess.Popen[str], phase: Callable[[], int]) -> None:
        self._process = process
        self._phase = phase
        self._commands: list[Command] = []

    def send(self, line: str) -> Command:
        """Start a command. Its reports are added as they arrive."""
        self._commands.append(Command(self._phase()))
        print(len(self._commands) - 1, line, file=self._process.stdin, flush=True)
        return self._commands[-1]

    def read(self) -> None:
        """Collect the reports until the process ends."""
        for line in self._process.stdout or ():
            number, kind, text = line.split(" ", 2)
            self._commands[int(number)].reports.append(Report(kind, text.strip(), self._phase()))


@contextlib.contextmanager
def survivor(name: str, directory: Path, members: Sequence[str], phase: Callable[[], int]) -> Iterator[Survivor]:
    """Run a client of `SETUPS` and its proxy. It begins on the first of `members` (HOST:PORT)."""
    setup, home = SETUPS[name], directory / name.replace(",", "").replace(" ", "-")
    home.mkdir()
    python = [sys.executable, "-P", str(Path(__file__).with_name("survivor.py"))]
    program = python if setup.library in LIBRARIES else [str(build_program(GO_SURVIVOR))]
    with contextlib.ExitStack() as stack:
        endpoints = members[: setup.members]
        if setup.proxy:
            endpoints = [stack.enter_context(balancer(setup.proxy, home, endpoints, *setup.change))]
        command, pipe = [*program, setup.library, ",".join(endpoints)], subprocess.PIPE
        log = stack.enter_context((home / "client.log").open("wb"))
        process = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True))
        running = Survivor(process, phase)
        reader = threading.Thread(target=running.read)
        reader.start()
        stack.callback(reader.join)
        stack.callback(process.kill)
        yield running
