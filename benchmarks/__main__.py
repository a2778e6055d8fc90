"""Compare etcd and raftkv under the same load, and print a table. Progress is printed to stderr."""

import argparse
import contextlib
import json
import os
import shlex
import signal
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.argument_types import count, counts, loads, some_of
from benchmarks.machine import description, keep_awake
from benchmarks.reports import plots, table
from benchmarks.runner.phases import Cell, Plan, measure
from benchmarks.scenarios.cli_get import CLI
from benchmarks.scenarios.lease_renewal import RENEW
from benchmarks.scenarios.mixed import BACKGROUND, MIXED
from benchmarks.scenarios.repeated_request import KEYSPACE, MEMORY, OVERLOADED, RESTART, VALUES, WATCHERS, WORKS
from benchmarks.scenarios.watch import FAN_OUT, WATCH
from benchmarks.servers import engines

USUAL = ("put", "txn", "range", "page", "list", FAN_OUT, CLI, RESTART)
NAMES = (*WORKS, MIXED, OVERLOADED, BACKGROUND, RENEW, FAN_OUT, WATCH, CLI, MEMORY, RESTART, VALUES, KEYSPACE, WATCHERS)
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
    forms = tuple(engines.FORMS)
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
        contenders=(engines.ETCD, *(engines.FORMS[name] for name in arguments.forms)),
        tls=tuple(setting == "on" for setting in arguments.tls),
        curve=plots.CURVE if arguments.plots is not None else (),
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmark and return the exit status: 1 if a response was wrong or an engine failed, 2 if a program is
    missing."""
    argv = sys.argv[1:] if argv is None else argv
    arguments = _parser().parse_args(argv)
    plan = _plan(arguments)
    if missing := engines.missing(plan.contenders):
        print(missing, file=sys.stderr)
        return 2
    command = f"make bench ARGS={shlex.quote(shlex.join(argv))}" if argv else "make bench"
    with tempfile.TemporaryDirectory(prefix="raftkv-bench-", dir=arguments.dir) as name:
        directory = Path(name).resolve()
        properties = description.describe(directory, plan.contenders)
        properties["load average before"] = f"{os.getloadavg()[0]:.2f}"
        properties["CPUs"] = "may sleep" if arguments.let_sleep else "kept awake"
        cells: list[Cell] = []
        complete = False
        try:
            with contextlib.nullcontext() if arguments.let_sleep else keep_awake.processors():
                cells.extend(measure(plan, directory))
            complete = True
        except (engines.EngineError, RuntimeError, KeyboardInterrupt) as error:
            print(f"The table is incomplete: {str(error) or 'interrupted'}", file=sys.stderr)
    text = table.markdown(cells, properties, command)
    print(text)
    if arguments.json is not None:
        arguments.json.write_text(json.dumps(table.document(cells, properties, command), indent=1) + "\n")
    if arguments.plots is not None:
        for path in plots.write(cells, arguments.plots):
            print(path, file=sys.stderr)
    if arguments.write and complete:
        table.write_readme(text)
    return 1 if not complete or any(cell.failure is not None for cell in cells) else 0


if __name__ == "__main__":
    # The servers are child processes. On SIGTERM, stop them before exiting.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main())
