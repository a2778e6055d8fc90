"""Tuning of the garbage collector: less work during imports, and short pauses while a member serves."""

import contextlib
import gc
import sys
import time
from collections.abc import Iterator
lazy from asyncio import AbstractEventLoop

YOUNG_OBJECTS = 25_000
"""Growth of the heap, in objects, after which a garbage collection runs. Visiting them takes about 10 ms."""
BUSY_SECONDS = 0.2
IDLE_SECONDS = 5.0
"""Intervals of `limit_young_objects` on a busy and on an idle member."""


@contextlib.contextmanager
def exempt_from_collection() -> Iterator[None]:
    """Run no garbage collection in the block, and exempt all objects that exist at its end from later ones.

    Imports create many objects and hardly any garbage. This affects the whole process, so libraries must not use it.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def tune_interpreter() -> None:
    """Tune garbage collection, thread switching and memory allocation.

    These settings affect the whole process, so a member inside a test process does not change them.

    A full garbage collection stops the event loop for as long as it visits all objects: with a million of them, for
    longer than an election timeout. So `_set_aside` exempts survivors from later collections, like the objects that
    exist at the start. The switch interval limits how long a thread that returns from fdatasync waits for the
    interpreter lock.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS, 3, 2)
    gc.callbacks.append(_set_aside)
    sys.setswitchinterval(0.0005)
    # Freeing a large block raises glibc's mmap and trim thresholds (mallopt(3)). Otherwise glibc would return the
    # buffers of a large response to the kernel after each write.
    bytes(4 << 20)


def limit_young_objects(loop: AbstractEventLoop, cpu_seconds: float) -> None:
    """Collect the young generation if it is large, and repeat that. `cpu_seconds` is the CPU time at the last call.

    Python's threshold counts only the net growth. While clients replace their streams, each new object follows a frozen
    one that was freed, so one collection would later visit the objects of all clients. The limit is half of
    `YOUNG_OBJECTS`, because counting the objects visits them too.
    """
    is_busy = time.process_time() - cpu_seconds > BUSY_SECONDS / 10
    if is_busy and _count_young_objects() > YOUNG_OBJECTS // 2:
        gc.collect(1 if gc.get_count()[1] >= gc.get_threshold()[1] else 0)
    pause = BUSY_SECONDS if is_busy else IDLE_SECONDS
    loop.call_later(pause, limit_young_objects, loop, time.process_time())


def _count_young_objects() -> int:
    # No bytecode may run while the list exists: another thread could not finish a tuple that is in it (bpo-15108).
    return sum(map(len, map(gc.get_objects, [0])))


def collect_all() -> None:
    """Free the objects of a replica or a repair that has ended, including those frozen by `tune_interpreter`."""
    gc.unfreeze()
    gc.collect()


def _set_aside(phase: str, info: dict[str, int]) -> None:
    """Freeze the survivors of a full collection, and of any that has found hardly any garbage.

    Such a collection means that the heap grows, for example with new clients, whose objects are thus visited only once.
    If there is garbage, the survivors may be calls in progress that will leave cycles too. Freezing would leak them.
    """
    if phase == "stop" and (info["generation"] == 2 or info["collected"] < YOUNG_OBJECTS // 100):
        gc.freeze()
