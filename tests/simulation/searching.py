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


def sim(*arguments: str, hash_seed: str | None = None, mutant: str | None = None) -> subprocess.CompletedProcess[str]:
    """Run `raftkv sim` with these arguments, and with a known bug if `mutant` names one.

    A `hash_seed` needs a new interpreter, because Python reads PYTHONHASHSEED only at its start.
    """
    command = ["raftkv", "sim"] if mutant is None else ["tests.simulation.mutants", mutant, "--fail-fast"]
    if hash_seed is None:
        return _forked(*command, *arguments)
    return subprocess.run(
        [sys.executable, "-m", *command, *arguments],
        env=os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": PYTHONPATH},
        capture_output=True,
        text=True,
        timeout=BOUND_SECONDS,
        check=False,
    )


def sim_with_a_bare_majority(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `raftkv sim` with these arguments, and leave a minority of the voters down after the faults."""
    return _forked("tests.simulation.bare_majority", *arguments)


def python(source: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a program that is given as text, as `python -c` does."""
    return _forked("tests.simulation.script", source, *arguments)


def _forked(*command: str) -> subprocess.CompletedProcess[str]:
    done = zygote.run(command, os.environ, preload=["raftkv.simulation.command"], seconds=BOUND_SECONDS)
    return subprocess.CompletedProcess(command, done.status, done.stdout.decode(), done.stderr)
