"""Runs the programs of etcd 3.7, for comparison. `benchmarks.servers.etcd_build` provides them."""

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from benchmarks.servers.etcd_build import find, missing
from raftkv.client import ClientError
from tests.support.processes import START_SECONDS, Process

__all__ = ["find", "missing", "required", "run", "serving"]

required = pytest.mark.etcd
"""Builds the programs before a test if necessary, and skips the test if that is not possible (tests/conftest.py)."""


def run(name: str, *arguments: str | Path) -> bytes:
    """Run a program and return its output."""
    done = subprocess.run([find(name), *map(str, arguments)], capture_output=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stdout


@contextlib.contextmanager
def serving(member: Process) -> Iterator[int]:
    """Run etcd with the flags and the data directory of a member, and return its process ID."""
    log = member.directory / f"{member.name}.etcd.log"
    with log.open("wb") as output:
        etcd = subprocess.Popen([find("etcd"), *member.arguments], stdout=output, stderr=output)
    try:
        with member.client(timeout=5.0, dial_timeout=5.0) as client:
            deadline = time.monotonic() + START_SECONDS
            while True:
                try:
                    client.range("ready")
                    break
                except ClientError as error:
                    if etcd.poll() is not None or time.monotonic() > deadline:
                        raise AssertionError(f"etcd is not ready: {error}\n{log.read_text()}") from error
                    time.sleep(0.05)
        yield etcd.pid
    finally:
        # Before it exits, etcd writes committed entries to its database.
        etcd.terminate()
        etcd.wait(60)
