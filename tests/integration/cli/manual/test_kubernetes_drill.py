"""The drill of docs/kubernetes.md, with a real member and the sample.

Guarantees: working-examples.
"""

import contextlib
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.guides import Shell, commands
from tests.support.paths import ROOT
from tests.support.programs import stand_in
from tests.support.programs.raftctl import environment

(START, _), *STEPS = commands("kubernetes.md", "A drill")


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """Yield a shell in which the drill's member runs, with the sample."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    path = stand_in.search_path(os.path.dirname(sys.executable), os.environ["PATH"])
    with contextlib.closing(Shell(tmp_path, environment(PATH=path))) as shell:
        shell.run(START)
        yield shell


def test_the_drill_brings_back_every_key(shell: Shell) -> None:
    read = "raftctl get /registry --prefix -w json | grep -o 'kvs.*'"
    before = shell.run(read)
    *steps, (stop, _) = STEPS
    for command, shown in steps:
        printed = shell.run(command)
        if shown:
            assert printed == shown
    assert shell.run(read) == before
    shell.run(stop)
