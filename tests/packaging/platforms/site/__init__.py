"""Runs Python processes as if on another system. `sitecustomize.py` does the work in each of them."""

import contextlib
import json
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from tests.support.paths import PYTHONPATH
from tests.support.programs.raftctl import BOUND_SECONDS, Result, environment, run

_SITE = str(Path(__file__).parent)


def emulating(system: str) -> dict[str, str]:
    """Return the environment variables with which a process and its children emulate a system: `darwin`."""
    return {"EMULATED_SYSTEM": system, "PYTHONPATH": os.pathsep.join((_SITE, PYTHONPATH))}


def run_on(system: str, *arguments: str, stdin: bytes = b"", **variables: str) -> Result:
    """Run Python with these arguments, and check that it prints no traceback."""
    result = run([sys.executable, *arguments], stdin, **emulating(system), **variables)
    assert "Traceback" not in result.stderr, result.stderr
    return result


@contextlib.contextmanager
def started_on(system: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    """Run Python with these arguments until the block ends. Its stdout and stderr are one pipe."""
    with subprocess.Popen(
        [sys.executable, *arguments],
        env=environment(**emulating(system)),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def read_until(process: subprocess.Popen[bytes], pattern: str) -> re.Match[str]:
    """Read the output of a process until a line matches."""
    assert process.stdout is not None
    lines = []
    for line in map(bytes.decode, process.stdout):
        if found := re.search(pattern, line):
            return found
        lines.append(line)
    raise AssertionError(f"{pattern} was not printed:\n{''.join(lines)}")


def fetch(url: str, **arguments: object) -> bytes:
    """Return the first line of a response to a GET, or with `arguments` to a call of the console or the lab."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, json.dumps(arguments).encode() if arguments else None, BOUND_SECONDS) as response:
        return bytes(response.readline())
