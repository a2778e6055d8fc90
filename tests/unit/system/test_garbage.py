"""A member's settings for the garbage collector keep its pauses short, and leak little."""

import subprocess
import sys

import pytest

from raftkv.system.garbage import YOUNG_OBJECTS

SETUP = """
import collections, gc
from raftkv.system.garbage import tune_interpreter
tune_interpreter()
"""


def printed_by(program: str) -> int:
    """Run a program in a new interpreter, because the settings affect the whole process."""
    return int(subprocess.run([sys.executable, "-c", SETUP + program], capture_output=True, check=True).stdout)


@pytest.mark.slow
def test_the_work_of_a_collection_does_not_grow_with_the_heap() -> None:
    program = """
sizes = []
gc.callbacks.insert(0, lambda phase, info: sizes.append(len(gc.get_objects())))
clients = [[] for _ in range(500_000)]
print(max(sizes))
"""
    assert printed_by(program) < 1.1 * YOUNG_OBJECTS


@pytest.mark.slow
def test_calls_that_leave_cycles_are_rarely_frozen() -> None:
    program = """
before, in_progress = gc.get_freeze_count(), collections.deque(maxlen=1000)
for _ in range(1_000_000):
    call = []
    call.append(call)
    in_progress.append(call)
print(gc.get_freeze_count() - before)
"""
    assert printed_by(program) < 5000


@pytest.mark.slow
def test_objects_that_replace_frozen_ones_are_collected_in_time() -> None:
    program = """
import asyncio
from raftkv.system.garbage import limit_young_objects

async def main():
    streams = [[] for _ in range(100_000)]
    gc.collect()
    for number in range(15_000):
        streams[number] = []
    assert len(gc.get_objects(generation=0)) > 14_000
    limit_young_objects(asyncio.get_running_loop(), 0.0)
    print(len(gc.get_objects(generation=0)))

asyncio.run(main())
"""
    assert printed_by(program) < YOUNG_OBJECTS // 2
