"""Runs raftctl and etcdctl as separate processes."""

import os
import re
import subprocess
import sys
from collections.abc import Sequence
from typing import NamedTuple

from tests.support import secrets
from tests.support.paths import PYTHONPATH
from tests.support.programs.etcd_programs import find

ETCDCTL = find("etcdctl")
BOUND_SECONDS = 180
LONG_TIMEOUTS = ("--command-timeout", "60s", "--dial-timeout", "30s")
"""Flags of both programs for calls to a running server, which may be slow on a busy machine."""


class Result(NamedTuple):
    """Exit status and output of a command."""

    status: int
    stdout: bytes
    stderr: str


def environment(**variables: str) -> dict[str, str]:
    """Return the environment without variables of either program, and without PYTHONUNBUFFERED, which would hide a
    missing flush."""
    removed = ("RAFTCTL_", "ETCDCTL_", "PYTHONUNBUFFERED")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(removed)}
    return kept | {"PYTHONPATH": PYTHONPATH} | variables


def shared_errors(stderr: str) -> list[str]:
    """Return what raftctl and etcdctl must both print to stderr: errors of the server, and the health of endpoints.

    Other messages differ in their wording. etcdctl's log lines are ignored.
    """
    lines = "\n".join(line for line in stderr.splitlines() if not line.startswith('{"level":'))
    return re.findall(r"etcdserver: [^()\n]*|^.* is (?:un)?healthy.*$", lines, re.MULTILINE)


def run(command: Sequence[str], stdin: bytes = b"", **variables: str) -> Result:
    done = subprocess.run(
        command, input=stdin, capture_output=True, env=environment(**variables), timeout=BOUND_SECONDS, check=False
    )
    return Result(done.returncode, done.stdout, done.stderr.decode())


def raftctl(*arguments: str, stdin: bytes = b"", **variables: str) -> Result:
    secrets.check_markers(arguments)
    result = run([sys.executable, "-m", "raftctl", *arguments], stdin, **variables)
    secrets.search("raftctl", result.stderr)
    return result


def etcdctl(*arguments: str, stdin: bytes = b"", **variables: str) -> Result:
    return run([ETCDCTL, *arguments], stdin, ETCDCTL_API="3", **variables)
