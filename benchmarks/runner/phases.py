"""Divides a plan into phases. The scenarios of a phase share their clusters and the data in them."""

import contextlib
import itertools
import tempfile
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from benchmarks.generators.load import Load
from benchmarks.machine import keep_awake
from benchmarks.runner.cell import Cell, Place
from benchmarks.runner.plan import Plan
from benchmarks.runner.rounds import Runner, say
from benchmarks.scenarios import python_client
from benchmarks.scenarios.background import BACKGROUND_WORK, STEADY_RATE, BackgroundJob
from benchmarks.scenarios.cli_get import CommandJob
from benchmarks.scenarios.job import Job
from benchmarks.scenarios.lease_renewal import KEYS_PER_LEASE, STREAMS, RenewJob, grant_many
from benchmarks.scenarios.mixed import READS, MixJob
from benchmarks.scenarios.repeated_request import (
    LIST_KEYS,
    OVERLOAD,
    PEAK,
    POINTS,
    WORKS,
    CallJob,
    OverloadJob,
    Work,
    sized,
)
from benchmarks.scenarios.restart import restart, store_small
from benchmarks.scenarios.restore import restore, save
from benchmarks.scenarios.stored_keys import store_many, store_mixed
from benchmarks.scenarios.watch import CROWD_SIZES, ONE_KEY, SHAPES, Shape, WatchJob
from benchmarks.servers.engines import Engine, EngineError, running, settle
from tests.support.load.errors import CheckFailed

MIXED, OVERLOADED, BACKGROUND, RENEW = "mixed", "overload", "background", "renew"
FAN_OUT, WATCH, CLI, MEMORY, RESTART = "fanout", "watch", "cli", "memory", "restart"
VALUES, KEYSPACE, WATCHERS = "values", "keyspace", "watchers"
PYTHON, RESTORE = "python", "restore"
NAMES = (
    *WORKS,
    PYTHON,
    MIXED,
    OVERLOADED,
    BACKGROUND,
    RENEW,
    FAN_OUT,
    WATCH,
    CLI,
    MEMORY,
    RESTART,
    RESTORE,
    VALUES,
    KEYSPACE,
    WATCHERS,
)
"""The names that `--work` accepts. README.md describes them."""

VALUE_BYTES = (100, 1000, 10_000, 100_000, 1_000_000)
"""Sizes of the values in `values`."""
KEYS = (1000, 10_000, 100_000, 1_000_000)
"""Numbers of keys in `keyspace`."""
MEBIBYTE = 2**20
MIXTURE = f"{READS:.0%} reads, {1 - READS:.0%} puts of 256 B"
FEW_IN_FLIGHT = Load(10, 1)
"""The load for values of all sizes."""
SMALL_PER_LARGE = 10
"""Number of keys of 256 B that `restart` stores for each key of 1 KiB that other benchmarks store. `restore`
stores half as many."""
PYTHON_CALLS_PER_SECOND = 1000
"""Number of calls that `python` makes for each second of a run."""

type Phase = Callable[[Runner, list[str]], Iterator[Cell]]
"""Measures the scenarios with these names on new clusters."""


def measure(plan: Plan, directory: Path) -> Iterator[Cell]:
    """Measure everything in the plan, with the data in a directory. Yield each cell when it is complete.

    Raises:
        EngineError: a cluster did not start, or has no leader.
        CheckFailed: keys that a phase has stored are missing.
    """
    with keep_awake.processors() if plan.keep_awake else contextlib.nullcontext(()) as idle_loops:
        for size, tls, (wanted, phase) in itertools.product(plan.members, plan.tls, _PHASES):
            works = [work for work in plan.works if work in wanted]
            if not works or (phase in (_restart, _restore) and (size, tls) != (1, plan.tls[0])):
                continue
            if phase is _python and (size, tls) != (plan.members[0], False):
                continue
            say(f"starting clusters of {size} {'with' if tls else 'without'} TLS")
            with tempfile.TemporaryDirectory(dir=directory) as data, contextlib.ExitStack() as stack:
                engines = [
                    stack.enter_context(running(one, size, Path(data, str(place)), tls=tls))
                    for place, one in enumerate(plan.contenders)
                ]
                yield from phase(Runner(plan, engines, Path(data, "body"), idle_loops), works)


