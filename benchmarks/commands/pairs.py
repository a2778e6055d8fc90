"""Measure workloads with two large sizes, such as watchers and roles, for etcd and raftkv.

Each runs on a new cluster. The table has the members' CPU time, and that of raftkv's longest event loop iteration.
Figures that miss their target are bold.
"""

import argparse
import sys
import tempfile
from pathlib import Path

from benchmarks.argument_types import some_of
from benchmarks.runner.pairs import Cost, measure
from benchmarks.servers.contenders import COMPILED, ETCD, FORMS, missing, versions
from raftkv.system import resources
from tests.support.load.machine import describe
from tests.support.pairs import PAIRS
from tests.support.pairs.world import Pair

EXAMPLES = ("--cases quiet-resume,old-ranges,added-roles", "--forms plain --scale 0.1")
MAX_HOLD_MS = 100
COLUMNS = ("case", "workload", "etcd, ms", "raftkv, ms", "ratio", "longest iteration, ms", "elections: etcd, raftkv")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("--cases", type=some_of(list(PAIRS)), default=list(PAIRS), help=f"some of {', '.join(PAIRS)} (all)")
    add("--scale", type=float, default=1.0, help="factor for both sizes of each case (1)")
    add("--forms", choices=FORMS, default=COMPILED.name, help="the form of raftkv (compiled)")


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    contenders, failed = (ETCD, FORMS[options.forms]), False
    if absent := missing(contenders):
        print(absent, file=sys.stderr)
        return 2
    resources.raise_file_limit()
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as base:
        for name, value in describe(Path(base), versions(contenders)).items():
            print(f"- {name}: {value}")
        print(f"\n| {' | '.join(COLUMNS)} |\n{'|---' * len(COLUMNS)}|")
        for name in options.cases:
            pair = PAIRS[name].scaled(options.scale)
            etcd, raftkv = (measure(pair, contender, Path(base)) for contender in contenders)
            failures = [cost.failure for cost in (etcd, raftkv) if cost.failure]
            cells = f"`{name}`", pair.title.format(pair.first, pair.second), *(failures or _figures(pair, etcd, raftkv))
            print(f"| {' | '.join(cells)} |", flush=True)
            failed = failed or bool(failures)
    return int(failed)


def _figures(pair: Pair, etcd: Cost, raftkv: Cost) -> list[str]:
    ratio = raftkv.cpu_ms / etcd.cpu_ms
    return [
        f"{etcd.cpu_ms:,.0f}",
        f"{raftkv.cpu_ms:,.0f}",
        _marked(f"{ratio:.2f}", missed=ratio > pair.target),
        _marked(f"{raftkv.hold_ms:,.0f}", missed=raftkv.hold_ms > MAX_HOLD_MS),
        _marked(f"{etcd.elections}, {raftkv.elections}", missed=raftkv.elections > 0),
    ]


def _marked(text: str, *, missed: bool) -> str:
    return f"**{text}**" if missed else text
