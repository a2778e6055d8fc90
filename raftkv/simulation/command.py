"""`raftkv sim`: simulate clusters for one seed or many.

Violations and progress go to stderr, and the results to stdout as one JSON object. A search that is interrupted reports
the seeds that it has finished. The exit status is 0 if every check passed, 1 after a violation or too many runs beyond
repair, 2 for invalid arguments, and 130 after Ctrl-C. An exception counts as a violation of its seed, and does not
abort the search.
"""

import contextlib
import gc
import json
import logging
import multiprocessing
import os
import re
import signal
import sys
import textwrap
import time
import warnings
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator
from dataclasses import asdict
from functools import partial
from typing import Any, NamedTuple

import click

from raftkv.simulation.faults.nemesis import KINDS, describe
from raftkv.simulation.options import SECONDS, Options, draw
from raftkv.simulation.run import Result, run
from raftkv.simulation.shrink import shrink
from raftkv.simulation.timeline import timeline
from raftkv.simulation.trace import Trace
from raftkv.system import processes
from raftkv.system.progress_bars import progress_bars

MAX_BEYOND_REPAIR = 0.03
"""Default limit on the share of runs that end beyond repair. They check no liveness, so they could hide a deadlock."""
SPARE_RUNS = 2
"""Runs beyond repair that the default limit allows in addition, so that a short search does not fail by chance."""
PROGRESS_SECONDS = 60.0
"""Interval between two lines of progress, if stderr is not a terminal."""

type DrawOptions = Callable[[int], Options]
"""Returns the options of a seed."""


class _Arguments(NamedTuple):
    """The flags of `sim`, whose help describes them."""

    seeds: int
    first: int
    seed: int | None
    trace: bool
    shrink: bool
    html: str | None
    faults: frozenset[str] | None
    nodes: int | None
    seconds: float | None
    rate: float | None
    fail_fast: bool
    max_beyond_repair: float | None
    jobs: int


def _nodes(text: str) -> int:
    if text not in ("1", "3", "5", "7"):
        raise click.BadParameter(f"{text} is not 1, 3, 5 or 7")
    return int(text)


def _above_zero(text: str) -> float:
    # click.FloatRange would accept `nan`.
    number = float(text)
    if not 0 < number < float("inf"):
        raise click.BadParameter(f"{text} is not above 0")
    return number


def _share(text: str) -> float:
    number = float(text)
    if not 0 <= number <= 1:
        raise click.BadParameter(f"{text} is not between 0 and 1")
    return number


def _faults(text: str) -> frozenset[str]:
    if text == "all":
        return frozenset(KINDS)
    chosen = frozenset(filter(None, text.split(","))) - {"none"}
    if unknown := sorted(chosen - set(KINDS)):
        raise click.BadParameter(f"unknown fault types {', '.join(unknown)}; choose from {', '.join(KINDS)}")
    return chosen


def _fault_help() -> str:
    entries = (f"{kind}: {describe(kind)}" for kind in sorted(KINDS))
    lines = (textwrap.fill(entry, 78, subsequent_indent="    ", break_on_hyphens=False) for entry in entries)
    return "Fault types:\n\n\b\n" + "\n".join(lines)


@click.command(
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110, "show_default": True},
    epilog=_fault_help(),
)
@click.option("--seeds", type=click.IntRange(1), default=100, metavar="N", help="Number of seeds to run.")
@click.option("--first", default=1, metavar="N", help="First seed.")
@click.option("--seed", type=int, metavar="N", help="Run only this seed.")
@click.option("--trace", is_flag=True, help="Print messages, faults and requests (with --seed).")
@click.option("--shrink", is_flag=True, help="Find the fewest faults that still cause the violation (with --seed).")
@click.option("--html", metavar="FILE", help="Write a timeline (with --seed).")
@click.option("--faults", type=_faults, metavar="TYPES", help="Comma-separated fault types, all or none.")
@click.option("--nodes", type=_nodes, metavar="N", help="Number of members: 1, 3, 5 or 7.")
@click.option("--seconds", type=_above_zero, metavar="N", help=f"Simulated seconds with faults; default: {SECONDS:g}.")
@click.option("--rate", type=_above_zero, metavar="N", help="Operations per second.")
@click.option("--fail-fast", is_flag=True, help="Stop after the first violation.")
@click.option(
    "--max-beyond-repair",
    type=_share,
    show_default=f"{MAX_BEYOND_REPAIR:g}, plus {SPARE_RUNS} runs",
    metavar="SHARE",
    help="Fail if more than this share of the runs, from 0 to 1, leaves a cluster that need not recover.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1),
    default=os.process_cpu_count() or 1,
    show_default="one per core",
    metavar="N",
    help="Number of processes.",
)
def sim(**flags: Any) -> None:
    """Simulate clusters with faults, and check every response, log and disk.

    A seed determines everything, so each violation can be reproduced. Unless they are given, --faults, --nodes and
    --rate are drawn from the seed.
    """
    try:
        sys.exit(_simulate(_Arguments(**flags)))
    except KeyboardInterrupt:
        _tell("interrupted")
        sys.exit(128 + signal.SIGINT)