def _empty(runner: Runner, works: list[str]) -> Iterator[Cell]:
    """Measure with a store that is empty at first."""
    yield from _calls(runner, works)
    if OVERLOADED in works:
        put = WORKS["put"]
        title = f"{put.title}: throughput at {OVERLOAD} relative to {PEAK}"
        cell = runner.cell(OVERLOADED, title, OVERLOAD, unit="of the peak")
        yield runner.fill(cell, lambda engine: OverloadJob(put.call(engine.leader().channel), runner.body))
    if CLI in works:
        yield runner.fill(runner.cell(CLI, "`etcdctl get`, `raftctl get`", unit="ms"), CommandJob.prepare)
    if FAN_OUT in works:
        yield from _watch(runner, FAN_OUT, [ONE_KEY])
    if WATCH in works:
        yield from _watch(runner, WATCH, SHAPES)


def _large(runner: Runner, works: list[str]) -> Iterator[Cell]:
    """Measure with many keys of 1 KiB in the store, and the memory that these need."""
    cell = _store_and_measure_memory(runner)
    if MEMORY in works:
        yield cell
    yield from _calls(runner, works)


def _calls(runner: Runner, works: list[str]) -> Iterator[Cell]:
    plan = runner.plan
    for name in works:
        if work := WORKS.get(name):
            for load in filter(plan.includes, plan.curve if plan.curve and work.loads == POINTS else work.loads):
                prepare = partial(_call_job, work, load, runner.body, timed=bool(plan.curve))
                yield runner.fill(runner.cell(name, work.title, load), prepare)


def _mixed(runner: Runner, _: list[str]) -> Iterator[Cell]:
    plan = runner.plan
    _store_mixed(runner, 0, plan.keys)
    for load in filter(plan.includes, plan.curve or POINTS):
        cell = runner.cell(MIXED, f"{MIXTURE}, over {plan.keys:,} keys", load)
        yield runner.fill(cell, _for_all(MixJob(load, plan.keys)))


def _background(runner: Runner, _: list[str]) -> Iterator[Cell]:
    _store_and_measure_memory(runner)
    _store_mixed(runner, 0, runner.plan.keys)
    for work in BACKGROUND_WORK:
        cell = runner.cell(BACKGROUND, f"p99 of {STEADY_RATE:,.0f} puts/s {work.title}", unit="ms")
        yield runner.fill(cell, _for_all(BackgroundJob(runner.plan.keys, work)))


def _values(runner: Runner, _: list[str]) -> Iterator[Cell]:
    for value_bytes in VALUE_BYTES:
        for what, work in sized(value_bytes).items():
            place = Place(work.title.partition(",")[0], "value size (bytes)", value_bytes)
            cell = runner.cell(f"{VALUES}-{what}", work.title, FEW_IN_FLIGHT, place=place)
            yield runner.fill(cell, partial(_call_job, work, FEW_IN_FLIGHT, runner.body, timed=True))


def _keyspace(runner: Runner, _: list[str]) -> Iterator[Cell]:
    load = POINTS[1]
    for stored, keys in itertools.pairwise((0, *KEYS)):
        _store_mixed(runner, stored, keys)
        cell = runner.cell(KEYSPACE, f"{MIXTURE}, over {keys:,} keys", load, place=Place(MIXTURE, "keys", keys))
        yield runner.fill(cell, _for_all(MixJob(load, keys)))


def _watchers(runner: Runner, _: list[str]) -> Iterator[Cell]:
    yield from _watch(runner, WATCHERS, CROWD_SIZES)


def _watch(runner: Runner, name: str, shapes: Sequence[Shape]) -> Iterator[Cell]:
    for shape in shapes:
        if runner.plan.includes(shape.load):
            place = Place("Watch of 1 key", "watchers", shape.fan_out) if name == WATCHERS else None
            cell = runner.cell(name, shape.title, shape.load, place=place)
            cell.label = shape.title
            yield runner.fill(cell, _for_all(WatchJob(shape)))


def _renew(runner: Runner, _: list[str]) -> Iterator[Cell]:
    leases = runner.plan.keys

    def prepare(engine: Engine) -> Job:
        say(f"  {engine.kind}: granting {leases:,} leases")
        grant_many(engine.leader().endpoint, leases)
        return RenewJob(leases)

    title = f"LeaseKeepAlive of {leases:,} leases with {KEYS_PER_LEASE} keys each"
    yield runner.fill(runner.cell(RENEW, title, Load(1, STREAMS)), prepare)


