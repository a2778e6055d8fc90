"""Runs the Go program `generators/traffic`, whose main.go describes its commands."""

import contextlib
import json
import subprocess
from collections.abc import Callable, Iterator
from typing import Any

from tests.support.load.errors import CheckFailed
from tests.support.load.tls import certificates
from tests.support.paths import ROOT
from tests.support.programs.etcd_build import build_program

SOURCES = ROOT / "benchmarks" / "generators" / "traffic"


@contextlib.contextmanager
def running(endpoints: str) -> Iterator[Callable[..., Any]]:
    """Yield a function that runs the command in its arguments and returns the result, or raises CheckFailed."""
    command = [str(build_program(SOURCES)), f"-endpoints={endpoints}", f"-certificates={certificates()}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:

        def call(*words: object) -> Any:
            assert process.stdout is not None
            print(*words, sep="\t", file=process.stdin, flush=True)
            if answer := process.stdout.readline():
                return json.loads(answer)
            raise CheckFailed(f"the command {words[0]} of {SOURCES} failed: see above")

        try:
            yield call
        finally:
            process.kill()
