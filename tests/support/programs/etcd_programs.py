"""Runs the programs of etcd 3.7, for comparison. `tests.support.programs.etcd_build` provides them."""

import contextlib
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.testing import MemberGroup, MemberProcess, Program
from tests.support.programs.etcd_build import CACHE, build, find, missing

__all__ = ["ETCD", "etcd_cluster", "find", "missing", "older", "required", "run", "serving"]

ETCD = Program([find("etcd")])

required = pytest.mark.etcd
"""Builds the programs before a test if necessary, and skips the test if that is not possible (tests/conftest.py)."""


def older(version: str) -> Program:
    """Return the server of an older release, such as v3.6.5. It is built once per machine, in about two minutes."""
    directory = CACHE / f"etcd-{version}"
    if not directory.exists():
        if shutil.which("go") is None:
            pytest.skip(f"etcd {version} cannot be built: install Go")
        build(version, directory, ["etcd"])
    return Program([str(directory / "etcd")])


def run(name: str, *arguments: str | Path) -> bytes:
    """Run a program and return its output."""
    done = subprocess.run([find(name), *map(str, arguments)], capture_output=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


def etcd_cluster(directory: Path, size: int, *flags: str, **options: Any) -> MemberGroup:
    """Start members of etcd, with the options of `MemberGroup`. Their files are in a subdirectory of `directory`."""
    return MemberGroup(size, flags=flags, program=ETCD, directory=directory / "etcd", **options)


@contextlib.contextmanager
def serving(member: MemberProcess) -> Iterator[int]:
    """Run etcd with the flags and the data directory of a member, and return its process ID."""
    member.start(ETCD)
    try:
        member.wait_ready()
        yield member.pid
    finally:
        # Before it exits, etcd writes committed entries to its database.
        member.signal(signal.SIGTERM)
        member.wait()
