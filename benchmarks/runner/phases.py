"""Measures engines side by side: all of them run, and each round drives one after the other."""

import contextlib
import itertools
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import grpc

from benchmarks.generators.h2load import OVERLOAD, PEAK, CallJob, CheckFailed, Job, Load, OverloadJob
from benchmarks.machine import keep_awake
from benchmarks.machine.wait_idle import Patience
from benchmarks.scenarios.cli_get import CLI, CommandJob
from benchmarks.scenarios.lease_renewal import KEYS_PER_LEASE, RENEW, STREAMS, RenewJob, grant_many
from benchmarks.scenarios.mixed import (
    BACKGROUND,
    BACKGROUND_WORK,
    MIXED,
    READS,
    STEADY_RATE,
    BackgroundJob,
    BackgroundWork,
    MixJob,
    store_mixed,
)
from benchmarks.scenarios.repeated_request import (
    KEYS,
    KEYSPACE,
    LIST_KEYS,
    MEMORY,
    OVERLOADED,
    POINTS,
    RESTART,
    VALUE_BYTES,
    VALUES,
    WATCHERS,
    WORKS,
    Work,
    sized,
    store_many,
)
from benchmarks.scenarios.restart import restart, store_small
from benchmarks.scenarios.watch import CROWD_SIZES, FAN_OUT, ONE_KEY, SHAPES, WATCH, Shape, WatchJob
from benchmarks.servers import engines
from benchmarks.servers.engines import CONTENDERS, Contender, Engine, EngineError

MEBIBYTE = 2**20
MIXTURE = f"{READS:.0%} reads, {1 - READS:.0%} puts of 256 B"
FEW_IN_FLIGHT = Load(10, 1)
"""The load for values of all sizes."""
SMALL_PER_LARGE = 10
"""Number of keys of 256 B that `restart` stores for each key of 1 KiB that other benchmarks store."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What to measure, and for how long."""

    members: tuple[int, ...]
    """Sizes of the clusters."""
    works: tuple[str, ...]
    loads: tuple[Load, ...] | None
    """Use only these of the loads of each benchmark; None: all."""
    rounds: int
    seconds: float
    """Duration of a run."""
    requests: int | None
    """Number of requests in a run, instead of as many as fit into `seconds`."""
    keys: int
    """Number of keys of 1 KiB in benchmarks with many keys."""
    patience: float
    """Maximum delay of a run in seconds while other processes use the machine."""
    contenders: tuple[Contender, ...]
    """Ratios are relative to the first."""
    tls: tuple[bool, ...]
    """Whether clusters use TLS: one setting or both."""
    curve: tuple[Load, ...] = ()
    """Loads that replace the usual ones, with latencies for each."""


@dataclass(frozen=True, slots=True)
class Place:
    """Position of a cell in a plot whose x-axis is not the number of requests in flight."""

    title: str
    """Title of the plot."""
    axis: str
    """Label of the x-axis."""
    value: float


@dataclass(slots=True, kw_only=True)
class Cell:
    """A row of the table."""

    members: int
    work: str
    title: str
    load: str
    unit: str
    tls: bool = False
    place: Place | None = None
    kinds: tuple[str, ...] = tuple(one.name for one in CONTENDERS)
    """Names of the engines, which are the keys of the following fields."""
    figures: dict[str, list[float]] = field(init=False)
    """The result of each round, in `unit`."""
    cpu: dict[str, list[float]] = field(init=False)
    """CPU time of all members per request in µs, for each round. Other processes affect it less than the rate."""
    latency_ms: dict[str, list[tuple[float, float]]] = field(init=False)
    """p50 and p99 of each round, if measured."""
    saturated: dict[str, int] = field(init=False)
    """Number of rounds in which the load generator was too busy or too late."""
    requests: dict[str, int] = field(default_factory=dict)
    """Number of requests in a round."""
    others: list[float] = field(default_factory=list)
    """Part of the CPUs that other processes used in each run (0 to 1)."""
    repeated: int = 0
    """Number of runs that were repeated because other processes disturbed them."""
    elections: dict[str, int] = field(default_factory=dict)
    failure: str | None = None

    def __post_init__(self) -> None:
        self.figures = {kind: [] for kind in self.kinds}
        self.cpu = {kind: [] for kind in self.kinds}
        self.latency_ms = {kind: [] for kind in self.kinds}
        self.saturated = dict.fromkeys(self.kinds, 0)

    def median(self, kind: str) -> float:
        """Return the median of an engine's results."""
        return statistics.median(self.figures[kind])

    @property
    def ratios(self) -> dict[str, float]:
        """The median of each other engine divided by that of the first. Empty if the measurement failed."""
        first, *others = self.kinds
        return {} if self.failure else {kind: self.median(kind) / self.median(first) for kind in others}


