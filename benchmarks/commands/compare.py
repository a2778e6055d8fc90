"""Compare the speed of two commits of raftkv (`make bench-compare A=main B=.`).

Each round measures one commit directly after the other, and only the ratio of the two counts, because slow changes of
the machine affect both alike. The table shows the median ratio with a bootstrap confidence interval.
"""

import argparse
import random
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks import ROOT
from benchmarks.argument_types import at_least, count, counts, loads, some_of
from benchmarks.generators.load import CheckFailed, Load
from benchmarks.reports import json_file
from benchmarks.runner.cell import Cell
from benchmarks.runner.phases import measure
from benchmarks.runner.plan import Plan
from benchmarks.scenarios.repeated_request import WORKS
from benchmarks.servers.contenders import missing, sources
from benchmarks.servers.engines import EngineError
from tests.support.load.machine import describe

HERE = "."
"""Stands for the working tree, including uncommitted changes."""
ROUNDS, ROUNDS_LEAST = 9, 5
"""With fewer rounds, even the best interval would be meaningless."""
RESAMPLES = 10_000
CONFIDENCE = 0.95
USUAL = ("put", "txn", "range")
LOADS = (Load(1, 1), Load(10, 10))


class UnknownCommit(Exception):
    """Git does not know the commit, or it does not contain raftkv."""


def main(argv: Sequence[str] | None = None) -> int:
    """Run the comparison and return the exit status: 1 if a response was wrong or an engine failed, 2 if it cannot
    start."""
    options = _parser().parse_args(argv)
    if absent := missing():
        print(absent, file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="raftkv-compare-") as temporary:
        directory = Path(temporary).resolve()
        try:
            first, second = _tree(options.a, directory / "a"), _tree(options.b, directory / "b")
        except UnknownCommit as error:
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
            patience=0,
            tls=(options.tls,),
            contenders=(sources(f"A ({options.a})", first), sources(f"B ({options.b})", second)),
        )
        try:
            cells = list(measure(plan, directory))
        except (EngineError, CheckFailed) as error:
            print(error, file=sys.stderr)
            return 1
        properties = describe(directory, {})
    for name in ("machine", "disk", "h2load"):
        print(f"- {name}: {properties[name]}")
    print(f"- A: {_described(options.a)}\n- B: {_described(options.b)}\n")
    print("\n".join(table(cells)))
    if options.json is not None:
        json_file.write(options.json, cells, properties, "make bench-compare")
    return 1 if any(cell.failure is not None for cell in cells) else 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="make bench-compare", description=__doc__)
    parser.add_argument("a", metavar="A", help="a commit, or . for the working tree")
    parser.add_argument("b", metavar="B", help="the commit to compare with A")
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
    return parser


# Sources


def _tree(commit: str, directory: Path) -> Path:
    """Return a directory with the package `raftkv` of a commit: the working tree, or a copy in the new `directory`.

    Raises:
        UnknownCommit: git does not know the commit, or it has no such package.
    """
    if commit == HERE:
        return ROOT
    if _git("rev-parse", "--verify", "--quiet", f"{commit}^{{commit}}").returncode != 0:
        raise UnknownCommit(f"{commit} is not a commit: use a commit, branch or tag, or . for the working tree")
    archive = directory.with_suffix(".zip")
    # Without this file, Python would import the installed raftkv instead, and compare it with itself.
    exported = _git("archive", f"--output={archive}", commit, "raftkv", "raftkv/__init__.py")
    if exported.returncode != 0:
        raise UnknownCommit(f"cannot export raftkv from {commit}; use a later commit: {exported.stderr.strip()}")
    shutil.unpack_archive(archive, directory)
    return directory


def _described(commit: str) -> str:
    if commit == HERE:
        return f"the working tree, {_git('describe', '--always', '--dirty').stdout.strip()}"
    return _git("log", "-1", "--format=%h %s", commit).stdout.strip()


def _git(*arguments: str) -> "subprocess.CompletedProcess[str]":
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)


# Results


def interval(first: Sequence[float], second: Sequence[float]) -> tuple[float, float, float]:
    """Return the median ratio of the second to the first, and its confidence interval. Both have one rate per round."""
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


if __name__ == "__main__":
    # On SIGTERM, stop the servers and remove their data before exiting.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
