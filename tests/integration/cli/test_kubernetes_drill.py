"""The drill of docs/kubernetes.md, and the page's output formats.

Guarantees: working-examples.
"""

import contextlib
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support.guides import Shell, commands
from tests.support.paths import ROOT
from tests.support.programs.raftctl import environment

(START, _), *STEPS = commands("kubernetes.md", "A drill")


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    """Yield a shell in which the drill's member runs, with the sample."""
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    with contextlib.closing(Shell(tmp_path, environment(PATH=path))) as shell:
        shell.run(START)
        yield shell


def test_the_drill_brings_back_every_key(shell: Shell) -> None:
    read = """raftctl export /registry/ 2> export.log | grep '^{"key"'"""
    before = shell.run(read)
    *steps, (stop, _) = STEPS
    for command, shown in steps:
        printed = shell.run(command)
        if shown:
            assert printed == shown
    assert shell.run(read) == before
    shell.run(stop)


def test_a_custom_resource_and_an_empty_range_are_shown_as_objects(shell: Shell) -> None:
    key = "/registry/example.com/gadgets/g"
    gadget = {"kind": "Gadget", "apiVersion": "example.com/v1", "metadata": {"name": "g"}, "size": 3}
    assert shell.run(f"raftctl put {key} '{json.dumps(gadget)}'") == "OK"
    assert yaml.safe_load(shell.run(f"raftctl get {key} -w yaml | grep -v resourceVersion")) == gadget
    assert json.loads(shell.run(f"raftctl get {key} -w decoded"))["value"]["size"] == 3
    empty = {"apiVersion": "v1", "items": [], "kind": "List", "metadata": {"resourceVersion": ""}}
    assert yaml.safe_load(shell.run("raftctl get /locks/ --prefix -w yaml")) == empty
