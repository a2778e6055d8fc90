"""Runs simulations in processes of their own.

A search forks, which is not safe in pytest's process, because that has threads.
"""

import os
import subprocess
import sys

from tests.support.paths import PYTHONPATH
from tests.support.programs import zygote

BOUND_SECONDS = 1800
"""Time limit of one process. The longest search must fit into it on a busy machine."""
PRELOAD = (
    "raftkv.simulation.command",
    "tests.simulation.mutants",
    *(f"multiprocessing.{name}" for name in ("pool", "popen_fork", "queues", "synchronize")),
)
"""The modules that a search would import. Importing the mutants installs none of them."""


def sim(*arguments: str, hash_seed: str | None = None, mutant: str | None = None) -> subprocess.CompletedProcess[str]:
    """Run `raftkv sim` with these arguments, and with a known bug if `mutant` names one."""
    command = ["raftkv", "sim"] if mutant is None else ["tests.simulation.mutants", mutant, "--fail-fast"]
    return _run(*command, *arguments, hash_seed=hash_seed)


def sim_with_a_bare_majority(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `raftkv sim` with these arguments, and leave a minority of the voters down after the faults."""
    return _run("tests.simulation.bare_majority", *arguments)


def python(source: str, *arguments: str, hash_seed: str | None = None) -> subprocess.CompletedProcess[str]:
    """Run a program that is given as text, as `python -c` does."""
    return _run("tests.simulation.script", source, *arguments, hash_seed=hash_seed)


def _run(*command: str, hash_seed: str | None = None) -> subprocess.CompletedProcess[str]:
    """Fork a module. A `hash_seed` needs a new interpreter, because Python reads PYTHONHASHSEED only at its start."""
    if hash_seed is None:
        done = zygote.run(command, os.environ, preload=PRELOAD, seconds=BOUND_SECONDS)
        return subprocess.CompletedProcess(command, done.status, done.stdout.decode(), done.stderr)
    return subprocess.run(
        [sys.executable, "-m", *command],
        env=os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": PYTHONPATH},
        capture_output=True,
        text=True,
        timeout=BOUND_SECONDS,
        check=False,
    )