def _restart(runner: Runner, _: list[str]) -> Iterator[Cell]:
    keys = runner.plan.keys * SMALL_PER_LARGE
    stored = f"{keys:,} keys of 256 B"
    time_cell = runner.cell(RESTART, f"Restart after kill -9 with {stored}", unit="s")
    memory_cell = runner.cell(RESTART, f"Memory after a restart with {stored}", unit="MiB")
    for engine in runner.engines:
        say(f"{engine.kind}: storing {stored}")
        try:
            store_small(engine, keys)
            found = restart(engine, runner.plan.rounds)
        except (CheckFailed, EngineError, OSError) as error:
            for cell in (time_cell, memory_cell):
                cell.fail(f"{engine.kind}: {error}")
            break
        for seconds, resident_bytes in zip(found.seconds, found.resident_bytes, strict=True):
            time_cell.add_figure(engine.kind, seconds)
            memory_cell.add_figure(engine.kind, resident_bytes / MEBIBYTE)
        say(f"  {engine.kind} {found.seconds[-1]:.1f} s, {found.resident_bytes[-1] / MEBIBYTE:,.0f} MiB")
    yield time_cell
    yield memory_cell


def _restore(runner: Runner, _: list[str]) -> Iterator[Cell]:
    """Let all engines restore the same snapshot, which the first one saves."""
    keys, file = runner.plan.keys * SMALL_PER_LARGE // 2, runner.body.with_name("snapshot.db")
    cell = runner.cell(RESTORE, f"CPU time of a restore and the start with {keys:,} keys of 256 B", unit="s")
    say(f"{runner.engines[0].kind}: saving a snapshot with {keys:,} keys of 256 B")
    expected_hash = save(runner.engines[0], keys, file)
    for engine in [*runner.engines] * runner.plan.rounds:
        try:
            seconds = restore(engine, file, expected_hash)
        except (CheckFailed, EngineError) as error:
            cell.fail(f"{engine.kind}: {error}")
            break
        cell.add_figure(engine.kind, seconds)
        say(f"  {engine.kind} {seconds:.1f} s")
    yield cell


def _python(runner: Runner, _: list[str]) -> Iterator[Cell]:
    """Measure the CPU time of the Python clients. The server is the last contender."""
    plan, engine = runner.plan, runner.engines[-1]
    say(f"CPU time of the Python clients with {engine.kind}")
    cells: dict[str, Cell] = {}
    calls = plan.requests or int(plan.seconds * PYTHON_CALLS_PER_SECOND)
    for method, figures in python_client.measure(engine.leader().endpoint, plan.rounds, calls):
        title = f"CPU time of `{method}`, {python_client.VALUE_BYTES} B"
        new = Cell(members=len(engine.members), work=PYTHON, title=title, load="", unit="µs", kinds=tuple(figures))
        for side, microseconds in figures.items():
            cells.setdefault(method, new).add_figure(side, microseconds)
    yield from cells.values()


def _store_mixed(runner: Runner, first: int, last: int) -> None:
    for engine in runner.engines:
        say(f"{engine.kind}: storing {last:,} keys of 256 B")
        store_mixed(engine.leader().channel, first, last)
        settle(engine)


def _store_and_measure_memory(runner: Runner) -> Cell:
    keys = max(runner.plan.keys, LIST_KEYS)
    cell = runner.cell(MEMORY, f"Memory of the leader with {keys:,} keys of 1 KiB", unit="MiB")
    for engine in runner.engines:
        say(f"{engine.kind}: storing {keys:,} keys of 1 KiB")
        store_many(engine.leader().channel, keys)
        settle(engine)
        cell.add_figure(engine.kind, engine.leader().resident_bytes() / MEBIBYTE)
    return cell


def _call_job(work: Work, load: Load, body: Path, engine: Engine, *, timed: bool) -> Job:
    return CallJob(work.call(engine.leader().channel), load, body, timed=timed)


def _for_all(job: Job) -> Callable[[Engine], Job]:
    """Return the preparation of a job that is the same for all engines."""
    return lambda _: job


_PHASES: tuple[tuple[set[str], Phase], ...] = (
    ({name for name, work in WORKS.items() if not work.needs_many} | {OVERLOADED, CLI, FAN_OUT, WATCH}, _empty),
    ({name for name, work in WORKS.items() if work.needs_many} | {MEMORY}, _large),
    ({MIXED}, _mixed),
    ({BACKGROUND}, _background),
    ({RENEW}, _renew),
    ({RESTART}, _restart),
    ({RESTORE}, _restore),
    ({VALUES}, _values),
    ({KEYSPACE}, _keyspace),
    ({WATCHERS}, _watchers),
    ({PYTHON}, _python),
)
"""Which benchmarks share their clusters, and the function that runs them."""
