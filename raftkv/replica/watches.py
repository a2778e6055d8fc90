"""Runs a watch hub on the event loop. The hub itself does not know the loop."""

import random
from collections.abc import Callable

from raftkv.mvcc import Store
from raftkv.replica.lifecycle import Lifecycle
from raftkv.replica.wakeup import Wakeup
from raftkv.watch import Hub


def running_hub(
    store: Store,
    header: Callable[[int], bytes],
    lifecycle: Lifecycle,
    *,
    rng: random.Random,
    clock: Callable[[], float],
    fragment_bytes: int,
    max_bytes: int,
) -> Hub:
    """Return a hub whose unsynced watchers get a slice of history in each event loop iteration, until the member stops.

    The other arguments are those of `Hub`.
    """
    unsynced = Wakeup(lifecycle)
    hub = Hub(
        store,
        header,
        rng=rng,
        fragment_bytes=fragment_bytes,
        max_bytes=max_bytes,
        on_unsynced=unsynced.set,
        clock=clock,
    )

    def catch_up() -> None:
        if hub.sync():
            unsynced.set()

    unsynced.subscribe(catch_up)
    return hub
