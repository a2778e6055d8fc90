"""Runs a target with many inputs, and finds crashes, hangs and memory leaks."""

import gc
import os
import random
import resource
import signal
import time
import traceback
from dataclasses import dataclass, field
from types import FrameType

from raftkv.system.progress_bars import ProgressBars
from tests.unit.fuzz.mutation import mutated
from tests.unit.fuzz.target import Target, digest

HANG_SECONDS = 20.0
"""Wall-clock time, with a margin for a busy machine."""
WARM_UP = 0.2
WARM_UP_INPUTS = 2000
"""After this fraction of the inputs, or this number of them, memory should stop growing."""
GROWTH_BYTES = 48 << 20
POOL_SIZE = 200
CHECK_EVERY = 200


class Hang(BaseException):
    """An input takes too long. This is not an `Exception`, so that targets do not catch it."""


@dataclass
class Outcome:
    """The result of a search. `failures` contains inputs with their tracebacks."""

    inputs: int = 0
    seconds: float = 0.0
    grown_bytes: int | None = None
    """Growth of the resident memory after the warm-up, or None if it was not measured."""
    failures: list[tuple[bytes, str]] = field(default_factory=list)

    @property
    def leaks(self) -> bool:
        """Whether memory grew more than random variation explains."""
        return (self.grown_bytes or 0) > GROWTH_BYTES

    def __str__(self) -> str:
        rate = self.inputs / max(self.seconds, 1e-9)
        text = f"{self.inputs:,} inputs in {self.seconds:,.0f} s, {rate:,.0f}/s, {len(self.failures)} failures"
        if self.grown_bytes is not None:
            text += f", memory {self.grown_bytes / (1 << 20):+.1f} MiB after the warm-up{': LEAK' * self.leaks}"
        return text


def memory_bytes() -> int:
    """Return the resident memory of this process."""
    gc.collect()
    try:
        with open("/proc/self/statm") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except FileNotFoundError:
        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


def failure(target: Target, data: bytes) -> str | None:
    """Run one input, and return the traceback of an unexpected error. A hang must happen twice, because the machine may
    stall."""
    found = _try(target, data)
    return _try(target, data) if found is not None and Hang.__name__ in found else found


def _try(target: Target, data: bytes) -> str | None:
    def check() -> None:
        target.check(data)

    def hang(number: int, frame: FrameType | None) -> None:
        # After a stall, the alarm may go off after the check has ended, for example while its error is formatted.
        if any(caller.f_code is check.__code__ for caller, _ in traceback.walk_stack(frame)):
            raise Hang(f"no result after {HANG_SECONDS:.0f} s")

    before = signal.signal(signal.SIGALRM, hang)
    # The alarm repeats, because an event loop catches errors that are raised in its callbacks.
    signal.setitimer(signal.ITIMER_REAL, HANG_SECONDS, HANG_SECONDS)
    try:
        check()
    except Exception, Hang:
        return traceback.format_exc()
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    return None


def search(
    target: Target,
    inputs: int,
    seed: int,
    *,
    until: float = float("inf"),
    bars: ProgressBars | None = None,
) -> Outcome:
    """Run `inputs` inputs, or stop at `until` (monotonic seconds).

    Inputs are mutations of the corpus and of earlier inputs. One failure of each kind is recorded, and
    printed above `bars`.
    """
    rng = random.Random(f"{seed}/{target.name}")
    first = [*target.seeds, *target.kept()]
    pool, kinds = list(first), set[str]()
    outcome, began, baseline = Outcome(), time.monotonic(), 0
    for number in range(inputs):
        data = mutated(pool, rng, target.max_bytes)
        found = failure(target, data)
        outcome.inputs += 1
        if found is not None and (kind := "".join(found.splitlines()[-4:-1])) not in kinds:
            kinds.add(kind)
            outcome.failures.append((data, found))
            if bars:
                bars.print(f"{target.name} {digest(data)}\n{data!r}\n{found}")
        if found is None and not rng.randrange(50):
            # Inputs move further away from valid ones, but the seeds are kept.
            if len(pool) < POOL_SIZE:
                pool.append(data)
            elif len(first) < POOL_SIZE:
                pool[rng.randrange(len(first), POOL_SIZE)] = data
        if number % CHECK_EVERY:
            continue
        now = time.monotonic()
        if not baseline and number >= min(inputs * WARM_UP, WARM_UP_INPUTS):
            baseline = memory_bytes()
        if bars:
            bars.show(target.name, outcome.inputs, inputs, f"{outcome.inputs:,} done, {len(outcome.failures)} failed")
        if now >= until:
            break
    outcome.seconds = time.monotonic() - began
    outcome.grown_bytes = memory_bytes() - baseline if baseline else None
    return outcome
