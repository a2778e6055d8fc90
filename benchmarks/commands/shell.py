"""Measure `get /registry --prefix` in each output format, beside etcdctl.

etcdctl reads from etcd, and raftctl from raftkv. Both hold copies of objects that a real API server wrote. The kinds
take turns, and each copy has its own name, UIDs and times. Each time runs from the start of the process to its exit,
with the output in a file. Outputs without revisions must be the same bytes. Progress is printed to stderr.
"""

import argparse
import hashlib
import os
import sys
import tempfile
from collections.abc import Sequence
from itertools import batched
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.argument_types import count
from benchmarks.reports import page
from benchmarks.scenarios.registry import objects
from benchmarks.servers import engines
from benchmarks.servers.contenders import COMPILED, ETCD, FORMS, PLAIN, Contender, missing, versions
from raftkv.client import Client, Put
from tests.support.load.command_cost import Cost, measure
from tests.support.load.errors import CheckFailed
from tests.support.load.machine import describe
from tests.support.paths import ROOT

EXAMPLES = ("--write", "--objects 2000 --rounds 1 --forms plain")
IMPORTS = "import grpc, click, google.protobuf.descriptor_pool"
"""What any client in Python with these libraries must do before its first call."""
ONE_KEY_RUNS = 5
"""Runs for one key in each round."""
TXN_PUTS = 50


class Case(NamedTuple):
    """A row of the table."""

    title: str
    flags: tuple[str, ...]
    has_revisions: bool = True
    """Whether the output depends on the server, so that it cannot be compared with etcdctl's."""


RANGES = (
    Case("default output", (), has_revisions=False),
    Case("`--keys-only`", ("--keys-only",), has_revisions=False),
    Case("`-w json`", ("-w", "json")),
    Case("`-w fields`", ("-w", "fields")),
    Case("`-w yaml`, beside etcdctl's JSON", ("-w", "yaml")),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("--objects", type=count, default=50_000, help="objects in the store (50000)")
    add("--rounds", type=count, default=3, help="runs of each command on a range (3)")
    add("--forms", choices=FORMS, default=COMPILED.name, help="the form of raftkv's member (compiled)")
    add("--sample", type=Path, default=ROOT / "examples" / "registry.jsonl", help="export whose objects are copied")
    add("--cpu-time", action="store_true", help="report the CPU time of the commands, for a busy machine")
    page.add_write_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status: 1 if an output differs."""
    form = FORMS[options.forms]
    if absent := missing((ETCD, form)):
        print(absent, file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as name:
        base = Path(name)
        machine = describe(base, versions((ETCD, form)))
        try:
            with engines.running(ETCD, 1, base / "etcd") as etcd, engines.running(form, 1, base / "raftkv") as raftkv:
                lines = _compare(etcd, raftkv, base / "output", options)
        except CheckFailed as error:
            print(error, file=sys.stderr)
            return 1
    page.publish("shell", lines, machine, options)
    return 0


def _compare(etcd: engines.Engine, raftkv: engines.Engine, output: Path, options: argparse.Namespace) -> list[str]:
    stored = list(objects(options.sample, options.objects))
    for engine in (etcd, raftkv):
        _fill(engine, stored)
    engines.settle(etcd, raftkv)

    def get(contender: Contender, *arguments: str) -> tuple[Cost, str]:
        endpoint = (etcd if contender is ETCD else raftkv).members[0].endpoint
        words = ["json" if contender is ETCD and word == "yaml" else word for word in arguments]
        command = [*contender.client, f"--endpoints={endpoint}", "--command-timeout=5m", "get", *words]
        cost = measure(command, output, {**os.environ, **contender.server.environment})
        with output.open("rb") as file:
            return cost, hashlib.file_digest(file, "sha256").hexdigest()

    def row(case: Case, runs: int, *keys: str) -> list[str]:
        print(case.title, file=sys.stderr)
        costs: dict[str, list[Cost]] = {one.name: [] for one in (ETCD, PLAIN)}
        digests = set()
        # Write the bytecode of the format's modules.
        get(PLAIN, *keys, *case.flags, "--limit=1")
        for contender in (ETCD, PLAIN) * runs:
            cost, digest = get(contender, *keys, *case.flags)
            costs[contender.name].append(cost)
            digests |= set() if case.has_revisions and contender is ETCD else {digest}
        if len(digests) > 1:
            raise CheckFailed(f"{case.title}: the programs printed different bytes")
        theirs, ours = ([1000 * _seconds(cost, options) for cost in runs] for runs in costs.values())
        memory = " / ".join(f"{max(cost.peak_mib for cost in runs):,.0f}" for runs in costs.values())
        return [case.title, page.median(ours, "ms"), f"{median(ours) / median(theirs):.2f}", memory]

    key, runs = stored[0][0].decode(), ONE_KEY_RUNS * options.rounds
    rows = [row(case, options.rounds, "/registry", "--prefix") for case in RANGES]
    rows.append(row(Case("one key", (), has_revisions=False), runs, key))
    # These two alternate by themselves, because their ratio is close to 1.
    pairs = [(get(PLAIN, key)[0], measure([sys.executable, "-c", IMPORTS], output, os.environ)) for _ in range(runs)]
    ours, python = ([1000 * _seconds(cost, options) for cost in side] for side in zip(*pairs, strict=True))
    head = ("`get`", "raftctl", "÷ etcdctl", "peak MiB: etcdctl / raftctl")
    megabytes = sum(len(key) + len(value) for key, value in stored) / 1e6
    return [
        f"{len(stored):,} objects, {megabytes:.0f} MB.",
        "",
        *page.table(head, rows),
        "",
        f"For one key, raftctl takes **{median(ours) / median(python):.2f}** times as long as `python -c '{IMPORTS}'`: "
        f"{page.median(ours, 'ms')} against {page.median(python, 'ms')}.",
    ]


def _fill(engine: engines.Engine, stored: Sequence[tuple[bytes, bytes]]) -> None:
    with Client(engine.members[0].endpoint, timeout=60) as client:
        for batch in batched(stored, TXN_PUTS):
            client.txn(then=[Put(key, value) for key, value in batch])


def _seconds(cost: Cost, options: argparse.Namespace) -> float:
    return cost.cpu_seconds if options.cpu_time else cost.seconds
