"""The consistent reads of a Kubernetes API server, beside other streams that request progress. They take real time."""

import math
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from raftkv.pb import rpc_pb2 as pb
from tests.support.load.calls import Call, Caller
from tests.support.pairs.world import LeaderClients, Pair, key, watch, watch_request

PUTS_PER_SECOND = 50
READ_PAUSE_SECONDS = 0.025
REQUEST_SECONDS = 0.1
"""Minimum time between two progress requests of an API server."""


def _stream(world: LeaderClients, watchers: int) -> tuple[Caller, Call]:
    client = world.connect()
    return client, watch(client, (watch_request(key=key(n), progress_notify=True) for n in range(watchers)))


def _request_progress(client: Caller, call: Call) -> None:
    client.send(call, pb.WatchRequest(progress_request={}))
    client.flush()


def _write(client: Caller, puts: int, each_second: Sequence[tuple[Caller, Call]]) -> None:
    """Put an unwatched key at a steady rate, and spread the progress requests of each second between the puts."""
    began = time.monotonic()
    for number in range(puts):
        time.sleep(max(0.0, began + number / PUTS_PER_SECOND - time.monotonic()))
        for stream in each_second[number % PUTS_PER_SECOND :: PUTS_PER_SECOND]:
            _request_progress(*stream)
        client.call("Put", pb.PutRequest(key=b"other"))


def _read_beside(world: LeaderClients, puts: int, each_second: Sequence[tuple[Caller, Call]]) -> None:
    """Until the puts are done, read the store's revision, and wait until a watcher has reached it."""
    (client, call), reached, requested_at = _stream(world, 1), 0, -math.inf
    with world.measured(), ThreadPoolExecutor(1) as pool:
        writing = pool.submit(_write, world.connect(), puts, each_second)
        while not writing.done():
            began, revision = time.monotonic(), world.header().revision
            while reached < revision:
                client.socket.settimeout(max(requested_at + REQUEST_SECONDS - time.monotonic(), 1e-6))
                try:
                    reached = client.response(call).header.revision
                except TimeoutError:
                    _request_progress(client, call)
                    requested_at = time.monotonic()
            world.waits.append(time.monotonic() - began)
            time.sleep(READ_PAUSE_SECONDS)
        writing.result()


def reads_beside_watchers(world: LeaderClients, puts: int, watchers: int) -> None:
    _read_beside(world, puts, [_stream(world, watchers)] * PUTS_PER_SECOND)


def reads_beside_streams(world: LeaderClients, puts: int, streams: int) -> None:
    _read_beside(world, puts, [_stream(world, 1) for _ in range(streams)])


PAIRS = (
    Pair(reads_beside_watchers, 250, 10_000, "{:,} paced puts beside a stream of {:,} watchers that asks for progress"),
    Pair(reads_beside_streams, 250, 3000, "{:,} paced puts beside {:,} streams that ask for progress every second"),
)
