"""Steps of an upgrade of real members."""

import contextlib
import itertools
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.client import ClientError
from raftkv.testing import Program, until
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, Cluster, Process

READY = "ready to serve client requests"


@contextlib.contextmanager
def load(running: Cluster) -> Iterator[dict[str, int]]:
    """Write through every member, and yield the revision of each acknowledged key."""
    acknowledged: dict[str, int] = {}
    ended = threading.Event()

    def write(member: Process) -> None:
        with member.client(timeout=2.0) as client:
            for number in itertools.takewhile(lambda _: not ended.wait(0.05), itertools.count()):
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
    """Return the metrics of a member. With TLS, it needs a plain URL in --listen-metrics-urls."""
    url = member.flag("--listen-metrics-urls") if "--listen-metrics-urls" in member.arguments else member.client_url
    with urllib.request.urlopen(f"{url}/metrics", timeout=CALL_SECONDS) as answer:
        return MetricsPage(answer.read().decode())


def cluster_version(member: Process) -> float:
    return metrics(member).total("raftkv_cluster_version")


def wait_version(number: int, *members: Process) -> None:
    """Wait until a cluster version is in force on these members."""
    until(
        lambda: all(cluster_version(member) == number for member in members),
        f"{members} have cluster version {number}",
        START_SECONDS,
    )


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
