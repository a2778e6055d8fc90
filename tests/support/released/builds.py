"""The programs of an earlier commit, from the git history."""

import io
import os
import subprocess
import sys
import tarfile
from pathlib import Path

from raftkv.testing import Program
from tests.support.paths import ROOT
from tests.support.programs.raftctl import BOUND_SECONDS, Result, run

LAST_RELEASE = "306ec072751250ee15ace6cc120f375ef70fe9bd"
"""Commit of the last release. If an upgrade from it fails, do not move this: see CONTRIBUTING.md."""


def git(*arguments: str) -> bytes:
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, timeout=BOUND_SECONDS, check=False)
    assert done.returncode == 0, f"{done.stderr.decode()}Use a full clone, or run `git fetch --unshallow`"
    return done.stdout


class Build:
    """The sources of one commit, which run as plain Python with the dependencies of the checkout."""

    def __init__(self, directory: Path, commit: str = LAST_RELEASE) -> None:
        """Unpack the commit in `directory`, and check that its programs import nothing else as raftkv or raftctl."""
        with tarfile.open(fileobj=io.BytesIO(git("archive", commit, "raftkv", "cli"))) as sources:
            sources.extractall(directory, filter="data")
        # The repository comes last, and provides only the package `tests`.
        self._path = os.pathsep.join(map(str, (directory, directory / "cli", ROOT)))
        self.program = self.module("raftkv")
        """The server, for `Cluster` and `Process.start`."""
        code = "import raftctl, raftkv; print(raftkv.__version__, *raftkv.__path__, *raftctl.__path__, sep='\\n')"
        version, *packages = self.python("-c", code).stdout.decode().splitlines()
        assert packages == [str(directory / "raftkv"), str(directory / "cli/raftctl")]
        self.version = version

    def module(self, name: str) -> Program:
        """Return a program that runs a module, which may be one of `tests`, with this build."""
        return Program.python(name, PYTHONPATH=self._path)

    def python(self, *arguments: str) -> Result:
        """Run an interpreter that imports this build. It may fail."""
        return run([sys.executable, "-P", *arguments], PYTHONPATH=self._path)

    def raftctl(self, *arguments: str) -> Result:
        """Run a command of this build's raftctl. It may fail."""
        return self.python("-m", "raftctl", *arguments)
