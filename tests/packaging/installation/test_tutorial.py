"""A newcomer who has only the wheel types the commands of docs/tutorial.md and docs/guides/members.md into bash."""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import until
from tests.support.installation import environment, pins
from tests.support.lost_cluster import archived, shorten_silences
from tests.support.paths import ROOT

BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
VARYING = re.compile(r"[\d.]+(?:[mµ]?s| kB)\b| +\(?[0-9a-f]{12,16}\b|\d{10,}")
"""Durations, sizes, IDs and the revisions of a restore."""
ENDED = "the command has ended"


def commands(page: str) -> list[tuple[str, str | None]]:
    """Return the commands of a page, with their output if the page shows it."""
    found: list[tuple[str, str | None]] = []
    for kind, block in BLOCK.findall((ROOT / "docs" / page).read_text()):
        assert kind in ("sh", "console"), f"this block would not be run:\n{block}"
        if kind == "sh":
            found.append((block, None))
        else:
            found += [part.partition("\n")[::2] for part in f"\n{block.rstrip()}".split("\n$ ")[1:]]
    return found


def free_port_prefix() -> str:
    """Return three digits to replace the 237 in the pages' ports, 23700 to 23711, so that all of them are free."""
    # These ports are below the ephemeral ones. The order is not seeded, because concurrent runs need different ports.
    for prefix in random.SystemRandom().sample(range(130, 220), 90):
        with contextlib.suppress(OSError):
            for offset in range(12):
                socket.create_server(("127.0.0.1", prefix * 100 + offset)).close()
            return str(prefix)
    raise AssertionError("no twelve consecutive ports are free")


class Shell:
    """One session of bash, in which free ports replace those of the pages."""

    def __init__(self, directory: Path) -> None:
        self.port_prefix = free_port_prefix()
        constraints = directory.parent / "constraints"
        constraints.write_text("\n".join(pins("dev")))
        variables = environment(
            # The first python3 is that of the tests. Their raftkv and raftctl must not be found.
            PATH=os.pathsep.join((os.path.dirname(os.path.realpath(sys.executable)), os.defpath)),
            PIP_CONSTRAINT=str(constraints),
            PIP_NO_COMPILE="0",  # pip reads this as the value of --compile.
            RAFTCTL_COMMAND_TIMEOUT="60s",
        )
        self._process = subprocess.Popen(
            ["bash"],
            cwd=directory,
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )

    def with_free_ports(self, text: str) -> str:
        return re.sub(r"\b237(?=\d\d\b)", self.port_prefix, text)

    def run(self, command: str) -> str:
        """Run a command, and return its output. It fails if its last part does."""
        command = self.with_free_ports(command)
        print("$", command)
        self._process.stdin.write(f'{command}\necho "{ENDED} $?"\n')
        self._process.stdin.flush()
        output = ""
        while ENDED not in (line := self._process.stdout.readline()):
            assert line, f"bash has exited:\n{output}"
            output += line
        print(output, end="")
        assert line == f"{ENDED} 0\n", output + line
        return output.rstrip("\n")

    def close(self) -> None:
        with self._process:
            os.killpg(self._process.pid, signal.SIGKILL)


@pytest.fixture
def shell(pure_wheel: Path, tmp_path: Path) -> Iterator[Shell]:
    directory = tmp_path / "tutorial"
    directory.mkdir()
    shutil.copy(pure_wheel, directory)
    with contextlib.closing(Shell(directory)) as opened:
        yield opened


def is_archived(shell: Shell) -> bool:
    spans = json.loads(shell.run('raftctl backup list "file://$PWD/archive" -w json'))["spans"]
    with Client(f"127.0.0.1:{shell.port_prefix}00", timeout=60) as client:
        return bool(spans) and spans[-1]["last"]["revision"] == client.range("any").revision


def prepared_restore(shell: Shell, command: str) -> str:
    """Shorten the wait of a restore. If a busy machine has made the time inexact, use the revision, as a reader
    would."""
    url = shell.run('echo "file://$PWD/archive"')
    shorten_silences(url)
    if "Choose a revision instead" in shell.run(f"raftctl backup export {url} probe.db --time $BEFORE || true"):
        return command.replace("--restore-time $BEFORE", f"--restore-rev {archived(url, 1).last.revision - 1}")
    return command


@pytest.mark.timeout(600)
def test_the_newcomers_path(shell: Shell) -> None:
    *tutorial, stop = commands("tutorial.md")
    for command, printed in (*tutorial, *commands("guides/members.md"), stop):
        # A reader needs longer for the text before this command than the archive does for the last change.
        if "mkdir old" in command:
            until(lambda: is_archived(shell), "the archive has every change")
        if "--restore-from" in command:
            command = prepared_restore(shell, command)
        output = shell.run(command)
        if printed is not None:
            assert VARYING.sub("…", output) == VARYING.sub("…", shell.with_free_ports(printed)), command
    assert shell.run("jobs -r") == ""
    assert shell.run("! grep Traceback *.log") == ""