def _simulate(given: _Arguments) -> int:
    _exit_on_sigterm()
    options = partial(draw, nodes=given.nodes, seconds=given.seconds, rate=given.rate, faults=given.faults, kinds=KINDS)
    if given.seed is None:
        if given.trace or given.shrink or given.html:
            raise click.UsageError("--trace, --shrink and --html need --seed")
        return _run_many(options, given)
    if given.html:
        try:
            # Check that the file is writable before the run, which may take minutes.
            open(given.html, "a").close()
        except OSError as error:
            reason = (error.strerror or str(error)).lower()
            raise click.UsageError(f"cannot write --html {given.html}: {reason}") from error
    return _run_one(options(given.seed), trace=given.trace, html=given.html, shrinking=given.shrink)


# Many seeds


class _Search:
    """The results of consecutive seeds so far."""

    def __init__(self, seeds: range) -> None:
        self._seeds = seeds
        self._started = time.monotonic()
        self._cpu_before = sum(os.times()[:4])
        self._sums: Counter[str] = Counter()
        self._digest = self._in_a_row = 0
        self._excused: list[int] = []
        self.done = 0
        self.failed: list[dict[str, object]] = []

    def add(self, result: Result) -> None:
        self.done += 1
        self._sums.update(result.statistics)
        self._digest ^= hash((result.seed, result.digest))
        self._in_a_row = 0 if result.violation else self._in_a_row + 1
        if result.violation:
            self.failed.append({"seed": result.seed, "violation": result.violation})
        if result.excuse:
            self._excused.append(result.seed)

    @property
    def beyond_repair_share(self) -> float:
        return len(self._excused) / self.done

    def progress(self) -> str:
        elapsed = time.monotonic() - self._started
        minutes_left = elapsed / self.done * (len(self._seeds) - self.done) / 60
        return (
            f"{self.done} done, {len(self.failed)} failed, {len(self._excused)} beyond repair, "
            f"{self._sums['seconds'] / elapsed:.0f}× real time, {minutes_left:.0f} min left"
        )

    def summary(self) -> dict[str, object]:
        return {
            "seeds": self.done,
            "first": self._seeds.start,
            "violations": self.failed,
            # Number of seeds since the last violation.
            "passed_in_a_row": self._in_a_row,
            "elapsed_seconds": round(time.monotonic() - self._started, 1),
            "cpu_seconds": round(sum(os.times()[:4]) - self._cpu_before, 1),
            "cluster_hours": round(self._sums["seconds"] / 3600, 3),
            **{name: round(value, 1) if isinstance(value, float) else value for name, value in self._sums.items()},
            "beyond_repair_share": round(self.beyond_repair_share, 4),
            "beyond_repair_seeds": self._excused,
            "digest": _hexadecimal(self._digest),
        }


