"""Compare the speed of two commits of raftkv.

Each round starts new members for both commits, because two processes of the same code differ in speed. It measures one
commit directly after the other, and the commits take turns at being first. Only the ratio of the two counts, because
slow changes of the machine affect both alike. The table shows the median ratio with a confidence interval.

Keep --rounds even. The interval is that of the sign test. If it contains 1, no difference was found. Up to one row in
20 shows a difference by chance, so repeat a row that is close. Both commits use the packages in .venv.
"""

import argparse
import dataclasses
import itertools
import math
import statistics
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.argument_types import at_least, count, counts, loads, some_of
from benchmarks.generators.load import Load
from benchmarks.reports import json_file
from benchmarks.runner.cell import Cell
from benchmarks.runner.phases import measure
from benchmarks.runner.plan import Plan
from benchmarks.runner.rounds import say
from benchmarks.scenarios.repeated_request import POINTS, WORKS
from benchmarks.servers import trees
from benchmarks.servers.contenders import missing, sources
from benchmarks.servers.engines import EngineError
from tests.support.load.errors import CheckFailed
from tests.support.load.machine import describe

EXAMPLES = ("main .", "HEAD~5 HEAD --compiled --members 3 --work put,txn", "main build/compiled --compiled")
ROUNDS, ROUNDS_LEAST = 12, 6
"""With fewer than six rounds, even the range of all ratios has less than the required confidence."""
CONFIDENCE = 0.95
USUAL = ("put", "txn", "range")
LOADS = (Load(1, 1), Load(10, 10))


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    if absent := missing():
        print(absent, file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="raftkv-compare-") as temporary:
        directory = Path(temporary).resolve()
        try:
            first = trees.prepare(options.a, directory / "a", compiled=options.compiled)
            second = trees.prepare(options.b, directory / "b", compiled=options.compiled)
        except trees.TreeError as error:
            print(error, file=sys.stderr)
            return 2
        plan = Plan(
            members=options.members,
            works=options.work,
            loads=options.load,
            rounds=options.rounds,
            seconds=options.seconds,
            requests=options.requests,
            keys=10_000,
            wait_idle_seconds=0,
            tls=(options.tls,),
            contenders=(sources(f"A ({options.a})", first), sources(f"B ({options.b})", second)),
        )
        try:
            cells = _measure_with_restarts(plan, directory)
        except (EngineError, CheckFailed) as error:
            print(error, file=sys.stderr)
            return 1
        if not cells:
            usual = ",".join(f"{load.connections}x{load.streams}" for load in POINTS)
            print(f"--load selects none of the loads of --work: try some of {usual}", file=sys.stderr)
            return 2
        properties = describe(directory, {})
    for name in ("machine", "disk", "h2load"):
        print(f"- {name}: {properties[name]}")
    print(f"- A: {trees.describe(options.a)}\n- B: {trees.describe(options.b)}\n")
    print("\n".join(table(cells)))
    if options.json is not None:
        json_file.write(options.json, cells, properties, options.command_line)
    return 1 if any(cell.failure is not None for cell in cells) else 0


def _measure_with_restarts(plan: Plan, directory: Path) -> list[Cell]:
    """Measure each round on new clusters. Every second round starts and measures B first."""
    cells: list[Cell] = []
    for number in range(plan.rounds):
        say(f"round {number + 1} of {plan.rounds}")
        order = plan.contenders[::-1] if number % 2 else plan.contenders
        latest = list(measure(dataclasses.replace(plan, rounds=1, contenders=order), directory))
        if number == 0:
            cells = latest
        else:
            for cell, more in zip(cells, latest, strict=True):
                cell.extend(more)
    return cells


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    parser.add_argument("a", metavar="A", help="a commit, . for the working tree, or an unpacked wheel")
    parser.add_argument("b", metavar="B", help="what to compare with A, in the same notation")
    parser.add_argument("--compiled", action="store_true", help="compile both; commits are kept in build/commits")
    parser.add_argument("--members", type=counts, default=(1,), help="sizes of the clusters (1)")
    parser.add_argument(
        "--work", type=some_of(tuple(WORKS)), default=USUAL, help=f"some of {','.join(WORKS)} ({','.join(USUAL)})"
    )
    parser.add_argument("--tls", action="store_true", help="use TLS for clients and between members")
    parser.add_argument("--load", type=loads, default=LOADS, help="connections x streams (1x1,10x10)")
    parser.add_argument(
        "--rounds", type=at_least(ROUNDS_LEAST), default=ROUNDS, help=f"at least {ROUNDS_LEAST} ({ROUNDS})"
    )
    parser.add_argument("--seconds", type=float, default=0.6, help="duration of a run (0.6)")
    parser.add_argument("--requests", type=count, help="number of requests in a run, instead of a duration")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all results to this file")


def interval(first: Sequence[float], second: Sequence[float]) -> tuple[float, float, float]:
    """Return the median ratio of the second to the first, and its confidence interval. Both have one rate per round.

    The interval is that of the sign test, which only assumes that the rounds are independent. With 12 rounds, it
    excludes the two lowest and the two highest ratios, and with 6 none:

    >>> interval([1] * 12, range(1, 13))
    (6.5, 3.0, 10.0)
    >>> interval([1] * 6, range(1, 7))
    (3.5, 1.0, 6.0)

    A machine that slows down during the rounds does not change the result:

    >>> interval([800, 400, 200] * 2, [1000, 500, 250] * 2)
    (1.25, 1.25, 1.25)
    """
    ratios = sorted(two / one for one, two in zip(first, second, strict=True))
    rounds = len(ratios)
    # Each ratio is below the true median with a probability of one half, so their number is binomial.
    tails = itertools.accumulate(math.comb(rounds, below) / 2**rounds for below in range(rounds))
    rank = sum(tail <= (1 - CONFIDENCE) / 2 for tail in tails)
    return statistics.median(ratios), ratios[rank - 1], ratios[-rank]


def verdict(low: float, high: float) -> str:
    """Interpret a confidence interval of the ratio B ÷ A."""
    if low > 1:
        return "B is faster"
    return "B is slower" if high < 1 else "no difference seen"


def table(cells: Sequence[Cell]) -> Iterator[str]:
    """Yield the lines of a Markdown table."""
    yield f"| members | work | connections × streams | A | B | B ÷ A | {CONFIDENCE:.0%} interval | |"
    yield "|---|---|---|---|---|---|---|---|"
    for cell in cells:
        head = f"| {cell.members} | {cell.title} | {cell.load} |"
        if cell.failure is not None:
            yield f"{head} — | — | FAILED: {' '.join(cell.failure.split())[:120]} | — | — |"
            continue
        first, second = (cell.figures[kind] for kind in cell.kinds)
        middle, low, high = interval(first, second)
        rates = " | ".join(f"{statistics.median(figures):,.0f}/s" for figures in (first, second))
        yield f"{head} {rates} | **{middle:.3f}** | {low:.3f}–{high:.3f} | {verdict(low, high)} |"
