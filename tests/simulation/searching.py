"""Runs `raftkv sim` in a process of its own."""

import json
import os
import subprocess
import sys

from tests.support.paths import PYTHONPATH

BOUND_SECONDS = 1800
"""Time limit of one process. The longest search must fit into it on a busy machine."""


def sim(*arguments: str, hash_seed: str = "0", mutant: str | None = None) -> "subprocess.CompletedProcess[str]":
    """Run `raftkv sim` with these arguments, and with a known bug if `mutant` names one."""
    command = ["raftkv", "sim"] if mutant is None else ["tests.simulation.mutants", mutant, "--fail-fast"]
    return python("-m", *command, *arguments, hash_seed=hash_seed)


def python(*arguments: str, hash_seed: str = "0") -> "subprocess.CompletedProcess[str]":
    """Run Python in a new process. A search forks, which is not safe in pytest's process with its threads."""
    environment = os.environ | {"PYTHONHASHSEED": hash_seed, "PYTHONPATH": PYTHONPATH}
    return subprocess.run(
        [sys.executable, *arguments],
        env=environment,
        capture_output=True,
        text=True,
        timeout=BOUND_SECONDS,
        check=False,
    )
