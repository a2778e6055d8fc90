"""check perf, datascale: write keys under an unused prefix, measure, and delete them."""

import asyncio
import contextlib
import re
import statistics
import sys
import time
import urllib.request
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import click

from raftctl.commands.rollout import rollout
from raftctl.failure import BAD_ARGUMENTS, BAD_FEATURE, ERROR, INVALID_INPUT, Failure
from raftctl.flags import DURATION, CommandGroup, switch
from raftctl.session import session
from raftctl.startup import when_ready
from raftkv.client import AsyncClient, ClientError, ClientTls, Delete
from raftkv.system import quoting
from raftkv.system.progress_bars import progress_bars
from raftkv.system.quoting import Operand
from raftkv.transport.http.tls import DialTls

VALUE = b"v" * 1024
MEBIBYTE = 1 << 20
RATE_SHARE = 0.9
"""Fraction of the load's rate that must be reached."""
SLOWEST_SECONDS = 0.5
"""Maximum latency of a put for `check perf` to pass."""
STDDEV_SECONDS = 0.1
"""Maximum standard deviation of the latencies for `check perf` to pass."""
BUSY = 0.9
"""Value of `LoadResult.busy` above which raftctl warns that it was the bottleneck."""
_MEMORY = re.compile(r"^process_resident_memory_bytes (\S+)", re.MULTILINE)


class Size(NamedTuple):
    """One of etcdctl's --load presets: puts per second for `perf`, keys for `datascale`, and clients for each."""

    rate: int
    rate_clients: int
    pairs: int
    pair_clients: int


SIZES = {
    "s": Size(rate=150, rate_clients=50, pairs=10_000, pair_clients=50),
    "m": Size(rate=1_000, rate_clients=200, pairs=100_000, pair_clients=200),
    "l": Size(rate=8_000, rate_clients=500, pairs=1_000_000, pair_clients=500),
    "xl": Size(rate=15_000, rate_clients=1_000, pairs=3_000_000, pair_clients=1_000),
}
NAMES = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}


@dataclass(frozen=True, slots=True)
class LoadResult:
    """Latencies of successful puts in seconds, and the number of times each error occurred."""

    seconds: float = 0.0
    latencies: list[float] = field(default_factory=list)
    errors: Counter[str] = field(default_factory=Counter)
    busy: float = 0.0
    """CPU time used per second. Near 1, this program itself limits the rate."""


check = CommandGroup(
    "check",
    help="""Check the cluster's performance, or its readiness for a rollout.

    \b
    Example:
      raftctl check perf
    """,
)
check.add_command(rollout)


