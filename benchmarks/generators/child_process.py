"""Load generators that run in their own process. They receive a plan and return their results as JSON."""

import json
import subprocess
import sys
from collections.abc import Callable
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, TypeVar

from benchmarks.generators.h2load import CheckFailed
from benchmarks.servers.engines import ROOT

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

RUN_SECONDS_MAX = 120.0
BUSY_MAX = 0.8
"""A generator that uses a larger part of a CPU may itself be the bottleneck."""


P = TypeVar("P")


class BadResponse(Exception):
    """A response or an event is missing or incorrect."""


def generate(module: str, plan: "DataclassInstance") -> dict[str, Any]:
    """Run a module with a plan and return its results.

    Raises:
        CheckFailed: a response was missing or wrong, or the run did not end in time.
    """
    command = [sys.executable, "-m", module, json.dumps(asdict(plan))]
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=RUN_SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired as error:
        raise CheckFailed(f"{module} took more than {RUN_SECONDS_MAX:.0f} s") from error
    if done.returncode != 0:
        raise CheckFailed(done.stderr.strip() or f"{module} failed with exit status {done.returncode}")
    outcome: dict[str, Any] = json.loads(done.stdout)
    return outcome


def serve_plan(text: str, plan: Callable[..., P], run: "Callable[[P], DataclassInstance]") -> int:
    """Run a plan given as JSON, as the main function of a generator.

    Print the results to stdout, or the error to stderr. Return the exit status.
    """
    try:
        outcome = run(plan(**json.loads(text)))
    except (BadResponse, OSError) as error:
        print(error, file=sys.stderr)
        return 1
    print(json.dumps(asdict(outcome)))
    return 0
