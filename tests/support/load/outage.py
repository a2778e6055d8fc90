"""Counts the puts that fail while one member is cut off or has a stalled disk."""

import contextlib
import time

from raftkv.testing import Cluster
from tests.support.faults.syncs import syncs
from tests.support.load.steady_puts import Puts, steady_puts
from tests.support.load.tls import certificates

CUT_OFF, STALLED = "cut off", "stalled disk"
DEFAULT_TIMEOUTS = ("--heartbeat-interval=100", "--election-timeout=1000")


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
            steady_puts(urls, rate, ca=certificates() / "ca.crt" if scheme == "https" else None)
        )
        # strace takes microseconds, and releases the sync when it ends.
        with cluster.isolate(victim) if fault == CUT_OFF else syncs(victim, f"delay_enter={int(2e6 * seconds)}"):
            time.sleep(seconds)
    return puts