@check.command("perf")
@click.option("--load", default="s", metavar="SIZE", help="Puts per second: s 150, m 1,000, l 8,000, xl 15,000.")
@click.option("--duration", type=DURATION, default="60s", metavar="DURATION", help="Duration of the check.")
@click.option("--prefix", default="/etcdctl-check-perf/", metavar="KEY", help="Prefix of the keys.")
@switch("--auto-compact", help="Compact the history afterwards.")
@switch("--auto-defrag", help="Defragment the endpoints afterwards.")
def perf(*_: str, load: str, duration: float, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Check whether the cluster sustains a rate of puts.

    Exit with status 1 if the rate is not reached, or if a put takes longer than 0.5 s. The keys are deleted
    afterwards. raftctl itself can send a few thousand puts per second, and prints a warning if that was the limit.

    \b
    Examples:
      raftctl check perf
      raftctl check perf --load m --duration 10s --auto-compact --auto-defrag
    """
    size = _size(load)
    endpoints = session().endpoints
    _refuse_keys(prefix, endpoints)
    result = _put(endpoints, prefix, max(1, int(size.rate * duration)), size.rate_clients, size.rate)
    _clear(prefix, endpoints, auto_compact, auto_defrag)
    verdicts = [*((False, text) for text in _errors(result)), *verdicts_of(result, size.rate)]
    for passed, text in verdicts:
        print(f"{'PASS' if passed else 'FAIL'}: {text}")
    failed = any(not passed for passed, _ in verdicts)
    print("FAIL" if failed else "PASS")
    _end(not failed)


@check.command("datascale")
@click.option(
    "--load", default="s", metavar="SIZE", help="Keys of 1 KiB: s 10,000, m 100,000, l 1,000,000, xl 3,000,000."
)
@click.option("--prefix", default="/etcdctl-check-datascale/", metavar="KEY", help="Prefix of the keys.")
@switch("--auto-compact", help="Compact the history afterwards.")
@switch("--auto-defrag", help="Defragment the endpoint afterwards.")
def datascale(*_: str, load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Measure how much memory the first endpoint needs for many keys.

    The keys are deleted afterwards.

    \b
    Examples:
      raftctl check datascale
      raftctl check datascale --load m --auto-compact --auto-defrag
    """
    size = _size(load)
    endpoints = session().endpoints[:1]
    _refuse_keys(prefix, endpoints)
    before = _resident_bytes(endpoints[0], "before")
    print(
        f"Start data scale check for work load [{size.pairs} key-value pairs, 1024 bytes per key-value, "
        f"{size.pair_clients} concurrent clients].",
        flush=True,
    )
    result = _put(endpoints, prefix, size.pairs, size.pair_clients)
    try:
        after = _resident_bytes(endpoints[0], "after")
    finally:
        _clear(prefix, endpoints, auto_compact, auto_defrag)
    for text in _errors(result):
        print(f"FAIL: {text}")
    if not result.errors:
        print(f"PASS: Approximate system memory used : {(after - before) / MEBIBYTE:.2f} MB.")
    _end(not result.errors)


def _size(name: str) -> Size:
    size = SIZES.get(NAMES.get(name, name))
    if size is None:
        raise Failure(f"--load {name}: expected s, m, l or xl", BAD_FEATURE)
    return size


def _refuse_keys(prefix: str, endpoints: list[str]) -> None:
    with session().client(endpoints) as client:
        if when_ready(lambda: client.count(prefix)):
            delete = session().command(quoting.command("raftctl", "del", "--prefix", Operand(prefix)))
            raise Failure(f"--prefix {prefix} has keys: delete them (`{delete}`) or use another prefix", INVALID_INPUT)


def _put(endpoints: list[str], prefix: str, count: int, clients: int, rate: int = 0) -> LoadResult:
    """Put `count` values of 1 KiB with concurrent clients, at `rate` puts per second; 0: no limit.

    Failed puts are not repeated.
    """
    numbers = iter(range(count))
    latencies: list[float] = []
    errors: Counter[str] = Counter()

    async def run() -> LoadResult:
        started, used = time.perf_counter(), time.process_time()
        async with session().async_client(endpoints) as client:
            await asyncio.gather(*(work(client, started) for _ in range(min(clients, count))))
        seconds = time.perf_counter() - started
        return LoadResult(seconds, latencies, errors, busy=(time.process_time() - used) / seconds)

    async def work(client: AsyncClient, started: float) -> None:
        for number in numbers:
            if rate and (early := started + number / rate - time.perf_counter()) > 0:
                await asyncio.sleep(early)
            begun = time.perf_counter()
            try:
                await client.put(f"{prefix}{number:09}", VALUE)
            except ClientError as error:
                errors[error.message] += 1
            else:
                latencies.append(time.perf_counter() - begun)
            progress(len(latencies), count)

    with progress_bars() as bars:
        progress = bars.counter("putting")
        result = asyncio.run(run())
    if result.busy > BUSY:
        limited = "raftctl used all of its processor time, so the cluster may sustain more than this"
        print(f"warning: {limited}", file=sys.stderr)
    return result


def _clear(prefix: str, endpoints: list[str], compact: bool, defragment: bool) -> None:
    with session().client(endpoints) as client:
        revision = client.txn(then=[Delete(prefix=prefix)]).revision
        if compact:
            print(f"Compacting with revision {revision}")
            client.admin.compact(revision, physical=True)
            print(f"Compacted with revision {revision}")
        for one in endpoints if defragment else ():
            print(f'Defragmenting "{one}"')
            client.admin.defragment(one)
            print(f'Defragmented "{one}"')


def _errors(result: LoadResult) -> list[str]:
    return [f"{message}, {count} times" for message, count in sorted(result.errors.items())]


def verdicts_of(result: LoadResult, rate: int) -> list[tuple[bool, str]]:
    """Return etcdctl's lines for throughput, slowest request and standard deviation, and whether each passed."""
    if not result.latencies:
        return []
    reached = len(result.latencies) / result.seconds
    slowest, deviation = max(result.latencies), statistics.pstdev(result.latencies)
    fast, even = slowest <= SLOWEST_SECONDS, deviation <= STDDEV_SECONDS
    enough = reached > rate * RATE_SHARE
    return [
        (enough, f"Throughput is {reached:.0f} writes/s" if enough else f"Throughput too low: {reached:.0f} writes/s"),
        (fast, f"Slowest request took {slowest:f}s" if fast else f"Slowest request took too long: {slowest:f}s"),
        (even, f"Stddev is {deviation:f}s" if even else f"Stddev too high: {deviation:f}s"),
    ]


def _resident_bytes(endpoint: str, when: str) -> float:
    """Return the memory of a member from its metrics. Exit if they cannot be read."""
    tls = session().tls()
    address = endpoint if "://" in endpoint else f"{'http' if tls is None else 'https'}://{endpoint}"
    files = tls or ClientTls()
    certificate, key, ca = (Path(file) if file else None for file in (files.certificate, files.key, files.ca))
    try:
        context = DialTls(certificate=certificate, key=key, ca=ca, verify=files.verify).context()
    except ValueError as error:
        raise Failure(str(error), BAD_ARGUMENTS) from error
    # urllib does not support HTTP/2.
    context.set_alpn_protocols(["http/1.1"])
    with (
        contextlib.suppress(OSError),
        urllib.request.urlopen(f"{address}/metrics", timeout=5.0, context=context) as answer,
    ):
        if found := _MEMORY.search(answer.read().decode()):
            return float(found[1])
    print(f"FAIL: Could not read process_resident_memory_bytes {when} the put operations.")
    sys.exit(ERROR)


def _end(passed: bool) -> None:
    if not passed:
        sys.exit(ERROR)