def measure(plan: Plan, directory: Path) -> Iterator[Cell]:
    """Measure everything in the plan, with the data in a directory. Yield each cell when it is complete."""
    for size, tls, (wanted, phase) in itertools.product(plan.members, plan.tls, _PHASES):
        works = [work for work in plan.works if work in wanted]
        if not works or (phase is _restart and (size, tls) != (1, plan.tls[0])):
            continue
        _say(f"starting clusters of {size} {'with' if tls else 'without'} TLS")
        with tempfile.TemporaryDirectory(dir=directory) as data, contextlib.ExitStack() as stack:
            clusters = {
                one.name: stack.enter_context(engines.running(one, size, Path(data, str(place)), tls=tls))
                for place, one in enumerate(plan.contenders)
            }
            for cell in phase(plan, size, clusters, works, directory / "body"):
                cell.tls = tls
                yield cell


Clusters = dict[str, Engine]
Phase = Callable[[Plan, int, Clusters, list[str], Path], Iterator[Cell]]


def _empty(plan: Plan, size: int, clusters: Clusters, works: list[str], body: Path) -> Iterator[Cell]:
    """Measure with a store that is empty at first."""
    yield from _calls(plan, size, clusters, works, body)
    if OVERLOADED in works:
        title = f"{WORKS['put'].title}: throughput at {OVERLOAD} relative to {PEAK}"
        cell = _cell(clusters, size, OVERLOADED, title, str(OVERLOAD), unit="of the peak")
        yield _fill(
            cell, plan, clusters, lambda engine: OverloadJob(WORKS["put"].call(engine.leader().connection), body)
        )
    if CLI in works:
        cell = _cell(clusters, size, CLI, "`etcdctl get`, `raftctl get`", "", unit="ms")
        yield _fill(cell, plan, clusters, CommandJob.prepare)
    if FAN_OUT in works:
        yield from _watch(plan, size, clusters, FAN_OUT, [ONE_KEY])
    if WATCH in works:
        yield from _watch(plan, size, clusters, WATCH, SHAPES)


def _large(plan: Plan, size: int, clusters: Clusters, works: list[str], body: Path) -> Iterator[Cell]:
    """Measure with many keys of 1 KiB in the store, and the memory that these need."""
    cell = _store_and_measure_memory(size, clusters, plan.keys)
    if MEMORY in works:
        yield cell
    yield from _calls(plan, size, clusters, works, body)


def _calls(plan: Plan, size: int, clusters: Clusters, works: list[str], body: Path) -> Iterator[Cell]:
    for name in works:
        if name in WORKS:
            work = WORKS[name]
            for load in plan.curve if plan.curve and work.loads == POINTS else work.loads:
                if plan.loads is None or load in plan.loads:
                    cell = _cell(clusters, size, name, work.title, str(load))
                    yield _fill(cell, plan, clusters, partial(_call_job, plan, work, load, body))


def _mixed(plan: Plan, size: int, clusters: Clusters, _works: list[str], _body: Path) -> Iterator[Cell]:
    _store_mixed(clusters, 0, plan.keys)
    title = f"{MIXTURE}, over {plan.keys:,} keys"
    for load in plan.curve or POINTS:
        if plan.loads is None or load in plan.loads:
            cell = _cell(clusters, size, MIXED, title, str(load))
            yield _fill(cell, plan, clusters, partial(_mix_job, load, plan.keys))


def _background(plan: Plan, size: int, clusters: Clusters, _works: list[str], _body: Path) -> Iterator[Cell]:
    _store_and_measure_memory(size, clusters, plan.keys)
    _store_mixed(clusters, 0, plan.keys)
    for background in BACKGROUND_WORK:
        title = f"p99 of {STEADY_RATE:,.0f} puts/s {background.title}"
        cell = _cell(clusters, size, BACKGROUND, title, "", unit="ms")
        yield _fill(cell, plan, clusters, partial(_background_job, plan.keys, background))


