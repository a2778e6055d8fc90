"""Measure workloads with two large sizes, such as watchers and roles, for etcd and raftkv.

Each runs on a new cluster. The table has the members' CPU time, and that of raftkv's longest event loop iteration.
Progress and missed targets are printed to stderr.

The CPU time runs until the members are idle again. Iterations include garbage collection, and the worst of all runs is
shown. A timer on the CPU time samples them, so figures below about 15 ms only mean that none was long.
The cases `reads-beside-…` put 50 keys a second, and also time the consistent reads of a simulated API server.
"""

import argparse
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from statistics import median

from benchmarks.argument_types import count, some_of
from benchmarks.reports import page
from benchmarks.runner.pairs import Cost, measure
from benchmarks.servers.contenders import COMPILED, ETCD, FORMS, Contender, missing, sources, versions
from raftkv.system import resources
from tests.support.load.machine import describe
from tests.support.pairs import PAIRS
from tests.support.pairs.world import Pair

EXAMPLES = ("--cases quiet-resume,old-ranges,added-roles", "--forms plain --scale 0.1")
MAX_HOLD_MS = 100
COLUMNS = ("case", "workload", *page.COMPARISON, "longest iteration", "elections: etcd, raftkv")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("--cases", type=some_of(list(PAIRS)), default=list(PAIRS), help=f"some of {', '.join(PAIRS)} (all)")
    add("--scale", type=float, default=1.0, help="factor for both sizes of each case (1)")
    add("--forms", type=_form, default=COMPILED.name, help="plain, compiled, or a directory with raftkv (compiled)")
    add("--rounds", type=count, default=1, help="runs of each case on each server (1)")
    page.add_write_flag(parser)


def _form(text: str) -> Contender:
    if text not in FORMS and not Path(text, "raftkv").is_dir():
        raise argparse.ArgumentTypeError(f"{text} is not plain, compiled, or a directory that contains raftkv")
    return FORMS.get(text) or sources("raftkv", Path(text).resolve())


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    contenders, failed = (ETCD, options.forms), False
    if absent := missing(contenders):
        print(absent, file=sys.stderr)
        return 2
    resources.raise_file_limit()
    rows = []
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as base:
        machine = describe(Path(base), versions(contenders))
        for name in options.cases:
            pair = PAIRS[name].scaled(options.scale)
            rounds = [[measure(pair, contender, Path(base)) for contender in contenders] for _ in range(options.rounds)]
            etcd, raftkv = zip(*rounds, strict=True)
            failures = [cost.failure for cost in etcd + raftkv if cost.failure]
            title = pair.title.format(pair.first, pair.second)
            rows.append([f"`{name}`", title, *(failures[:1] or _figures(etcd, raftkv))])
            if not failures and raftkv[0].wait_ms:
                waits = page.compared([cost.wait_ms for cost in etcd], [cost.wait_ms for cost in raftkv], "ms")
                rows.append([f"`{name}`", "mean time of an API server's consistent read meanwhile", *waits, "", ""])
            print(f"{name}: {'; '.join(failures or _misses(pair, etcd, raftkv)) or 'done'}", file=sys.stderr)
            failed = failed or bool(failures)
    page.publish("pairs", page.table(COLUMNS, rows), machine, options)
    return int(failed)


def _figures(etcd: Sequence[Cost], raftkv: Sequence[Cost]) -> list[str]:
    return [
        *page.compared([cost.cpu_ms for cost in etcd], [cost.cpu_ms for cost in raftkv], "ms"),
        f"{max(cost.hold_ms for cost in raftkv):,.0f} ms",
        f"{sum(cost.elections for cost in etcd)}, {sum(cost.elections for cost in raftkv)}",
    ]


def _misses(pair: Pair, etcd: Sequence[Cost], raftkv: Sequence[Cost]) -> Iterator[str]:
    if median(cost.cpu_ms for cost in raftkv) > pair.target * median(cost.cpu_ms for cost in etcd):
        yield f"more than {pair.target:g} times etcd's CPU time"
    if any(cost.hold_ms > MAX_HOLD_MS for cost in raftkv):
        yield f"an iteration of more than {MAX_HOLD_MS} ms"
    if any(cost.elections for cost in raftkv):
        yield "an election"
