"""Count the writes that fail while one member of three is cut off or has a stalled disk, for etcd and raftkv.

etcd's Go client has all three endpoints, and writes at a fixed rate. Both servers use their default timeouts. All cases
run at the same time, each on a cluster of its own.
"""

import argparse
import contextlib
import itertools
import json
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from benchmarks.clients.tls import certificates
from benchmarks.generators import go_client
from benchmarks.generators.steady_puts import STEADY, Puts, steady_puts
from benchmarks.machine.description import describe
from benchmarks.servers.contenders import ETCD, PLAIN, Contender, missing, versions
from benchmarks.servers.engines import tls_flags
from benchmarks.servers.syncs import NotPermitted, syncs
from raftkv.client.tls import ClientTls
from raftkv.testing import Cluster

CONTENDERS = (ETCD, PLAIN)
CUT_OFF, STALLED = "cut off", "stalled disk"
DEFAULT_TIMEOUTS = ("--heartbeat-interval=100", "--election-timeout=1000")


def start(contender: Contender, directory: Path, *, tls: bool) -> Cluster:
    """Start three members. `tls` applies to their clients and to their peers."""
    flags = [*DEFAULT_TIMEOUTS, *(tls_flags(contender) if tls else ())]
    trust = ClientTls(ca=certificates() / "ca.pem") if tls else None
    return Cluster(3, flags=flags, program=contender.server, directory=directory, tls=trust, peer_tls=tls)


def measure(cluster: Cluster, fault: str, *, seconds: float, rate: int, leader: bool) -> Puts:
    """Write while a fault affects the leader or a follower for `seconds`.

    Raises:
        NotPermitted: strace cannot stall the disk.
    """
    victim = cluster.leader() if leader else cluster.followers()[0]
    scheme = victim.client_url.partition(":")[0]
    urls = [f"{scheme}://{member.direct_endpoint}" for member in cluster.members]
    with contextlib.ExitStack() as during:
        puts = during.enter_context(
            steady_puts(urls, rate, ca=certificates() / "ca.pem" if scheme == "https" else None)
        )
        # strace takes microseconds, and releases the sync when it ends.
        with cluster.isolate(victim) if fault == CUT_OFF else syncs(victim, f"delay_enter={int(2e6 * seconds)}"):
            time.sleep(seconds)
    return puts


def main() -> int:
    """Measure all cases and print a table, or JSON."""
    parser = argparse.ArgumentParser(prog="make outage", description=__doc__)
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of the fault (30)")
    parser.add_argument("--rate", type=int, default=15, help="puts per second (15)")
    parser.add_argument("--leader", action="store_true", help="let the fault affect the leader instead of a follower")
    parser.add_argument("--json", action="store_true", help="print all results as JSON")
    options = parser.parse_args()
    if absent := missing(CONTENDERS) or go_client.missing(STEADY):
        print(absent, file=sys.stderr)
        return 1
    cases = list(itertools.product((CUT_OFF, STALLED), (False, True), CONTENDERS))
    with contextlib.ExitStack() as stack:
        base = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-outage-")))
        machine = describe(base, versions(CONTENDERS))
        clusters = [
            stack.enter_context(start(contender, base / str(number), tls=tls))
            for number, (_, tls, contender) in enumerate(cases)
        ]
        pool = stack.enter_context(ThreadPoolExecutor(len(cases)))
        runs = [
            pool.submit(measure, cluster, fault, seconds=options.seconds, rate=options.rate, leader=options.leader)
            for cluster, (fault, _, _) in zip(clusters, cases, strict=True)
        ]
        figures: dict[str, dict[str, Any]] = {}
        for (fault, tls, contender), run in zip(cases, runs, strict=True):
            name = f"{fault}, {'with' if tls else 'without'} TLS"
            try:
                puts = run.result()
            except NotPermitted as error:
                print(f"{name}: not measured: {error}", file=sys.stderr)
            else:
                if len(puts.failures) > puts.count / 2:
                    # The fault explains a third.
                    print(f"{name}: most puts to {contender.name} failed: the machine is too busy", file=sys.stderr)
                    return 1
                figures.setdefault(name, {})[contender.name] = {"puts": puts.count, "failed": len(puts.failures)}
    if options.json:
        print(json.dumps({"machine": machine, "puts": figures}, indent=1))
        return 0
    for name, value in machine.items():
        print(f"{name}: {value}")
    for name, found in figures.items():
        counts = [f"{server} {one['failed']} of {one['puts']}" for server, one in found.items()]
        failed = [one["failed"] for one in found.values()]
        ratio = f", ratio {failed[1] / failed[0]:.2f}" if len(failed) > 1 and failed[0] else ""
        print(f"{name}: failed puts: {', '.join(counts)}{ratio}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
