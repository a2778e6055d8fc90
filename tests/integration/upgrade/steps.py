"""Steps of an upgrade of real members."""

import contextlib
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.client import Client, ClientError
from raftkv.testing import Program, until
from tests.integration.cluster.http_pages import get
from tests.support.programs.processes import START_SECONDS, Cluster, Process

READY = "ready to serve client requests"


@contextlib.contextmanager
def load(running: Cluster) -> Iterator[dict[str, int]]:
    """Write through every member, and yield the revision of each acknowledged key."""
    acknowledged: dict[str, int] = {}
    ended = threading.Event()

    def write(member: Process) -> None:
        with Client(member.endpoint, timeout=2.0) as client:
            for number in itertools.takewhile(lambda _: not ended.wait(0.005), itertools.count()):
                key = f"load/{member}/{number}"
                with contextlib.suppress(ClientError):
                    acknowledged[key] = client.put(key, key)

    with ThreadPoolExecutor(len(running.members)) as pool:
        writers = [pool.submit(write, member) for member in running.members]
        try:
            yield acknowledged
        finally:
            ended.set()
    for writer in writers:
        writer.result()


def metrics(member: Process) -> MetricsPage:
    return MetricsPage(get(member, "/metrics")[1])


def cluster_version(member: Process) -> float:
    return metrics(member).total("raftkv_cluster_version")


def run(member: Process, program: Program) -> None:
    """Start a member with a program, and wait until it has published its version."""
    if member.running():
        member.stop()
    starts = member.log().count(READY)
    member.start(program)
    until(lambda: member.log().count(READY) > starts or not member.running(), f"{member} is ready", START_SECONDS)
    assert member.running(), member.log()


def files(member: Process) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in member.data.rglob("*") if path.is_file()}
