"""Measure what an idle embedded member costs: CPU time, the import and disk space.

Four workers share a sole member. Each has made one call, and then does nothing. The import is measured in new
interpreters, with cached bytecode. A client is loaded when the block is entered, which the row after it includes.
"""

import argparse
import contextlib
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from benchmarks.argument_types import count
from benchmarks.reports import page
from benchmarks.runner.embedded import WORKERS, Application
from benchmarks.servers import trees
from tests.support.load.machine import describe
from tests.support.load.usage import disk_bytes

EXAMPLES = ("build/compiled --compiled --write", "--rounds 1 --seconds 2")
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

type Figures = dict[str, list[float]]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("tree", nargs="?", default=".", help="a commit, or a directory that contains raftkv (the working tree)")
    add("--compiled", action="store_true", help="measure the compiled wheel, which users get")
    add("--rounds", type=count, default=5, help="measurements of each figure (5)")
    add("--seconds", type=float, default=10.0, help="length of one measurement of the idle CPU time (10)")
    page.add_write_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    with tempfile.TemporaryDirectory(prefix="raftkv-") as base, contextlib.ExitStack() as stack:
        try:
            code = trees.prepare(options.tree, Path(base, "code"), compiled=options.compiled)
        except trees.TreeError as error:
            print(error, file=sys.stderr)
            return 2
        machine = describe(Path(base), {"raftkv": trees.describe(options.tree)})
        figures = _measure(Application(code, Path(base, "a.raftkv"), stack), options.rounds, options.seconds)
    rows = [[title, page.median(figures[title], unit)] for title, unit in _UNITS.items()]
    page.publish("embed", page.table(("measurement", "raftkv"), rows), machine, options)
    return 0


def _measure(application: Application, rounds: int, seconds: float) -> Figures:
    figures: Figures = defaultdict(list)
    time.sleep(_SETTLE_SECONDS)
    for _ in range(rounds):
        began, before = time.monotonic(), application.cpu_seconds()
        time.sleep(seconds)
        elapsed = time.monotonic() - began
        parts = [1000 * (new - old) / elapsed for new, old in zip(application.cpu_seconds(), before, strict=True)]
        for title, value in zip((_IDLE, *_PARTS), (sum(parts), *parts), strict=True):
            figures[title].append(value)
    figures[_DISK].append(disk_bytes(application.data) / 2**20)
    for _ in range(rounds):
        for title, value in zip((_IMPORT, _FIRST_READ), application.run_script(), strict=True):
            figures[title].append(1000 * value)
    for _ in range(rounds):
        figures[_REPLACED].append(1000 * application.replace_supervisor())
        time.sleep(_SETTLE_SECONDS)
    return figures
