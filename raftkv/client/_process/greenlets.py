"""Adapt grpcio to gevent, if the program has patched the standard library."""

import functools
import sys
import weakref
from typing import Any

lazy from grpc.experimental.gevent import init_gevent  # type: ignore[import-not-found]

SPARE_THREADS = 10
"""Threads in gevent's pool that remain for other work, such as DNS. This is the default size of the pool."""

_channels: weakref.WeakSet[object] = weakref.WeakSet()


def prepare(channel: object) -> None:
    """Let grpcio wait in gevent's thread pool, where each channel occupies a thread while it has calls."""
    _initialize()
    _channels.add(channel)
    pool: Any = sys.modules["gevent"].get_hub().threadpool
    pool.maxsize = max(pool.maxsize, len(_channels) + SPARE_THREADS)


@functools.cache
def _initialize() -> None:
    init_gevent()
