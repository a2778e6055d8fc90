"""Faults of a second kind that continue during a scenario."""

import contextlib
import os
import random
import signal
import threading
from collections.abc import Callable, Iterator

from raftkv.client import ClientError
from raftkv.testing import MemberExited, MemberProcess
from tests.integration.partition.cluster import FaultyCluster, in_background
from tests.support.faults.syncs import NotPermitted

LOST = 0.03
KILL_SECONDS = 2.0
RUN_SECONDS, STOP_SECONDS = 0.02, 0.18
"""Times for which a starved member runs and is stopped, in turn."""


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
    """Let a member run for only a tenth of the time, also after a restart.

    A container's CPU quota throttles a process in the same way, but signals need no permissions.
    """
    stops = 0
    while not done.wait(RUN_SECONDS):
        if victim.running():
            pid = victim.pid
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)
                stops += 1
                done.wait(STOP_SECONDS)
                os.kill(pid, signal.SIGCONT)
    assert stops, f"{victim} was never stopped"
    cluster.methods_used.append(f"{victim} was stopped {stops} times")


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
