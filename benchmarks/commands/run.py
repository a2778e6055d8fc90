"""Compare etcd and raftkv under the same load, and print the results.

Progress is printed to stderr.

`--work storage` runs the servers one after the other, with default settings except for a quota of 32 GiB. The first
four steps also run on three members:
  fill     Eight clients write the keys in random order, in transactions of 50 puts.
  get      64 clients on 4 connections read random keys for a quarter of --duration.
  list     One client lists all keys, in pages of 10,000.
  update   64 clients on 4 connections each compare a random key's mod revision and put a new value. One watcher gets
           all events with prev_kv. The history is compacted at least every 10 s. Memory is measured afterwards.
  history  A fifth of the keys are changed. One client then lists all keys at the revision before these changes.
  disk     The space allocated to the data directory, including the log.
  restart  The time from the start after kill -9 to the first linearizable read. The page cache is not dropped.
  hash     HashKV, right after that start.
  backup   `snapshot save`, until the file is synced.
  delete   One request deletes all keys. The result is another client's slowest put, up to 5 s after the response.
Every get, list, event and prev_kv must match the acknowledged writes, and a backup its SHA-256. A missing event or an
election also invalidates the run.

`--work archive` runs these updates in rounds, until a base backup has been taken during them, except with --quick.
Another member then runs as many rounds without an archive. A gap or a failed upload invalidates the run. The replay
ends halfway through the updates. Its rate excludes loading the base backup and writing the snapshot file.

The other works are microbenchmarks:
  put, range, serializable  puts, linearizable reads and serializable reads of one key with 256 B
  txn                Kubernetes' update, but it compares a key that does not change, so that it always succeeds
  page, count, list  ranges of 500 keys, of the count and of 10,000 keys, among 100,000 keys of 1 KiB
  memory             the leader's VmRSS with these keys
  keepalive          renewals of one lease with 10 keys, each on its own stream
  renew              renewals of 100,000 leases with 10 keys each, on ten streams at a time with 500 renewals each
  mixed              90% reads and 10% puts of random keys
  overload           puts with four times as many in flight as at the peak, relative to the peak
  background         p99 of 1,000 puts a second while the leader lists, compacts, sends a snapshot or defragments
  cli                `etcdctl get` or `raftctl get` of one key, from the start of the process to its exit
  python             CPU time of get and put in both Python clients, alternating with grpcio in batches of 20 calls
  fanout, watch      events a second and their delay, for one key with 1,000 watchers and for many keys; the next put
                     is sent when fewer than 10 have missing events, or 100 with 1,000 prefixes
  restart            time until a killed member with a million keys of 256 B serves again, and its memory
  restore            CPU time of `snapshot restore` with 500,000 keys of 256 B in random order, and of the next start
  values, keyspace, watchers  values of 100 B to 1 MB; `mixed` with up to a million keys; up to 10,000 watchers
Their clusters run at the same time. Each is warmed up, and each round loads one after the other, once all are idle.
h2load sends its requests to the leader, and uses up to one CPU. The load 66x1 resembles a Kubernetes API server.
`CPU µs` is the time of all members per request, which other processes affect less than the throughput.

With TLS, members verify each other's certificates (ECDSA P-256), but h2load cannot send one. Each run includes its
handshakes. etcd gets a separate port for HTTP. With one port, as under kubeadm, it serves gRPC much more slowly.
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
    parser.add_argument("--let-sleep", action="store_true", help="do not keep the CPUs awake with an idle loop")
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
