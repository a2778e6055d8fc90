"""Count the S3 requests of a continuous backup, and scale them to 30 days.

Each combination of a load and a --backup-interval has its own cluster and bucket. All of them run at once, against
SeaweedFS behind a counting proxy. Members probe the archive every ten minutes, so a shorter run misses some requests.
"""

import argparse
import contextlib
import os
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from benchmarks.argument_types import at_least, count
from raftkv.backup.archive import Catalog, open_bucket
from raftkv.testing import MemberGroup, until
from tests.support.load.errors import CheckFailed
from tests.support.programs.s3_proxy import KINDS, S3Request, s3_proxy
from tests.support.programs.s3_server import WEED, s3_server

EXAMPLES = ("--intervals 500ms 10s", "--rates 100 --members 5")
MONTH_SECONDS = 30 * 24 * 3600
DOLLARS_PER_MILLION = {"PUT": 5.0, "LIST": 5.0, "GET": 0.4, "DELETE": 0.0}
"""Assumed prices of requests."""
KEYS, VALUE_BYTES = 100, 200
MAX_IN_FLIGHT = 32
TIMEOUT_SECONDS = 60.0
SLOW_ELECTIONS = ("--heartbeat-interval=1000", "--election-timeout=10000")
"""Flags with which many clusters keep their leaders on one busy machine. They do not affect the backup."""


class Cell(NamedTuple):
    """The load and the settings of one cluster."""

    rate: int
    """Puts per second."""
    interval: str
    bucket: str


def measure(cells: Sequence[Cell], options: argparse.Namespace, base: Path) -> list[S3Request]:
    """Return the requests of all clusters during `options.seconds`, after the warm-up.

    Raises:
        CheckFailed: a cluster has not kept up with its load, or has elected another leader.
    """
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(s3_server(base / "s3"))
        os.environ["AWS_ENDPOINT_URL"], requests = stack.enter_context(s3_proxy(server.endpoint))
        groups = [stack.enter_context(_cluster(cell, options.members, base)) for cell in cells]
        pool, stop = stack.enter_context(ThreadPoolExecutor(len(cells))), threading.Event()
        stack.callback(stop.set)
        list(pool.map(_start, cells, groups))
        loads = [pool.submit(_load, cell, group, stop) for cell, group in zip(cells, groups, strict=True)]
        time.sleep(options.warm_up)
        requests.clear()
        time.sleep(options.seconds)
        measured = requests.copy()
        stop.set()
        for load in loads:
            load.result()
    return measured


def _cluster(cell: Cell, members: int, base: Path) -> MemberGroup:
    # SeaweedFS creates a bucket at its first write.
    open_bucket(f"s3://{cell.bucket}/other").put("object", b"1")
    flags = (f"--backup-url=s3://{cell.bucket}", f"--backup-interval={cell.interval}", *SLOW_ELECTIONS)
    return MemberGroup(members, flags=flags, directory=base / cell.bucket, start=False)


def _start(cell: Cell, group: MemberGroup) -> None:
    group.start()
    bucket = open_bucket(f"s3://{cell.bucket}")
    until(lambda: Catalog.read(bucket).spans, f"{bucket.url} has a base backup", pause=1)


def _load(cell: Cell, group: MemberGroup, stop: threading.Event) -> None:
    leader = group.leader()
    # The puts overlap, so that a slow one does not lower the rate.
    with group.client(timeout=TIMEOUT_SECONDS) as client, ThreadPoolExecutor(MAX_IN_FLIGHT) as pool:
        puts: list[Future[int]] = []
        began = time.monotonic()
        while not stop.wait(began + len(puts) / cell.rate - time.monotonic() if cell.rate else None):
            puts.append(pool.submit(client.put, f"/cost/{len(puts) % KEYS}", os.urandom(VALUE_BYTES)))
        missing = sum(not put.done() or put.exception() is not None for put in puts)
    if missing > MAX_IN_FLIGHT:
        raise CheckFailed(f"a cluster has not kept up with {cell.rate} puts a second: measure fewer at once")
    if group.leader() is not leader:
        raise CheckFailed("a cluster has elected another leader: measure fewer at once")


def table(cells: Sequence[Cell], requests: Sequence[S3Request], seconds: float) -> list[str]:
    """Return the lines of a Markdown table, with the requests of `seconds` scaled to 30 days."""
    rows = [["puts a second", "`--backup-interval`", *KINDS, "downloaded", "price of the requests"]]
    rows.append(["---:"] * len(rows[0]))
    scale = MONTH_SECONDS / seconds
    for cell in cells:
        own = [one for one in requests if one.bucket == cell.bucket]
        counts = Counter(one.kind for one in own)
        dollars = sum(DOLLARS_PER_MILLION[one.kind] for one in own) * scale / 1e6
        gigabytes = sum(one.response_bytes for one in own) * scale / 1e9
        scaled = [f"{round(counts[kind] * scale, -3):,.0f}" for kind in KINDS]
        rows.append([str(cell.rate), f"`{cell.interval}`", *scaled, f"{gigabytes:.1f} GB", f"${dollars:.2f}"])
    return [f"| {' | '.join(row)} |" for row in rows]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    parser.add_argument(
        "--intervals", nargs="+", default=["500ms", "5s", "60s"], help="values of --backup-interval (500ms 5s 60s)"
    )
    parser.add_argument("--rates", type=at_least(0), nargs="+", default=[0, 4], help="puts of 200 B a second (0 4)")
    parser.add_argument("--members", type=count, default=3, help="members of each cluster (3)")
    parser.add_argument("--warm-up", type=at_least(0), default=200, help="seconds before counting begins (200)")
    parser.add_argument("--seconds", type=count, default=720, help="seconds for which requests are counted (720)")


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    if WEED is None:
        print("SeaweedFS is not installed: put weed in PATH", file=sys.stderr)
        return 2
    pairs = [(rate, interval) for rate in options.rates for interval in options.intervals]
    cells = [Cell(*pair, f"cell-{number}") for number, pair in enumerate(pairs)]
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as base:
        try:
            requests = measure(cells, options, Path(base))
        except CheckFailed as error:
            print(error, file=sys.stderr)
            return 1
    print(*table(cells, requests, options.seconds), sep="\n")
    return 0
