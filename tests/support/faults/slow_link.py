"""A TCP proxy with the latency of a distant network."""

import asyncio
import contextlib
import itertools
import math
import random
from collections.abc import Iterator

from raftkv.testing.loop_thread import LoopThread
from raftkv.testing.pipe import LinkFaults, Pipe

_LINK = ("here", "there")


@contextlib.contextmanager
def slow_link(endpoint: str, round_trip: float, *, connections: float = math.inf) -> Iterator[str]:
    """Yield an endpoint that leads to host:port, with a round trip of that many seconds.

    After it has accepted a number of `connections`, it refuses all others.
    """
    host, _, port = endpoint.rpartition(":")
    numbers = itertools.count(1)
    faults = LinkFaults(random.Random(0))
    faults.delays.append(([_LINK], round_trip / 2, 0.0))

    async def accepted(from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        if next(numbers) >= connections:
            server.close()
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(to_client):
            # The handshake of TCP would take one round trip.
            await asyncio.sleep(round_trip)
            from_server, to_server = await asyncio.open_connection(host, int(port))
            await asyncio.gather(forward(from_client, to_server), forward(from_server, to_client))

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            pipe = Pipe(_LINK, faults, writer)
            await pipe.pump(reader, pipe.send)

    async def close() -> None:
        server.close()

    thread = LoopThread()
    server = thread.run(asyncio.start_server(accepted, "127.0.0.1", 0))
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        thread.stop(close)
