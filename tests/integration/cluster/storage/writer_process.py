"""Runs a writer of `tests.support.builders` until it is killed."""

import os
import time

from tests.support.programs.raftctl import environment
from tests.support.programs.zygote import Forked

_PRELOAD = ("raftkv.store.wal", "tests.support.builders.store_steps")


def numbers_until_killed(module: str, *arguments: object, lines: int, delay_seconds: float = 0.0) -> list[int]:
    """Kill a writer some time after it has printed a number of lines. Return the numbers on all complete lines."""
    command = [f"tests.support.builders.{module}", *map(str, arguments)]
    reading, writing = os.pipe()
    with open(reading, "rb") as printed:
        with open(os.devnull, "rb") as empty, open(writing, "wb") as pipe, open(2, "wb", closefd=False) as errors:
            process = Forked(command, environment(), (empty, pipe, errors), _PRELOAD)
        try:
            output = [printed.readline() for _ in range(lines)]
            time.sleep(delay_seconds)
        finally:
            process.kill()
            process.wait()
        output += printed.readlines()
    numbers = [int(line) for line in output if line.endswith(b"\n")]
    assert len(numbers) >= lines, "the writer exited early"
    return numbers