def _values(plan: Plan, size: int, clusters: Clusters, _works: list[str], body: Path) -> Iterator[Cell]:
    for value_bytes in VALUE_BYTES:
        for what, work in sized(value_bytes).items():
            cell = _cell(clusters, size, f"{VALUES}-{what}", work.title, str(FEW_IN_FLIGHT))
            cell.place = Place(work.title.partition(",")[0], "value size (bytes)", value_bytes)
            yield _fill(cell, plan, clusters, partial(_sized_job, work, body))


def _keyspace(plan: Plan, size: int, clusters: Clusters, _works: list[str], _body: Path) -> Iterator[Cell]:
    stored = 0
    for keys in KEYS:
        _store_mixed(clusters, stored, keys)
        stored = keys
        load = POINTS[1]
        cell = _cell(clusters, size, KEYSPACE, f"{MIXTURE}, over {keys:,} keys", str(load))
        cell.place = Place(MIXTURE, "keys", keys)
        yield _fill(cell, plan, clusters, partial(_mix_job, load, keys))


def _watchers(plan: Plan, size: int, clusters: Clusters, _works: list[str], _body: Path) -> Iterator[Cell]:
    yield from _watch(plan, size, clusters, WATCHERS, CROWD_SIZES)


def _store_mixed(clusters: Clusters, first: int, last: int) -> None:
    for kind, engine in clusters.items():
        _say(f"{kind}: storing {last:,} keys of 256 B")
        store_mixed(engine.leader().connection, first, last)
        engines.settle(engine)


def _cell(clusters: Clusters, size: int, work: str, title: str, load: str, unit: str = "/s") -> Cell:
    return Cell(kinds=tuple(clusters), members=size, work=work, title=title, load=load, unit=unit)


def _sized_job(work: Work, body: Path, engine: Engine) -> Job:
    return CallJob(work.call(engine.leader().connection), FEW_IN_FLIGHT, body, timed=True)


def _mix_job(load: Load, keys: int, _: Engine) -> Job:
    return MixJob(load, keys)


def _background_job(keys: int, background: BackgroundWork, _: Engine) -> Job:
    return BackgroundJob(keys, background)


def _call_job(plan: Plan, work: Work, load: Load, body: Path, engine: Engine) -> Job:
    return CallJob(work.call(engine.leader().connection), load, body, timed=bool(plan.curve))


def _watch(plan: Plan, size: int, clusters: Clusters, name: str, shapes: Sequence[Shape]) -> Iterator[Cell]:
    for shape in shapes:
        if plan.loads is None or shape.load in plan.loads:
            cell = _cell(clusters, size, name, shape.title, str(shape.load))
            if name == WATCHERS:
                cell.place = Place("Watch of 1 key", "watchers", shape.fan_out)
            yield _fill(cell, plan, clusters, partial(_watch_job, shape))


def _watch_job(shape: Shape, _: Engine) -> Job:
    return WatchJob(shape)


def _renew(plan: Plan, size: int, clusters: Clusters, _works: list[str], _body: Path) -> Iterator[Cell]:
    title = f"LeaseKeepAlive of {plan.keys:,} leases with {KEYS_PER_LEASE} keys each"
    cell = _cell(clusters, size, RENEW, title, str(Load(1, STREAMS)))
    yield _fill(cell, plan, clusters, partial(_renew_job, plan.keys))


def _renew_job(leases: int, engine: Engine) -> Job:
    _say(f"  {engine.kind}: granting {leases:,} leases")
    grant_many(engine.leader().endpoint, leases)
    return RenewJob(leases)


def _store_and_measure_memory(size: int, clusters: Clusters, keys: int) -> Cell:
    title = f"Memory of the leader with {max(keys, LIST_KEYS):,} keys of 1 KiB"
    cell = _cell(clusters, size, MEMORY, title, "", unit="MiB")
    for kind, engine in clusters.items():
        _say(f"{size} member{'s' * (size > 1)}, {kind}: storing {max(keys, LIST_KEYS):,} keys of 1 KiB")
        store_many(engine.leader().connection, max(keys, LIST_KEYS))
        engines.settle(engine)
        cell.figures[kind].append(engine.leader().resident_bytes() / MEBIBYTE)
    return cell


