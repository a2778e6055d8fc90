"""Compare etcd and raftkv under the same load, and print a table. Progress is printed to stderr."""

import argparse
import os
import shlex
import signal
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.argument_types import count, counts, loads, some_of
from benchmarks.generators.load import CheckFailed
from benchmarks.machine.description import describe
from benchmarks.reports import json_file, plots, table
from benchmarks.runner.cell import Cell
from benchmarks.runner.phases import CLI, FAN_OUT, NAMES, PYTHON, RESTART, measure
from benchmarks.runner.plan import CURVE, Plan
from benchmarks.servers.contenders import ETCD, FORMS, missing, versions
from benchmarks.servers.engines import EngineError

USUAL = ("put", "txn", "range", "page", "list", FAN_OUT, CLI, RESTART, PYTHON)
TLS = ("off", "on")


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument(
        "--quick", action="store_true", help="2 short rounds over 10,000 keys instead of 5 over 100,000"
    )
    parser.add_argument("--members", type=counts, default=(1, 3), help="sizes of the clusters (1,3)")
    parser.add_argument(
        "--work", type=some_of(NAMES), default=USUAL, help=f"some of {', '.join(NAMES)} ({','.join(USUAL)})"
    )
    forms = tuple(FORMS)
    parser.add_argument("--forms", type=some_of(forms), default=forms, help="forms of raftkv (plain,compiled)")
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
    parser.add_argument("--write", action="store_true", help="write the table to benchmarks/README.md")
    return parser


def _plan(arguments: argparse.Namespace) -> Plan:
    quick = arguments.quick
    return Plan(
        members=arguments.members,
        works=arguments.work,
        loads=arguments.load,
        rounds=arguments.rounds or (2 if quick else 5),
        seconds=arguments.seconds or (0.3 if quick else 1.5),
        requests=arguments.requests,
        keys=10_000 if quick else 100_000,
        patience=arguments.wait_idle,
        contenders=(ETCD, *(FORMS[name] for name in arguments.forms)),
        tls=tuple(setting == "on" for setting in arguments.tls),
        curve=CURVE if arguments.plots is not None else (),
        keep_awake=not arguments.let_sleep,
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark and return the exit status: 1 if a response was wrong or an engine failed, 2 if a program is
    missing."""
    argv = sys.argv[1:] if argv is None else argv
    arguments = _parser().parse_args(argv)
    plan = _plan(arguments)
    if absent := missing(plan.contenders):
        print(absent, file=sys.stderr)
        return 2
    command = f"make bench ARGS={shlex.quote(shlex.join(argv))}" if argv else "make bench"
    with tempfile.TemporaryDirectory(prefix="raftkv-bench-", dir=arguments.dir) as name:
        directory = Path(name).resolve()
        properties = describe(directory, versions(plan.contenders))
        properties["load average before"] = f"{os.getloadavg()[0]:.2f}"
        properties["CPUs"] = "may sleep" if arguments.let_sleep else "kept awake"
        cells: list[Cell] = []
        complete = False
        try:
            cells.extend(measure(plan, directory))
            complete = True
        except (EngineError, CheckFailed, KeyboardInterrupt) as error:
            print(f"The table is incomplete: {str(error) or 'interrupted'}", file=sys.stderr)
    text = table.markdown(cells, properties, command)
    print(text)
    if arguments.json is not None:
        json_file.write(arguments.json, cells, properties, command)
    if arguments.plots is not None:
        for path in plots.write(cells, arguments.plots):
            print(path, file=sys.stderr)
    if arguments.write and complete:
        table.write_readme(text)
    return 1 if not complete or any(cell.failure is not None for cell in cells) else 0


if __name__ == "__main__":
    # On SIGTERM, stop the servers and remove their data before exiting.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
