"""Compare the speed of two commits of raftkv.

Each round measures one commit directly after the other, and only the ratio of the two counts, because slow changes of
the machine affect both alike. The table shows the median ratio with a bootstrap confidence interval.
"""

import argparse
import random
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
from benchmarks.scenarios.repeated_request import POINTS, WORKS
from benchmarks.servers import trees
from benchmarks.servers.contenders import missing, sources
from benchmarks.servers.engines import EngineError
from tests.support.load.errors import CheckFailed
from tests.support.load.machine import describe

EXAMPLES = ("main .", "HEAD~5 HEAD --compiled --members 3 --work put,txn", "main build/compiled --compiled")
ROUNDS, ROUNDS_LEAST = 9, 5
"""With fewer rounds, even the best interval would be meaningless."""
RESAMPLES = 10_000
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
            cells = list(measure(plan, directory))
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
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of a run (1)")
    parser.add_argument("--requests", type=count, help="number of requests in a run, instead of a duration")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all results to this file")


def interval(first: Sequence[float], second: Sequence[float]) -> tuple[float, float, float]:
    """Return the median ratio of the second to the first, and its confidence interval. Both have one rate per round.

    A machine that slows down during the rounds does not change the result:

    >>> interval([800, 400, 200], [1000, 500, 250])
    (1.25, 1.25, 1.25)
    """
    quotients = [two / one for one, two in zip(first, second, strict=True)]
    # Use a fixed seed, so that the same rates always have the same interval.
    rng = random.Random(0)
    medians = sorted(statistics.median(rng.choices(quotients, k=len(quotients))) for _ in range(RESAMPLES))
    beyond = int(RESAMPLES * (1 - CONFIDENCE) / 2)
    return statistics.median(quotients), medians[beyond], medians[-beyond - 1]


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
