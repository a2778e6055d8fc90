"""Faults of a second kind that continue during a scenario."""

import contextlib
import random
import threading
from collections.abc import Callable, Iterator

from raftkv.client import ClientError
from raftkv.testing import MemberExited, MemberProcess
from tests.integration.partition.cluster import FaultyCluster, in_background
from tests.integration.partition.starving import starve
from tests.support.syncs import NotPermitted

LOST = 0.03
KILL_SECONDS = 2.0


@contextlib.contextmanager
def second_fault(kind: str, cluster: FaultyCluster) -> Iterator[None]:
    """Cause a fault until the end of the block. An empty `kind` means no fault."""
    if not kind:
        yield
        return
    cluster.note(f"second fault: {kind}")
    if kind == "lost packets":
        with cluster.lose_packets(LOST):
            yield
        return
    problems: list[BaseException] = []
    # Always the same member, so that the others remain a majority even if a scenario affects one of them.
    victim = random.Random(kind).choice(cluster.members)

    def work(done: threading.Event) -> None:
        try:
            _KINDS[kind](cluster, victim, done)
        except (AssertionError, ClientError, OSError, MemberExited, NotPermitted) as error:
            problems.append(error)

    with in_background(work):
        yield
    if problems:
        raise problems[0]


def _starve(cluster: FaultyCluster, victim: MemberProcess, done: threading.Event) -> None:
    """Give a member hardly any CPU time."""
    cluster.methods_used.append(starve(victim, done))


def _slow_disk(cluster: FaultyCluster, victim: MemberProcess, done: threading.Event) -> None:
    with cluster.slow_disk(victim, 0.2):
        done.wait()


def _kill(cluster: FaultyCluster, victim: MemberProcess, done: threading.Event) -> None:
    while not done.wait(KILL_SECONDS):
        with cluster.kill(victim):
            done.wait(KILL_SECONDS)


_KINDS: dict[str, Callable[[FaultyCluster, MemberProcess, threading.Event], None]] = {
    "a starved member": _starve,
    "a slow disk": _slow_disk,
    "kills": _kill,
}
