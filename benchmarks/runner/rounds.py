"""Measures engines side by side: all of them run, and each round drives one after the other."""

import contextlib
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import grpc

from benchmarks.generators.load import Load
from benchmarks.machine.wait_idle import IdleWaiter
from benchmarks.runner.cell import Cell, Place
from benchmarks.runner.plan import Plan
from benchmarks.scenarios.job import Job
from benchmarks.servers.engines import Engine, EngineError, settle
from tests.support.load.cpu_time import process_cpu_seconds
from tests.support.load.errors import CheckFailed


class Runner:
    """Measures cells on running engines, which have the same size and TLS setting.

    `body` is a temporary file for the request of h2load. `idle_loops` are the process IDs from `keep_awake`, whose CPU
    time does not count as that of other processes.
    """

    def __init__(self, plan: Plan, engines: Sequence[Engine], body: Path, idle_loops: Sequence[int]) -> None:
        self.plan = plan
        self.engines = engines
        self.body = body
        self._idle_loops = idle_loops

    def cell(
        self, work: str, title: str, load: Load | None = None, *, unit: str = "/s", place: Place | None = None
    ) -> Cell:
        """Return a cell without results."""
        return Cell(
            kinds=tuple(engine.kind for engine in self.engines),
            members=len(self.engines[0].members),
            tls=self.engines[0].tls,
            work=work,
            title=title,
            load="" if load is None else str(load),
            unit=unit,
            place=place,
        )

    def fill(self, cell: Cell, prepare: Callable[[Engine], Job]) -> Cell:
        """Measure a cell and return it, with its results or its failure. `prepare` returns the job of an engine."""
        say(f"{cell.cluster}, {cell.title}, {cell.load}")
        try:
            self._rounds(cell, prepare)
        except CheckFailed as error:
            cell.fail(str(error))
            say(f"  FAILED: {error}")
        return cell

    def _rounds(self, cell: Cell, prepare: Callable[[Engine], Job]) -> None:
        """Warm the engines up, then measure them in turn for several rounds."""
        runs = []
        for engine in self.engines:
            with _named(engine):
                job = prepare(engine)
                runs.append((engine, job, job.size(engine.leader().endpoint, self.plan.seconds, self.plan.requests)))
        unit = cell.unit if cell.unit == "/s" else f" {cell.unit}"
        for _ in range(self.plan.rounds):
            for engine, job, requests in runs:
                with _named(engine):
                    self._run(cell, engine, job, requests)
            latest = ((kind, figures[-1]) for kind, figures in cell.figures.items())
            say("  " + ", ".join(f"{kind} {value:,.{0 if value >= 100 else 2}f}{unit}" for kind, value in latest))

    def _run(self, cell: Cell, engine: Engine, job: Job, requests: int) -> None:
        """Run a job on one engine and record the result. Repeat the run if other processes disturbed it."""
        waiter = IdleWaiter(self.plan.wait_idle_seconds, self._own_cpu_seconds)
        while True:
            settle(*self.engines)
            waiter.wait()
            endpoint, term, used = engine.leader().endpoint, engine.term(), engine.cpu_seconds()
            sample = job.run(endpoint, requests)
            used = engine.cpu_seconds() - used
            others, valid = waiter.judge()
            cell.add_elections(engine.kind, engine.term() - term)
            if valid:
                cell.add_run(engine.kind, requests, sample, used, others)
                return
            cell.add_repetition()

    def _own_cpu_seconds(self) -> float:
        servers = sum(engine.cpu_seconds() for engine in self.engines)
        return servers + sum(map(process_cpu_seconds, self._idle_loops))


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


def say(text: str) -> None:
    """Log a line to stderr, so that stdout contains only the results."""
    print(text, file=sys.stderr, flush=True)
