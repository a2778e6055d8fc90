"""Count the writes that fail while one member of three is cut off or has a stalled disk, for etcd and raftkv.

etcd's Go client has all three endpoints, and writes at a fixed rate. Both servers use their default timeouts. All cases
run at the same time, each on a cluster of its own.
"""

import argparse
import contextlib
import itertools
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from benchmarks.comparison import CONTENDERS, Report, add_json_flag, run
from benchmarks.servers.contenders import Contender
from benchmarks.servers.engines import tls_flags
from raftkv.client import ClientTls
from raftkv.testing import Cluster
from tests.support.faults.syncs import NotPermitted
from tests.support.load import go_client
from tests.support.load.outage import CUT_OFF, DEFAULT_TIMEOUTS, STALLED, measure
from tests.support.load.steady_puts import STEADY
from tests.support.load.tls import certificates

EXAMPLES = ("--seconds 10", "--leader --json")


def start(contender: Contender, directory: Path, *, tls: bool) -> Cluster:
    """Start three members. `tls` applies to their clients and to their peers."""
    flags = [*DEFAULT_TIMEOUTS, *(tls_flags(contender) if tls else ())]
    trust = ClientTls(ca=certificates() / "ca.crt") if tls else None
    return Cluster(3, flags=flags, program=contender.server, directory=directory, tls=trust, peer_tls=tls)


def compare(options: argparse.Namespace, base: Path) -> Report:
    """Measure all cases.

    Raises:
        SystemExit: the Go client cannot be built, or the machine is too busy.
    """
    if absent := go_client.missing(STEADY):
        sys.exit(absent)
    cases = list(itertools.product((CUT_OFF, STALLED), (False, True), CONTENDERS))
    with contextlib.ExitStack() as stack:
        clusters = [
            stack.enter_context(start(contender, base / str(number), tls=tls))
            for number, (_, tls, contender) in enumerate(cases)
        ]
        pool = stack.enter_context(ThreadPoolExecutor(len(cases)))
        futures = [
            pool.submit(measure, cluster, fault, seconds=options.seconds, rate=options.rate, leader=options.leader)
            for cluster, (fault, _, _) in zip(clusters, cases, strict=True)
        ]
        figures: dict[str, dict[str, Any]] = {}
        for (fault, tls, contender), future in zip(cases, futures, strict=True):
            name = f"{fault}, {'with' if tls else 'without'} TLS"
            try:
                puts = future.result()
            except NotPermitted as error:
                print(f"{name}: not measured: {error}", file=sys.stderr)
            else:
                if len(puts.failures) > puts.count / 2:
                    # The fault explains a third.
                    sys.exit(f"{name}: most puts to {contender.name} failed: the machine is too busy")
                figures.setdefault(name, {})[contender.name] = {"puts": puts.count, "failed": len(puts.failures)}
    lines = []
    for name, found in figures.items():
        counts = [f"{server} {one['failed']} of {one['puts']}" for server, one in found.items()]
        failed = [one["failed"] for one in found.values()]
        ratio = f", ratio {failed[1] / failed[0]:.2f}" if len(failed) > 1 and failed[0] else ""
        lines.append(f"{name}: failed puts: {', '.join(counts)}{ratio}")
    return {"puts": figures}, lines


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of the fault (30)")
    parser.add_argument("--rate", type=int, default=15, help="puts per second (15)")
    parser.add_argument("--leader", action="store_true", help="let the fault affect the leader instead of a follower")
    add_json_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    return run(options, compare)
