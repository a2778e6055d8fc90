"""Compare etcd and raftkv under the same load, and print the results.

Progress is printed to stderr. benchmarks/README.md describes each workload.
"""

import argparse
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks.argument_types import count, counts, loads, some_of
from benchmarks.reports import json_file, page, plots, summary, table
from benchmarks.runner.archive import ARCHIVE, measure_archive
from benchmarks.runner.cell import Cell
from benchmarks.runner.phases import CLI, FAN_OUT, NAMES, PYTHON, RESTART, RESTORE, measure
from benchmarks.runner.plan import CURVE, Plan
from benchmarks.runner.storage import STORAGE, measure_storage
from benchmarks.scenarios.storage import STEPS, Workload
from benchmarks.servers.contenders import ETCD, FORMS, missing, versions
from benchmarks.servers.engines import EngineError
from tests.support.load import go_client
from tests.support.load.errors import CheckFailed
from tests.support.load.machine import describe

EXAMPLES = (
    "--quick",
    "--work storage --keys 100000 --duration 20 --summary summary.svg",
    "--forms compiled --tls on --work txn --load 66x1",
    "--members 1,3,5,7 --work put,range --json figures.json",
    "--work values,keyspace,watchers --members 1 --plots plots",
)
WORKS = (STORAGE, ARCHIVE, *NAMES)
USUAL = (STORAGE, ARCHIVE, "put", "txn", "range", "page", "list", FAN_OUT, CLI, RESTART, RESTORE, PYTHON)
TLS = ("off", "on")
ENGINES = {ETCD.name: ETCD, **FORMS}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    parser.add_argument("--quick", action="store_true", help="use fewer keys, and fewer and shorter rounds")
    parser.add_argument("--members", type=counts, default=(1, 3), help="sizes of the clusters (1,3)")
    parser.add_argument(
        "--work", type=some_of(WORKS), default=USUAL, help=f"some of {', '.join(WORKS)} ({','.join(USUAL)})"
    )
    forms = tuple(FORMS)
    engines = parser.add_mutually_exclusive_group()
    engines.add_argument("--forms", type=some_of(forms), default=forms, help="forms of raftkv (plain,compiled)")
    engines.add_argument("--only", choices=ENGINES, help="measure one engine, without ratios")
    parser.add_argument("--tls", type=some_of(TLS), default=TLS, help="TLS for clients and between members (off,on)")
    parser.add_argument("--load", type=loads, help="connections x streams, such as 1x1,10x10 (all)")
    parser.add_argument("--rounds", type=count, help="number of measured runs per engine (5; quick: 2)")
    parser.add_argument("--seconds", type=float, help="duration of a run (1.5; quick: 0.3)")
    parser.add_argument("--requests", type=count, help="number of requests in a run, instead of a duration")
    parser.add_argument(
        "--wait-idle", type=float, default=0, metavar="SECONDS", help="delay runs while other processes are busy (0)"
    )
    parser.add_argument("--let-sleep", action="store_true", help="do not keep the CPUs awake; see benchmarks/README.md")
    parser.add_argument("--dir", type=Path, help="directory for the temporary data")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write all results to this file")
    parser.add_argument(
        "--plots",
        type=Path,
        metavar="DIR",
        help="measure 1 to 1,024 requests in flight, and write SVG plots here",
    )
    parser.add_argument("--summary", type=Path, metavar="FILE", help="draw all ratios to etcd in one SVG bar chart")
    page.add_write_flag(parser)
    storage = parser.add_argument_group(
        "storage workload",
        "It runs with the last of --forms and the first of --tls, and ignores --load to --let-sleep.\n"
        "So does --work archive, but without TLS and steps, and with a 25th of the keys.",
    )
    storage.add_argument("--steps", type=some_of(STEPS), default=STEPS, help=f"some of {', '.join(STEPS)} (all)")
    storage.add_argument("--keys", type=count, help="number of keys; three members get a tenth (500000; quick: 20000)")
    storage.add_argument("--duration", type=float, metavar="SECONDS", help="duration of the updates (40; quick: 4)")
    storage.add_argument("--runs", type=count, default=1, help="number of runs per engine (1)")


def _plan(arguments: argparse.Namespace) -> Plan:
    quick = arguments.quick
    names = (arguments.only,) if arguments.only else (ETCD.name, *arguments.forms)
    return Plan(
        members=arguments.members,
        works=arguments.work,
        loads=arguments.load,
        rounds=arguments.rounds or (2 if quick else 5),
        seconds=arguments.seconds or (0.3 if quick else 1.5),
        requests=arguments.requests,
        keys=10_000 if quick else 100_000,
        wait_idle_seconds=arguments.wait_idle,
        contenders=tuple(ENGINES[name] for name in names),
        tls=tuple(setting == "on" for setting in arguments.tls),
        curve=CURVE if arguments.plots is not None else (),
        keep_awake=not arguments.let_sleep,
    )


def _workload(arguments: argparse.Namespace) -> Workload:
    usual = Workload(keys=20_000, seconds=4.0) if arguments.quick else Workload()
    keys, seconds = arguments.keys or usual.keys, arguments.duration or usual.seconds
    return Workload(keys=keys, seconds=seconds, steps=arguments.steps, runs=arguments.runs)


def main(arguments: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    plan = _plan(arguments)
    if absent := missing(plan.contenders) or ({STORAGE, ARCHIVE} & {*plan.works} and go_client.missing()):
        print(absent, file=sys.stderr)
        return 2
    command = arguments.command_line
    with tempfile.TemporaryDirectory(prefix="raftkv-bench-", dir=arguments.dir) as name:
        directory = Path(name).resolve()
        properties = describe(directory, versions(plan.contenders))
        storage: list[Cell] = []
        cells: list[Cell] = []
        complete = False
        workloads: dict[str, Callable[[Plan, Workload, Path], list[Cell]]] = {
            STORAGE: measure_storage,
            ARCHIVE: partial(measure_archive, until_base_backup=not arguments.quick),
        }
        try:
            for work, run in workloads.items():
                if work in plan.works and (rows := run(plan, _workload(arguments), directory)):
                    storage += rows
                    page.publish(work, [*table.storage_table(rows), ""], properties, arguments)
            properties["CPUs"] = "may sleep" if arguments.let_sleep else "kept awake"
            cells.extend(measure(plan, directory))
            complete = True
        except (EngineError, CheckFailed, KeyboardInterrupt) as error:
            print(f"The table is incomplete: {str(error) or 'interrupted'}", file=sys.stderr)
            arguments.write = False  # The page keeps its complete table.
    if cells:
        page.publish("requests", table.requests_tables(cells), properties, arguments)
    if arguments.json is not None:
        json_file.write(arguments.json, storage + cells, properties, command)
    if arguments.plots is not None:
        for path in plots.write(cells, arguments.plots):
            print(path, file=sys.stderr)
    if not complete or any(cell.failure is not None for cell in storage + cells):
        return 1
    if arguments.summary is not None:
        summary.write(storage + cells, properties, arguments.summary)
    return 0
