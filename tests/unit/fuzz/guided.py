"""Runs a target with inputs from Hypothesis, which also shrinks a failure.

Hypothesis chooses the mutations. An input that reaches a new branch of raftkv joins those that later rounds mutate.
"""

import contextlib
import itertools
import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import CodeType

import hypothesis
from hypothesis import HealthCheck, Phase, Verbosity, strategies

import raftkv
from tests.unit.fuzz.mutation import mutated
from tests.unit.fuzz.search import Outcome, failure
from tests.unit.fuzz.target import Target, digest

ROUND_INPUTS = 500
"""Number of inputs from one pool. Hypothesis replays its choices, so the pool must not change during a round."""
_TOOL = 4
"""An ID of `sys.monitoring` that neither coverage.py nor Hypothesis uses."""


class _Failed(Exception):
    """The arguments are an input and its traceback."""


@contextlib.contextmanager
def _new_branches(directory: str) -> Iterator[list[CodeType]]:
    """Yield a list that grows whenever code in `directory` takes a branch or starts a function for the first time."""
    reached = []

    def note(code: CodeType, *offsets: int) -> object:
        if code.co_filename.startswith(directory):
            reached.append(code)
        return sys.monitoring.DISABLE

    events = sys.monitoring.events
    watched = (events.PY_START, events.BRANCH_LEFT, events.BRANCH_RIGHT)
    sys.monitoring.use_tool_id(_TOOL, "fuzz")
    try:
        for event in watched:
            sys.monitoring.register_callback(_TOOL, event, note)
        sys.monitoring.set_events(_TOOL, sum(watched))
        sys.monitoring.restart_events()
        yield reached
    finally:
        sys.monitoring.free_tool_id(_TOOL)


def guided_search(
    target: Target, inputs: int, seed: int, corpus: Path, *, until: float = float("inf"), code: str = raftkv.__path__[0]
) -> Outcome:
    """Run about `inputs` inputs, or stop at `until` (monotonic seconds) or at the first failure.

    The directory `corpus` keeps the inputs that have failed, or reached new branches in the directory `code`. The next
    search begins with them.
    """
    corpus.mkdir(parents=True, exist_ok=True)
    pool = [*target.seeds, *target.kept(), *(file.read_bytes() for file in sorted(corpus.iterdir()))]
    pool = list(dict.fromkeys(pool))
    outcome, began = Outcome(), time.monotonic()

    def check(data: bytes) -> None:
        reached.clear()
        outcome.inputs += 1
        if problem := failure(target, data):
            raise _Failed(data, problem)
        if reached and data not in pool:
            pool.append(data)
            (corpus / digest(data)).write_bytes(data)

    def run_round(number: int, parents: tuple[bytes, ...]) -> None:
        @hypothesis.seed(f"{seed}/{number}")
        @hypothesis.settings(
            max_examples=ROUND_INPUTS,
            phases=(Phase.generate, Phase.shrink),
            deadline=None,
            database=None,
            suppress_health_check=list(HealthCheck),
            verbosity=Verbosity.quiet,
        )
        @hypothesis.given(strategies.randoms(use_true_random=False))
        def mutate(rng: random.Random) -> None:
            check(mutated(parents, rng, target.max_bytes))

        mutate()

    with _new_branches(code) as reached:
        try:
            for data in tuple(pool):
                check(data)
            for number in itertools.count():
                if outcome.inputs >= inputs or time.monotonic() >= until:
                    break
                run_round(number, tuple(pool))
        except* _Failed as group:
            # Hypothesis raises a group if the failure does not recur.
            data, problem = group.exceptions[0].args
            outcome.failures.append((data, problem))
            (corpus / digest(data)).write_bytes(data)
    outcome.seconds = time.monotonic() - began
    return outcome
