"""How long `etcdctl snapshot save` takes for a million keys, and what it costs, compared with etcd.

raftkv runs in the compiled form if `make compiled` was run before.
"""

import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.client import Client, rpcs
from raftkv.pb import rpc_pb2
from raftkv.testing.program import RAFTKV, Program
from tests.support import etcd_programs
from tests.support.load.cpu_time import process_cpu_seconds
from tests.support.paths import ROOT
from tests.support.processes import cluster

pytestmark = [pytest.mark.soak, etcd_programs.required, pytest.mark.timeout(1800)]

KEYS, PUTS_PER_TXN, VALUE = 1_000_000, 100, b"v" * 256
COMPILED = ROOT / "build" / "compiled"


def program_of(engine: str) -> Program:
    if engine == "etcd":
        return etcd_programs.ETCD
    return Program.python("raftkv", PYTHONPATH=str(COMPILED)) if COMPILED.exists() else RAFTKV


def fill(client: Client, first: int) -> None:
    txn = rpc_pb2.TxnRequest()
    for number in range(first, first + PUTS_PER_TXN):
        txn.success.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=b"/registry/%08d" % number, value=VALUE))
    client.call(rpcs.TXN, txn)


def p99_of_puts(client: Client, until: threading.Event) -> float:
    """Put one key after the other until the event is set, and return the 99th percentile of the latencies (ms)."""
    latencies = []
    while not until.is_set():
        started = time.perf_counter()
        client.put("k", VALUE)
        latencies.append(1000 * (time.perf_counter() - started))
        time.sleep(0.002)
    return statistics.quantiles(latencies, n=100)[98]


def peak_memory(process: int) -> float:
    """Return the largest resident memory since the last reset (MB), and reset it."""
    status = Path(f"/proc/{process}/status").read_text()
    Path(f"/proc/{process}/clear_refs").write_text("5")
    return int(status.partition("VmHWM:")[2].split()[0]) / 1000


def test_a_backup_of_a_million_keys(tmp_path: Path) -> None:
    backup = tmp_path / "backup.db"
    for engine in ("etcd", "raftkv"):
        flags = ("--quota-backend-bytes", str(8 << 30))
        with cluster(tmp_path / engine, 1, *flags, program=program_of(engine)) as running, running.client() as client:
            [member] = running.members
            process = member.pid
            with ThreadPoolExecutor(8) as writers:
                list(writers.map(lambda first, client=client: fill(client, first), range(0, KEYS, PUTS_PER_TXN)))
            idle, done = threading.Event(), threading.Event()
            threading.Timer(3.0, idle.set).start()
            before = p99_of_puts(client, idle)
            peak_memory(process)
            with ThreadPoolExecutor(1) as writer, ExitStack() as stack:
                stack.callback(done.set)
                meanwhile = writer.submit(p99_of_puts, client, done)
                started, used = time.perf_counter(), process_cpu_seconds(process)
                etcd_programs.run("etcdctl", "--endpoints", member.endpoint, "snapshot", "save", backup)
                seconds, used = time.perf_counter() - started, process_cpu_seconds(process) - used
            during = meanwhile.result()
            print(
                f"{engine}: {seconds:.1f} s for {backup.stat().st_size / 1e6:.0f} MB, {used:.1f} s of CPU, "
                f"{peak_memory(process):.0f} MB of memory at most, "
                f"p99 of puts {during:.1f} ms, otherwise {before:.1f} ms"
            )
