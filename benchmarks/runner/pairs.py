"""Measures a workload of `tests.support.pairs` on a new cluster."""

import contextlib
import re
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from statistics import fmean

from benchmarks.servers.contenders import ETCD, Contender
from benchmarks.servers.engines import Engine, EngineError, running, settle
from raftkv.replica.persistence.flush import FLUSH_SECONDS
from tests.support.load.errors import CheckFailed
from tests.support.pairs.world import FLAGS, LeaderClients, Pair
from tests.support.programs import timed_member

QUIET_SECONDS = 0.25
"""Time without work that ends a measurement. etcd defers commits and watchers by 100 ms."""
MAX_DEFERRED_SECONDS = 60.0


@dataclass(slots=True)
class Cost:
    """The result of one server. If `failure` is set, the figures do not count."""

    cpu_ms: float = 0.0
    """CPU time of all members, until they are idle again."""
    hold_ms: float = 0.0
    """CPU time of the longest event loop iteration of any member; 0 for etcd."""
    wait_ms: float = 0.0
    """Mean time of a consistent read; 0 if the workload makes none."""
    elections: int = 0
    failure: str = ""


def measure(pair: Pair, contender: Contender, base: Path) -> Cost:
    """Run a workload, with the members' data in a temporary directory below `base`."""
    if contender is not ETCD:
        timed = replace(contender.server, command=(sys.executable, "-P", timed_member.__file__))
        contender = replace(contender, server=timed)
    cost = Cost()
    try:
        with (
            tempfile.TemporaryDirectory(dir=base) as directory,
            running(contender, pair.members, Path(directory), flags=FLAGS) as engine,
            LeaderClients(engine.leader().endpoint, partial(_measured, engine, cost)) as world,
        ):
            pair.run(world, pair.first, pair.second)
    except (CheckFailed, EngineError, OSError) as error:
        cost.failure = f"{contender.name}: {error}"
    return cost


@contextlib.contextmanager
def _measured(engine: Engine, cost: Cost, world: LeaderClients) -> Iterator[None]:
    timed = [] if engine.contender is ETCD else [member.process for member in engine.members]
    first = world.header()
    # The flush of the preparation must not count, but that of the workload's own changes must.
    # A timed member defers no flush, so each begins within this time.
    time.sleep(FLUSH_SECONDS)
    settle(engine, quiet_seconds=QUIET_SECONDS, timeout=MAX_DEFERRED_SECONDS)
    for process in timed:
        process.signal(signal.SIGUSR2)
    settle(engine)
    before = engine.cpu_seconds()
    yield
    if world.header().revision > first.revision:
        time.sleep(FLUSH_SECONDS)
    settle(engine, quiet_seconds=QUIET_SECONDS, timeout=MAX_DEFERRED_SECONDS)
    cost.cpu_ms = 1000 * (engine.cpu_seconds() - before)
    holds = re.findall(rf"{timed_member.LABEL}(\d+\.\d+)", "".join(process.log() for process in timed))
    cost.hold_ms = 1000 * max(map(float, holds), default=0.0)
    cost.wait_ms = 1000 * fmean(world.waits or [0.0])
    cost.elections = world.header().raft_term - first.raft_term
