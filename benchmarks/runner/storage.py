"""Runs the storage workload. Only one engine runs at a time, because they would compete for the page cache."""

import itertools
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.runner.cell import Cell
from benchmarks.runner.plan import Plan
from benchmarks.runner.rounds import say
from benchmarks.scenarios.storage import ROWS, Row, Workload, run_step
from benchmarks.servers.contenders import ETCD, Contender
from benchmarks.servers.engines import running, settle
from tests.support.load.errors import CheckFailed
from tests.support.load.go_client import FLAGS, Figures, GoClient

STORAGE = "storage"
"""The name of the workload for `--work`."""


def measure_storage(plan: Plan, workload: Workload, directory: Path) -> list[Cell]:
    """Return a cell for each row of the selected steps.

    etcd and the last form of raftkv in the plan are measured, with the plan's first TLS setting.

    Raises:
        EngineError: a cluster did not start, or lost a member.
    """
    forms = [one for one in plan.contenders if one is not ETCD]
    contenders = [one for one in plan.contenders if one is ETCD] + forms[-1:]
    rows = [row for row in ROWS if row.members in plan.members and row.step in workload.steps]
    cells = {row: _cell(row, workload, contenders, tls=plan.tls[0]) for row in rows}
    sizes = sorted({row.members for row in rows})
    for size, _, contender in itertools.product(sizes, range(workload.runs), contenders):
        for step, result in _run(contender, size, workload, directory, tls=plan.tls[0]):
            for row, cell in cells.items():
                if isinstance(result, CheckFailed) and row.members == size:
                    cell.fail(f"{contender.name}: {result}")
                elif isinstance(result, dict) and (row.members, row.step) == (size, step):
                    cell.add_figure(contender.name, result[row.figure])
    return list(cells.values())


def _cell(row: Row, workload: Workload, contenders: Sequence[Contender], *, tls: bool) -> Cell:
    return Cell(
        kinds=tuple(one.name for one in contenders),
        members=row.members,
        tls=tls,
        work=STORAGE,
        title=row.title,
        load=f"{workload.keys_on(row.members):,} keys",
        unit=row.unit,
        label=row.label,
    )


def _run(
    contender: Contender, size: int, workload: Workload, directory: Path, *, tls: bool
) -> Iterator[tuple[str, Figures | CheckFailed]]:
    """Yield the result of each step on a new cluster. A failed check invalidates the run, but later steps still run,
    because their figures in the log help to find the cause."""
    keys = workload.keys_on(size)
    say(f"{contender.name}: storage workload with {keys:,} keys in a cluster of {size}")
    with (
        tempfile.TemporaryDirectory(dir=directory) as data,
        running(contender, size, Path(data), tls=tls, flags=FLAGS) as engine,
    ):
        client = GoClient(directory=Path(data), keys=keys)
        for step in workload.steps_on(size):
            # HashKV is measured right after the start, before background work can warm any cache.
            if step != "hash":
                settle(engine)
            try:
                figures = run_step(engine, client, step, workload.seconds)
            except CheckFailed as error:
                say(f"  FAILED: {error}")
                yield step, error
            else:
                say(f"  {step}: " + ", ".join(f"{name} {value:,.2f}" for name, value in figures.items()))
                yield step, figures
