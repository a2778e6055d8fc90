"""`raftkv sim`: simulate clusters for one seed or many.

Violations go to stderr, with a progress bar on a terminal, and the results to stdout as one JSON object. The exit
status is 0 if every check passed, 1 after a violation, 2 for invalid arguments, and 130 after Ctrl-C. An exception is a
violation of its seed only.
"""

import argparse
import gc
import json
import logging
import multiprocessing
import os
import re
import signal
import sys
import time
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Sequence
from dataclasses import asdict
from functools import partial

from raftkv import system
from raftkv.observe.progress_bars import progress_bars
from raftkv.simulation.faults import KINDS
from raftkv.simulation.options import SECONDS, Options, draw
from raftkv.simulation.run import Result, run
from raftkv.simulation.shrink import shrink
from raftkv.simulation.timeline import timeline
from raftkv.simulation.trace import Trace

MAX_RUNS, MAX_RUN_SECONDS = 32, 640.0
"""Runs and simulated seconds after which a worker process is replaced. By then it has about 200 MB of garbage."""

DrawOptions = Callable[[int], Options]
"""Returns the options of a seed."""


def main(arguments: Sequence[str]) -> int:
    """Run the command and return its exit status."""
    try:
        return _simulate(arguments)
    except KeyboardInterrupt:
        _tell("interrupted")
        return 128 + signal.SIGINT


def _simulate(arguments: Sequence[str]) -> int:
    parser = _parser()
    given = parser.parse_args(arguments)
    _exit_on_sigterm()
    options = partial(draw, nodes=given.nodes, seconds=given.seconds, rate=given.rate, faults=given.faults, kinds=KINDS)
    if given.seed is None:
        if given.trace or given.shrink or given.html:
            parser.error("--trace, --shrink and --html need --seed")
        return _run_many(options, range(given.first, given.first + given.seeds), given.jobs, given.fail_fast)
    if given.html:
        try:
            # Before the run, which may take minutes.
            open(given.html, "a").close()
        except OSError as error:
            parser.error(f"cannot write --html {given.html}: {(error.strerror or str(error)).lower()}")
    return _run_one(options(given.seed), trace=given.trace, html=given.html, shrinking=given.shrink)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="raftkv sim",
        description="Simulate clusters with faults, and check every response, log and disk. A seed determines "
        "everything, so each violation can be reproduced.",
        epilog=f"Fault types: {', '.join(KINDS)}.",
    )
    add = parser.add_argument
    add("--seeds", type=_positive, default=100, help="number of seeds to run (100)")
    add("--first", type=int, default=1, help="first seed (1)")
    add("--seed", type=int, help="run only this seed")
    add("--trace", action="store_true", help="print messages, faults and requests (with --seed)")
    add("--shrink", action="store_true", help="find the fewest faults that still cause the violation (with --seed)")
    add("--html", metavar="FILE", help="write a timeline (with --seed)")
    add("--faults", type=_faults, help="comma-separated fault types, all or none (default: drawn from the seed)")
    add("--nodes", type=int, choices=(1, 3, 5, 7), help="number of members (default: drawn from the seed)")
    add("--seconds", type=_above_zero, help=f"simulated seconds with faults ({SECONDS:g})")
    add("--rate", type=_above_zero, help="operations per second (default: drawn from the seed)")
    add("--fail-fast", action="store_true", help="stop after the first violation")
    add("--jobs", type=_positive, default=os.cpu_count() or 1, help="number of processes (one per core)")
    return parser


def _positive(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"{text} is not at least 1")
    return number


def _above_zero(text: str) -> float:
    number = float(text)
    if not 0 < number < float("inf"):
        raise argparse.ArgumentTypeError(f"{text} is not above 0")
    return number


def _faults(text: str) -> frozenset[str]:
    if text == "all":
        return frozenset(KINDS)
    chosen = frozenset(filter(None, text.split(","))) - {"none"}
    if unknown := sorted(chosen - set(KINDS)):
        raise argparse.ArgumentTypeError(f"unknown fault types {', '.join(unknown)}; choose from {', '.join(KINDS)}")
    return chosen


# Many seeds


def _run_many(options: DrawOptions, seeds: range, jobs: int, fail_fast: bool) -> int:
    started = time.monotonic()
    cpu_before = sum(os.times()[:4])
    sums: Counter[str] = Counter()
    digest = 0
    failed: list[dict[str, object]] = []
    _tell(f"seeds {seeds.start} to {seeds.stop - 1}, --jobs {jobs}")
    with progress_bars(transient=True) as bars:
        bars.show("seeds", 0, len(seeds))
        for done, result in enumerate(_results(options, seeds, jobs), 1):
            sums.update(result.statistics)
            # Independent of the order in which workers finish.
            digest ^= hash((result.seed, result.digest))
            if result.violation:
                failed.append({"seed": result.seed, "violation": result.violation})
                bars.print(f"seed {result.seed}: {result.violation}")
                if fail_fast:
                    break
            speed = sums["seconds"] / (time.monotonic() - started)
            bars.show("seeds", done, len(seeds), f"{done} done, {len(failed)} failed, {speed:.0f}× real time")
    summary = {
        "seeds": done,
        "first": seeds.start,
        "violations": failed,
        "elapsed_seconds": round(time.monotonic() - started, 1),
        "cpu_seconds": round(sum(os.times()[:4]) - cpu_before, 1),
        "cluster_hours": round(sums["seconds"] / 3600, 3),
        **{name: round(value, 1) if isinstance(value, float) else value for name, value in sums.items()},
        "digest": _hexadecimal(digest),
    }
    print(json.dumps(summary, indent=2))
    if failed:
        _tell(f"{len(failed)} of {len(seeds)} seeds fail; to see one: raftkv sim --seed {failed[0]['seed']} --trace")
    return 1 if failed else 0


def _hexadecimal(digest: int) -> str:
    return f"{digest & (1 << 64) - 1:016x}"


def _results(options: DrawOptions, seeds: range, jobs: int) -> Iterator[Result]:
    # Workers inherit the imported modules, and end before their garbage is worth collecting.
    gc.collect()
    gc.freeze()
    runs = max(1, min(MAX_RUNS, int(MAX_RUN_SECONDS // options(seeds.start).seconds)))
    # The pool waits for workers that it terminates. With our handler, one that is still starting would ignore SIGTERM.
    system.register_at_fork(after_in_child=_die_on_sigterm)
    with multiprocessing.get_context("fork").Pool(jobs, _start_worker, maxtasksperchild=runs) as pool:
        yield from pool.imap_unordered(run, map(options, seeds))
        # Workers exit by themselves, instead of being terminated by the pool.
        pool.close()
        pool.join()


def _start_worker() -> None:
    gc.disable()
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

    def report(failure: "sys.UnraisableHookArgs") -> None:
        # Since Python 3.14, only the message names the object.
        named = re.search("<(coroutine|async_generator) object ", failure.err_msg or "")
        if not (named or isinstance(failure.object, Coroutine | AsyncGenerator)):
            sys.__unraisablehook__(failure)

    logging.getLogger("raftkv").addHandler(logging.NullHandler())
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
    if result.violation:
        _tell(f"{result.traceback}seed {options.seed}: {result.violation}")
    return 1 if result.violation else 0
