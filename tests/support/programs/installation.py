"""Plain installations of raftkv: a wheel and the dependencies that it declares, in a new virtual environment.

The fixture `pure_wheel` of tests/conftest.py builds the wheel once for all tests.

Example:
    def test_types(pure_wheel: Path, tmp_path: Path) -> None:
        install(tmp_path / "venv", pure_wheel, "mypy").run("mypy", "--strict", ROOT / "examples")
"""

import os
import re
import shutil
import subprocess
import sys
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path

from raftkv.testing import Program
from tests.support.paths import ROOT
from tests.support.programs.processes import Cluster, cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS

PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")
UV = (sys.executable, "-m", "uv", "--system-certs")
"""The command of uv, which needs a tenth of pip's processor time. The tests of the tutorial and the image use pip."""
BOUND_SECONDS = 600
_HIDDEN = ("PYTHON", "PYTEST_", "MYPY", "RAFTKV_", "RAFTCTL_", "ETCD", "COMPILED", "MAKEFLAGS", "COVERAGE_")
"""Prefixes of the variables that would make a command use the sources, or the settings of this test run."""


def environment(**variables: str) -> dict[str, str]:
    """Return a user's environment, with additional variables."""
    return {name: value for name, value in os.environ.items() if not name.startswith(_HIDDEN)} | variables


def run(*command: str | Path, cwd: Path, stdin: str = "", **variables: str) -> str:
    """Run a command that must succeed, with additional environment variables. Return its standard output."""
    done = subprocess.run(
        command,
        cwd=cwd,
        env=environment(**variables),
        input=stdin,
        capture_output=True,
        text=True,
        timeout=BOUND_SECONDS,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@dataclass(frozen=True)
class Installation:
    """A virtual environment that has raftkv."""

    directory: Path

    def run(self, program: str, *arguments: str | Path, stdin: str = "", **variables: str) -> str:
        """Run a program of the environment, such as python or raftctl, away from the sources. Return its output."""
        return run(self.directory / "bin" / program, *arguments, cwd=self.directory, stdin=stdin, **variables)

    def add(self, *packages: str | Path) -> None:
        """Install more packages, in the versions of requirements/dev.lock."""
        constraints = self.directory / "constraints"
        constraints.write_text("\n".join(pins("dev")))
        # The cache would keep a copy of every wheel that a test has ever built.
        self.pip("install", "--no-cache", "-c", constraints, *packages)

    def pip(self, command: str, *arguments: str | Path) -> str:
        """Run a command of `uv pip` on this environment, and return its output."""
        return run(*UV, "pip", command, "--python", self.directory / "bin" / "python", *arguments, cwd=self.directory)

    def member(self, directory: Path) -> AbstractContextManager[Cluster]:
        """Run a cluster of one member of this installation, with its data in `directory`."""
        program = Program([str(self.directory / "bin" / "raftkv")], {"PYTHONPATH": ""})
        return cluster(directory, 1, program=program)

    def raftctl(self, endpoint: str, *arguments: str, stdin: str = "") -> str:
        """Run raftctl with long timeouts, and return its output."""
        return self.run("raftctl", *LONG_TIMEOUTS, "--endpoints", endpoint, *arguments, stdin=stdin)


def install(directory: Path, *packages: str | Path) -> Installation:
    """Create an environment in `directory`, and `add` packages to it."""
    run(sys.executable, "-m", "venv", "--without-pip", directory, cwd=directory.parent)
    installation = Installation(directory)
    installation.add(*packages)
    return installation


def pins(lock: str) -> list[str]:
    """Return the requirements in requirements/`lock`.lock, without their hashes."""
    return re.findall(r"^(\w.*?) \\$", (ROOT / "requirements" / f"{lock}.lock").read_text(), re.MULTILINE)


def copy_sources(directory: Path) -> None:
    """Copy what a build in plain Python needs, because concurrent builds in one tree collide."""
    for name in ("raftkv", "cli"):
        shutil.copytree(ROOT / name, directory / name, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
    for name in ("pyproject.toml", "setup.py", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, directory)


def build_pure_wheel(directory: Path) -> Path:
    """Build the wheel in plain Python, from a copy of the sources."""
    copy_sources(directory)
    run(*PIP, "wheel", "--no-deps", "--no-build-isolation", ".", cwd=directory, RAFTKV_PURE="1")
    (wheel,) = directory.glob("raftkv-*-py3-none-any.whl")
    return wheel
