"""Measure the time from a leader's death until the next accepted write, for etcd and raftkv.

Both use their common defaults: a heartbeat interval of 100 ms and an election timeout of 1000 ms.
"""

import argparse
import contextlib
import statistics
import sys
import threading
import time
from pathlib import Path

import grpc
from rich.console import Console
from rich.progress import MofNCompleteColumn, Progress

from benchmarks.comparison import CONTENDERS, Report, add_json_flag, run
from benchmarks.servers.contenders import ETCD, PLAIN, Contender
from benchmarks.servers.engines import Engine, EngineError, Member, running
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.grpc_protocol import PUT

EXAMPLES = ("--times 10", "--members 3 --json")
ATTEMPT_SECONDS = 0.25
"""Timeout of a write, which is then retried."""
PAUSE_SECONDS = 0.01
FAILOVER_TIMEOUT_SECONDS = 60.0
WRITE = pb.PutRequest(key=b"failover", value=b"accepted").SerializeToString()


def fail_over(engine: Engine) -> float:
    """Kill the leader. Return the seconds until another member accepts a write. Then restart the killed member.

    Raises:
        EngineError: no write was accepted in time.
    """
    leader = engine.leader()
    rest = [member for member in engine.members if member is not leader]
    accepted = threading.Event()
    times: list[float] = []
    threads = [threading.Thread(target=_write, args=(member, accepted, times), daemon=True) for member in rest]
    killed = time.monotonic()
    leader.kill()
    for thread in threads:
        thread.start()
    accepted.wait(FAILOVER_TIMEOUT_SECONDS)
    accepted.set()
    for thread in threads:
        thread.join()
    if not times:
        raise EngineError(
            f"{engine.kind} accepted no write for {FAILOVER_TIMEOUT_SECONDS:.0f} s after its leader was killed"
        )
    leader.restart()
    return min(times) - killed


def _write(member: Member, accepted: threading.Event, times: list[float]) -> None:
    """Write to a member repeatedly until any member has accepted a write."""
    while not accepted.is_set():
        with contextlib.suppress(grpc.RpcError):
            member.channel.call(PUT, WRITE, timeout=ATTEMPT_SECONDS)
            times.append(time.monotonic())
            accepted.set()
        accepted.wait(PAUSE_SECONDS)


def measure(contender: Contender, size: int, times: int, directory: Path) -> list[float]:
    """Return the seconds of consecutive failovers in one cluster."""
    columns = *Progress.get_default_columns(), MofNCompleteColumn()
    # Without `auto_refresh`, no thread draws the bar during a measurement.
    progress = Progress(*columns, console=Console(stderr=True), auto_refresh=False, disable=not sys.stderr.isatty())
    with running(contender, size, directory) as engine, progress:
        return [
            fail_over(engine) for _ in progress.track(range(times), description=f"{contender.name}, {size} members")
        ]


def percentile(values: list[float], share: float) -> float:
    """Return the smallest value that is at least as large as this share of all values (nearest rank)."""
    ranked = sorted(values)
    return ranked[max(0, -int(-share * len(ranked) // 1) - 1)]


def compare(options: argparse.Namespace, base: Path) -> Report:
    """Measure both engines."""
    figures = {
        f"{one.name}, {size} members": measure(one, size, options.times, base / f"{one.name}{size}")
        for size in options.members
        for one in CONTENDERS
    }
    medians = {name: statistics.median(found) for name, found in figures.items()}
    ratios = {
        size: medians[f"{PLAIN.name}, {size} members"] / medians[f"{ETCD.name}, {size} members"]
        for size in options.members
    }
    lines = [
        f"{name}: p50 {medians[name]:.3f} s, p99 {percentile(found, 0.99):.3f} s, "
        f"maximum {max(found):.3f} s, {len(found)} times"
        for name, found in figures.items()
    ]
    for size, ratio in ratios.items():
        lines.append(f"{size} members: the median is {ratio:.3f} of etcd's")
    return {"seconds": figures, "median_ratios": ratios}, lines


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    parser.add_argument("--times", type=int, default=50, help="number of times that the leader is killed (50)")
    parser.add_argument("--members", type=int, nargs="+", default=[3, 5], help="sizes of the clusters (3 5)")
    add_json_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    return run(options, compare)
