"""Measure the CPU time of every RPC, HTTP page, bulk command and operation of the client, beside its peer.

The peers are etcd, etcdctl, and the faster of aetcd and etcd-sdk-python. The worst ratios are printed first, in bold
if they exceed their limit. Progress is printed to stderr.

  rpc     a sole member: each RPC of the client port, and its costly options; limit 1.0, or 1.3 on many keys
  http    a sole member: each page, and the JSON gateway; the same limits
  ctl     raftctl from its start to its exit: each command on many keys, in each format; limits of 2 to 8
  client  a process with Client or AsyncClient that reads each value; limit 2.0 for ranges, and 1.4 for events

If the peer lacks an operation, the table names what it did instead. etcdctl then prints the same keys or changes as
JSON. It also does so beside make-mirror, because its own sends a put for each key. A wrong result fails the command.

The stores have values of 64 B, written in random order in transactions of 100. `single-puts` has a revision for each
key. A tenth as many keys have `large-values` of 3 KB, are Kubernetes `objects`, have `leases` of their own, or have ten
versions. `history` reads one key with that many versions. A member's time ends when it is idle, so it excludes a later
flush. The order, the times and the counts are those of the largest store, because Python's start dominates a command
on a small one.
"""

import argparse
import compileall
import fnmatch
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from pathlib import Path

import grpc

from benchmarks.argument_types import count, counts
from benchmarks.reports import breadth, page
from benchmarks.scenarios.breadth import clients, commands, pages, rpcs
from benchmarks.scenarios.breadth.row import Round, Row
from benchmarks.scenarios.breadth.stores import Store
from benchmarks.servers import engines, trees
from benchmarks.servers.contenders import COMPILED, ETCD, Contender, missing, named, versions
from tests.support.load.errors import CheckFailed
from tests.support.load.machine import describe

EXAMPLES = (
    "--top 25 --write",
    "--list",
    "--raftkv plain --rounds 1 --keys 50000 rpc/Watch 'ctl/*json'",
    "--raftkv e946f896 --json before.json client",
)
ROWS = [*rpcs.ROWS, *pages.ROWS, *commands.ROWS, *clients.ROWS]
FLAGS = ("--enable-pprof",)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help="start of a name, or a glob: rpc, http, ctl, client, ctl/watch, … (all)")
    add("--list", action="store_true", help="print the names of the rows, and measure nothing")
    add("--raftkv", default=COMPILED.name, help="plain, compiled, a directory, or a commit to compile (compiled)")
    add("--keys", type=counts, default=(5000, 50_000), help="sizes of the stores, of 100 or more (5000,50000)")
    add("--calls", type=count, default=100, help="repetitions of the smallest requests (100)")
    add("--rounds", type=count, default=3, help="measurements of each row at each size (3)")
    add("--top", type=count, help="rows in the table (all)")
    add("--dir", type=Path, help="directory for the temporary data")
    add("--json", type=Path, metavar="FILE", help="write all results to this file")
    page.add_write_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status: 1 if a row has failed."""
    selected = {
        text: [row for row in ROWS if fnmatch.fnmatchcase(row.name, f"{text}*")] for text in options.rows or [""]
    }
    rows = [row for row in ROWS if any(row in found for found in selected.values())]
    if unknown := [text for text, found in selected.items() if not found]:
        return _refuse(f"no row begins with {unknown[0]}: --list prints their names")
    if min(options.keys) < 100:
        return _refuse(f"--keys {min(options.keys)} is too few: use 100 or more")
    if options.list:
        print(*(row.name for row in rows), sep="\n")
        return 0
    sizes = sorted(set(options.keys))
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-", dir=options.dir) as name:
        base = Path(name)
        try:
            raftkv = named(options.raftkv, base)
        except trees.TreeError as error:
            return _refuse(str(error))
        if absent := missing((ETCD, raftkv)):
            return _refuse(absent)
        for package in ("raftkv", "raftctl", "cli"):
            # Otherwise the first command that imports a module would pay for its bytecode.
            compileall.compile_dir(raftkv.directory / package, quiet=2)
        machine = describe(base, versions((ETCD, raftkv)))
        results = _measure(rows, raftkv, sizes, base, options)
    if options.json:
        document = {"command": options.command_line, "machine": machine, "rows": [asdict(one) for one in results]}
        options.json.write_text(json.dumps(document, indent=1) + "\n")
    page.publish("breadth", breadth.lines(results, sizes, options.top), machine, options)
    return int(any(one.failure for one in results))


def _refuse(reason: str) -> int:
    print(reason, file=sys.stderr)
    return 2


def _measure(
    rows: Sequence[Row], raftkv: Contender, sizes: Sequence[int], base: Path, options: argparse.Namespace
) -> list[breadth.Result]:
    results = {row: breadth.Result(row.name, row.limit) for row in rows}
    for data in dict.fromkeys(row.data for row in rows):
        for size in sizes:
            with _store(ETCD, data, size, base, options) as etcd, _store(raftkv, data, size, base, options) as ours:
                for _ in range(options.rounds):
                    now = Round(etcd, ours)
                    for row, result in results.items():
                        if row.data == data and not result.failure:
                            _sample(row, now, result)
    return list(results.values())


def _sample(row: Row, now: Round, result: breadth.Result) -> None:
    try:
        sample = row.measure(now)
    except (CheckFailed, grpc.RpcError, subprocess.TimeoutExpired, engines.EngineError) as error:
        outcome = result.failure = " ".join(str(error).split())
    else:
        result.samples.setdefault(now.raftkv.size, []).append(sample)
        outcome = ", ".join(f"{side} {page.number(1000 * seconds)} ms" for side, seconds in sample.items())
    print(f"{row.name} at {now.raftkv.size:,}: {outcome}", file=sys.stderr)


@contextmanager
def _store(contender: Contender, data: str, size: int, base: Path, options: argparse.Namespace) -> Iterator[Store]:
    with ExitStack() as resources:
        directory = Path(resources.enter_context(tempfile.TemporaryDirectory(dir=base)))
        engine = resources.enter_context(engines.running(contender, 1, directory / "member", flags=FLAGS))
        store = Store(engine, size, options.calls, directory, resources)
        store.fill(data)
        yield store
