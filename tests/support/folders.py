"""Runs `raftctl cluster`, and members from its folders."""

import contextlib
import sys
from collections.abc import Iterator
from pathlib import Path

from raftkv.client import Client
from raftkv.supervision.program import spawn
from raftkv.testing import until
from tests.support.guides import free_port_prefix
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result, environment
from tests.support.programs.zygote import raftctl


def manage(directory: Path, *arguments: str) -> Result:
    """Run a command of `raftctl cluster`, which may fail."""
    return raftctl("cluster", *arguments, f"--dir={directory}", *LONG_TIMEOUTS)


def prepare(directory: Path, members: str) -> Path:
    """Run `raftctl cluster init`, and return `directory`."""
    done = manage(directory, "init", members)
    assert done.status == 0, done.stderr
    return directory


def on_loopback(*names: str, host: str = "127.0.0.1") -> str:
    """Return a list of up to six members with free ports."""
    prefix = free_port_prefix()
    return ",".join(f"{name}={host}:{prefix}{2 * number:02}" for number, name in enumerate(names))


@contextlib.contextmanager
def sole_member(directory: Path, *more: str) -> Iterator[Client]:
    """Prepare and run a cluster of one in `directory`, with `more` flags, and yield a client of root."""
    prepare(directory, on_loopback("a"))
    flags = f"--config-file={directory}/members/a/raftkv.yaml", f"--data-dir={directory}/data", *more
    with (directory / "log").open("wb") as log:
        process = spawn([sys.executable, "-m", "raftkv", *flags], environment(), log)
    try:
        with Client(credentials=directory / "users/root", timeout=CALL_SECONDS) as client:
            until(lambda: client.count() == 0, "the member serves")
            yield client
    finally:
        process.kill()
        process.wait()
