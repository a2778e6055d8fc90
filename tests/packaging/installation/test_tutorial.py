"""A newcomer who has only a clone types the commands of docs/tutorial.md into bash.

Guarantees: working-examples.
"""

import contextlib
import json
import os
import re
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import until
from tests.support.builders.lost_cluster import archived, shorten_silences
from tests.support.builders.sample_registry import SAMPLE
from tests.support.guides import Shell, commands
from tests.support.programs.installation import copy_sources, environment, pins

VARYING = re.compile(r"[\d.]+(?:[mµ]?s| kB)\b| +\(?[0-9a-f]{12,16}\b|\d{10,}")
"""Durations, sizes, IDs and the revisions of a restore."""


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    directory = tmp_path / "tutorial"
    directory.mkdir()
    copy_sources(tmp_path / "raftkv")
    shutil.copytree(SAMPLE.parent, tmp_path / "raftkv/examples")
    constraints = directory.parent / "constraints"
    constraints.write_text("\n".join(pins("dev")))
    variables = environment(
        # The first Python is that of the tests. Their raftkv and raftctl must not be found.
        PATH=os.pathsep.join((os.path.dirname(os.path.realpath(sys.executable)), os.defpath)),
        PIP_CONSTRAINT=str(constraints),
        PIP_NO_COMPILE="0",  # pip reads this as the value of --compile.
        RAFTCTL_COMMAND_TIMEOUT="60s",
    )
    with contextlib.closing(Shell(directory, variables)) as opened:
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
    for command, printed in commands("tutorial.md"):
        # A reader needs longer for the text before this command than the archive does for the last change.
        if "mkdir old" in command:
            until(lambda: is_archived(shell), "the archive has every change")
        if "--restore-from" in command:
            command = prepared_restore(shell, command)
        output = shell.run(command)
        if "pip install" in command:
            # Otherwise each of the five members would compile the same modules.
            shell.run("python -c 'import raftkv.main, raftkv.serve'")
        if "-w table" in command:
            assert "IS LEADER" in output
            assert max(map(len, output.splitlines())) <= 120, output
        if printed is not None:
            assert VARYING.sub("…", output) == VARYING.sub("…", shell.with_free_ports(printed)), command
    assert shell.run("jobs -r") == ""
    assert shell.run("! grep Traceback *.log") == ""