def _restart(plan: Plan, size: int, clusters: Clusters, _works: list[str], _body: Path) -> Iterator[Cell]:
    keys = plan.keys * SMALL_PER_LARGE
    stored = f"with {keys:,} keys of 256 B"
    time_cell, memory_cell = (
        _cell(clusters, size, RESTART, f"{what} {stored}", "", unit)
        for what, unit in (("Restart after kill -9", "s"), ("Memory after a restart", "MiB"))
    )
    for kind, engine in clusters.items():
        _say(f"1 member, {kind}: storing {keys:,} keys of 256 B")
        try:
            store_small(engine, keys)
            found = restart(engine, plan.rounds)
        except (CheckFailed, EngineError, OSError) as error:
            time_cell.failure = memory_cell.failure = f"{kind}: {error}"
            break
        time_cell.figures[kind] += found.seconds
        memory_cell.figures[kind] += [size / MEBIBYTE for size in found.resident_bytes]
        _say(f"  {kind} {found.seconds[-1]:.1f} s, {memory_cell.figures[kind][-1]:,.0f} MiB")
    yield time_cell
    yield memory_cell


def _fill(cell: Cell, plan: Plan, clusters: Clusters, prepare: Callable[[Engine], Job]) -> Cell:
    """Measure one cell and return it. `prepare` prepares an engine and returns its job."""
    _say(f"{cell.members} member{'s' * (cell.members > 1)}, {cell.title}, {cell.load}")
    try:
        _rounds(cell, plan, clusters, prepare)
    except CheckFailed as error:
        cell.failure = str(error)
        _say(f"  FAILED: {error}")
    return cell


def _rounds(cell: Cell, plan: Plan, clusters: Clusters, prepare: Callable[[Engine], Job]) -> None:
    """Warm the engines up, then measure them in turn for several rounds."""
    jobs = {}
    for kind, engine in clusters.items():
        with _named(engine):
            jobs[kind] = prepare(engine)
            cell.requests[kind] = jobs[kind].size(engine.leader().endpoint, plan.seconds, plan.requests)
    for _ in range(plan.rounds):
        for kind, engine in clusters.items():
            with _named(engine):
                _run(cell, plan, clusters, kind, jobs[kind])
        unit = cell.unit if cell.unit == "/s" else f" {cell.unit}"
        latest = {kind: figures[-1] for kind, figures in cell.figures.items()}
        _say("  " + ", ".join(f"{kind} {value:,.{0 if value >= 100 else 2}f}{unit}" for kind, value in latest.items()))


@contextlib.contextmanager
def _named(engine: Engine) -> Iterator[None]:
    """Turn errors into a `CheckFailed` that names the engine and the number of elections during the run."""
    term = engine.term()
    try:
        yield
    except (CheckFailed, EngineError, grpc.RpcError) as error:
        reason = f"{error.code()}: {error.details()}" if isinstance(error, grpc.Call) else str(error)
        with contextlib.suppress(EngineError, grpc.RpcError):
            elections = engine.term() - term
            reason += f" ({elections} elections)" if elections else ""
        raise CheckFailed(f"{engine.kind}: {reason}") from error


def _run(cell: Cell, plan: Plan, clusters: Clusters, kind: str, job: Job) -> None:
    """Run a job on one engine and record the result. Repeat the run if other processes disturbed it."""
    patience = Patience(
        plan.patience, lambda: keep_awake.cpu_seconds() + sum(engine.cpu_seconds() for engine in clusters.values())
    )
    while True:
        engines.settle(*clusters.values())
        patience.wait()
        leader = clusters[kind].leader()
        term = clusters[kind].term()
        used = clusters[kind].cpu_seconds()
        sample = job.run(leader.endpoint, cell.requests[kind])
        used = clusters[kind].cpu_seconds() - used
        share, counts = patience.judge()
        cell.elections[kind] = cell.elections.get(kind, 0) + clusters[kind].term() - term
        if counts:
            break
        cell.repeated += 1
    cell.others.append(share)
    cell.cpu[kind].append(used / sample.operations * 1e6)
    cell.figures[kind].append(sample.rate)
    cell.saturated[kind] += sample.saturated
    if sample.latency_ms is not None:
        cell.latency_ms[kind].append(sample.latency_ms)


_PHASES: tuple[tuple[set[str], Phase], ...] = (
    ({name for name, work in WORKS.items() if not work.needs_many} | {OVERLOADED, CLI, FAN_OUT, WATCH}, _empty),
    ({name for name, work in WORKS.items() if work.needs_many} | {MEMORY}, _large),
    ({MIXED}, _mixed),
    ({BACKGROUND}, _background),
    ({RENEW}, _renew),
    ({RESTART}, _restart),
    ({VALUES}, _values),
    ({KEYSPACE}, _keyspace),
    ({WATCHERS}, _watchers),
)
"""Which benchmarks share their clusters, and the function that runs them."""


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