def _run_many(options: DrawOptions, given: _Arguments) -> int:
    seeds = range(given.first, given.first + given.seeds)
    search, told = _Search(seeds), time.monotonic()
    _tell(f"seeds {seeds.start} to {seeds.stop - 1}, --jobs {given.jobs}")
    try:
        with progress_bars(transient=True) as bars, contextlib.closing(_results(options, seeds, given.jobs)) as results:
            bars.show("seeds", 0, len(seeds))
            for result in results:
                search.add(result)
                if result.violation:
                    bars.print(f"seed {result.seed}: {result.violation}")
                    if given.fail_fast:
                        break
                bars.show("seeds", search.done, len(seeds), search.progress())
                if not bars.visible and time.monotonic() - told >= PROGRESS_SECONDS:
                    told = time.monotonic()
                    _tell(search.progress())
    finally:
        # Print the summary after a signal too, so that the results of a long search are not lost.
        if search.done:
            print(json.dumps(search.summary(), indent=2))
        if rest := search.done and seeds[search.done :]:
            limit = "" if given.max_beyond_repair is None else f" --max-beyond-repair {given.max_beyond_repair}"
            _tell(f"to continue: raftkv sim --first {rest.start} --seeds {len(rest)}{_flags(given)}{limit}")
    if failed := search.failed:
        again = f"raftkv sim --seed {failed[0]['seed']}{_flags(given)} --trace"
        _tell(f"{len(failed)} of {search.done} seeds fail; to see one: {again}")
    allowed = given.max_beyond_repair
    if allowed is None:
        allowed = MAX_BEYOND_REPAIR + SPARE_RUNS / search.done
    if too_many := search.beyond_repair_share > allowed:
        _tell(
            f"{search.beyond_repair_share:.1%} of the runs are beyond repair, more than --max-beyond-repair "
            f"{allowed:.3g}; run one of beyond_repair_seeds with --seed to see why"
        )
    return 1 if failed or too_many else 0


def _flags(given: _Arguments) -> str:
    """Return the given flags that change what a seed does."""
    faults = None if given.faults is None else ",".join(sorted(given.faults)) or "none"
    values = {"nodes": given.nodes, "seconds": given.seconds, "rate": given.rate, "faults": faults}
    return "".join(f" --{name} {value}" for name, value in values.items() if value is not None)


def _hexadecimal(digest: int) -> str:
    return f"{digest & (1 << 64) - 1:016x}"


def _results(options: DrawOptions, seeds: range, jobs: int) -> Generator[Result]:
    """Yield the results in the order of the seeds, so that those so far are always consecutive."""
    # Workers inherit the imported modules, and their collections need not visit them.
    gc.collect()
    gc.freeze()
    # Restore the default action of SIGTERM in workers. With the inherited handler, a worker that is still starting
    # would ignore the signal, and the pool would wait for it forever.
    processes.register_at_fork(after_in_child=_die_on_sigterm)
    with multiprocessing.get_context("fork").Pool(jobs, _start_worker) as pool:
        yield from pool.imap(_run_and_collect, map(options, seeds))
        # Workers exit by themselves, instead of being terminated by the pool.
        pool.close()
        pool.join()


def _run_and_collect(options: Options) -> Result:
    """Run one seed, and free its garbage, so that a worker needs only the memory of its largest run."""
    result = run(options)
    gc.collect()
    return result


def _start_worker() -> None:
    _ignore_killed_tasks()
    # Ctrl-C reaches the whole process group. Only the parent handles it, and terminates the workers.
    signal.signal(signal.SIGINT, signal.SIG_IGN)


def _exit_on_sigterm() -> None:
    """Exit through an exception on SIGTERM, so that the pool terminates its workers."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))


def _die_on_sigterm() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _tell(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


# One seed


def _ignore_killed_tasks() -> None:
    """Print nothing when the tasks of killed processes are freed. They fail, because they have no event loop."""

    def report(failure: sys.UnraisableHookArgs) -> None:
        named = re.search("<(coroutine|async_generator) object ", failure.err_msg or "")
        if not (named or isinstance(failure.object, Coroutine | AsyncGenerator)):
            sys.__unraisablehook__(failure)

    logging.getLogger("raftkv").addHandler(logging.NullHandler())
    warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
    sys.unraisablehook = report


def _run_one(options: Options, *, trace: bool, html: str | None, shrinking: bool) -> int:
    _ignore_killed_tasks()
    _tell(f"seed {options.seed}: {options}")
    plan = None
    if shrinking:
        options, plan = shrink(options, _tell)
    if trace or html:
        log = Trace(options, plan)
        result = log.run()
        if trace:
            print(*log.lines(), sep="\n")
        if html:
            with open(html, "w", encoding="utf-8") as file:
                file.write(timeline(log, result))
            _tell(f"timeline in {html}")
    else:
        result = run(options, plan)
    for fault in result.plan:
        _tell(f"  {fault}")
    if not trace:
        shown = {"seed": result.seed, "violation": result.violation, "digest": _hexadecimal(result.digest)}
        print(json.dumps({**shown, **result.statistics, "plan": list(map(asdict, result.plan))}, indent=2))
    if result.excuse:
        _tell(f"seed {options.seed} is beyond repair: {result.excuse}")
    if result.violation:
        _tell(f"{result.traceback}seed {options.seed}: {result.violation}")
    return 1 if result.violation else 0
