"""Runs a load generator in its own process. It receives a plan and returns its results as JSON."""

import gc
import json
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from tests.support.load.errors import CheckFailed
from tests.support.paths import ROOT

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

RUN_SECONDS_MAX = 120.0
BUSY_MAX = 0.8
"""A generator that uses a larger part of a CPU may itself be the bottleneck."""
NANOSECONDS_PER_MS = 10**6


class BadResponse(Exception):
    """A response or an event is missing or incorrect."""


def generate(module: str, plan: DataclassInstance) -> dict[str, Any]:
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


def timed[T](action: Callable[[], T]) -> tuple[T, float, float]:
    """Run an action without garbage collection, whose pauses would count as latency.

    Return its result, its duration in seconds, and the part of a CPU that this process used (0 to 1).
    """
    gc.collect()
    gc.disable()
    try:
        wall, processor = time.perf_counter(), time.process_time()
        result = action()
        wall, processor = time.perf_counter() - wall, time.process_time() - processor
    finally:
        gc.enable()
    return result, wall, processor / wall


def serve_plan[P](text: str, plan: Callable[..., P], run: Callable[[P], DataclassInstance]) -> int:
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
