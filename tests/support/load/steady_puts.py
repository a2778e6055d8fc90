"""Runs `storage_client/steady`: puts at a fixed rate from one of etcd's Go clients that has all endpoints."""

import contextlib
import json
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.load.errors import CheckFailed
from tests.support.load.go_client import SOURCES
from tests.support.programs.etcd_build import build_program

STEADY = SOURCES / "steady"
TIMEOUT_SECONDS = 5.0
"""Timeout of a put: the default of etcdctl."""
_EXIT_SECONDS = 120.0


@dataclass(slots=True)
class Puts:
    """The outcome of all puts."""

    count: int = 0
    failures: list[tuple[float, str]] = field(default_factory=list)
    """When each failed put began, in seconds since the epoch, and its error."""
    longest_seconds: float = 0.0


@contextlib.contextmanager
def steady_puts(
    urls: Sequence[str],
    rate: int,
    *,
    ca: Path | None = None,
    streams: bool = False,
    reads: bool = False,
    timeout: float = TIMEOUT_SECONDS,
) -> Iterator[Puts]:
    """Send `rate` puts per second during the `with` block. The result is filled in when the last one has ended.

    With `streams`, the client also keeps a watch and a lease on each endpoint. With `reads`, each put follows a
    get of one fixed key. `timeout` is in seconds; 0: no deadline.

    Raises:
        CheckFailed: the client could not connect, or lost an event, a watch or a lease.
        GoError: the program cannot be built.
    """
    flags = {"endpoints": ",".join(urls), "rate": rate, "timeout": f"{timeout}s", "cacert": ca or ""}
    command = [
        str(build_program(STEADY)),
        *(f"-{name}={value}" for name, value in flags.items()),
        f"-streams={streams}",
        f"-reads={reads}",
    ]
    pipe, puts = subprocess.PIPE, Puts()
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            assert process.stdout is not None
            if process.stdout.readline() != "ready\n":
                raise CheckFailed(process.communicate(timeout=_EXIT_SECONDS)[1])
            yield puts
            output, problem = process.communicate(timeout=_EXIT_SECONDS)
        finally:
            process.kill()
    if process.returncode:
        raise CheckFailed(problem)
    found = json.loads(output)
    puts.count, puts.failures = found["puts"], [(one["began"], one["error"]) for one in found["failures"]]
    puts.longest_seconds = found["longest"]
