"""Compare what an idle embedded member costs in two commits: CPU time, the import and disk space.

Both applications run at the same time. A and B are commits, or directories that contain the package, such as
build/compiled. `.` is the working tree.
"""

import argparse
import contextlib
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from benchmarks.argument_types import count
from benchmarks.reports import page
from benchmarks.runner.embedded import WORKERS, Application
from benchmarks.servers import trees
from tests.support.load.machine import describe
from tests.support.load.usage import disk_bytes

EXAMPLES = ("6661c3c5 .", "6661c3c5 build/compiled --compiled --write")
_SETTLE_SECONDS = 2.0
"""Pause after a start. A process also replaces a supervisor at most once a second."""
_IDLE = f"idle CPU time: member, supervisor and {WORKERS} workers"
_PARTS = ("of that, the member", "of that, the supervisor", "of that, the workers")
_IMPORT, _FIRST_READ = "CPU time of `import raftkv.embed`", "the same, with attaching and one read"
_DISK, _REPLACED = "disk space of the almost empty member", "time until a killed supervisor is replaced"
_UNITS = {
    **dict.fromkeys((_IDLE, *_PARTS), "ms/s"),
    **dict.fromkeys((_IMPORT, _FIRST_READ), "ms"),
    _DISK: "MiB",
    _REPLACED: "ms",
}

Figures = dict[str, list[float]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("a", metavar="A", help="the baseline")
    add("b", metavar="B", help="the code to compare with it")
    add("--compiled", action="store_true", help="measure the compiled wheels, which users get")
    add("--rounds", type=count, default=5, help="measurements of each figure (5)")
    add("--seconds", type=float, default=10.0, help="length of one measurement of the idle CPU time (10)")
    page.add_write_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    names = {"A": options.a, "B": options.b}
    with tempfile.TemporaryDirectory(prefix="raftkv-") as base, contextlib.ExitStack() as stack:
        try:
            code = {key: trees.prepare(name, Path(base, key), compiled=options.compiled) for key, name in names.items()}
        except trees.TreeError as error:
            print(error, file=sys.stderr)
            return 2
        machine = describe(Path(base), {key: trees.describe(name) for key, name in names.items()})
        applications = [Application(tree, Path(base, f"{key}.raftkv"), stack) for key, tree in code.items()]
        a, b = _measure(applications, options.rounds, options.seconds)
    rows = [
        [title, page.median(a[title], unit), page.median(b[title], unit), _ratio(a[title], b[title])]
        for title, unit in _UNITS.items()
    ]
    page.publish("embed", page.table(("", "A", "B", "B ÷ A"), rows), machine, options)
    return 0


def _measure(applications: Sequence[Application], rounds: int, seconds: float) -> list[Figures]:
    figures: dict[Application, Figures] = {one: defaultdict(list) for one in applications}
    time.sleep(_SETTLE_SECONDS)
    for _ in range(rounds):
        began, before = time.monotonic(), {one: one.cpu_seconds() for one in applications}
        time.sleep(seconds)
        elapsed = time.monotonic() - began
        for one, found in figures.items():
            parts = [1000 * (new - old) / elapsed for new, old in zip(one.cpu_seconds(), before[one], strict=True)]
            for title, value in zip((_IDLE, *_PARTS), (sum(parts), *parts), strict=True):
                found[title].append(value)
    for one, found in figures.items():
        found[_DISK].append(disk_bytes(one.data) / 2**20)
    for _ in range(rounds):
        for one, found in figures.items():
            for title, value in zip((_IMPORT, _FIRST_READ), one.run_script(), strict=True):
                found[title].append(1000 * value)
    for _ in range(rounds):
        for one, found in figures.items():
            found[_REPLACED].append(1000 * one.replace_supervisor())
            time.sleep(_SETTLE_SECONDS)
    return list(figures.values())


def _ratio(a: Sequence[float], b: Sequence[float]) -> str:
    return f"{statistics.median(b) / statistics.median(a):.2f}"
