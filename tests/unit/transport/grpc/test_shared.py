"""A body that many responses share is neither copied nor counted for each of them."""

import random
import tracemalloc

import pytest

from raftkv.load.accounts import Account
from raftkv.load.allocations import ResponseAllocation
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import CALL_BYTES, Limits
from raftkv.protocol.shared import SharedBody, SharedMessage
from raftkv.transport.grpc import Context, Method
from raftkv.transport.grpc.framing import frame
from raftkv.transport.grpc.http2_call import DIRECT_SHARED_BYTES
from raftkv.transport.http import ServerLoad, frames
from tests.support.budgets import server_load
from tests.support.serving import grpc_app
from tests.unit.transport.http.memory import Client, run_iterations

CALL = [
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/s/M"),
    (":authority", "x"),
    ("content-type", "application/grpc"),
]


def waiting_clients(count: int, body: SharedBody, load: ServerLoad) -> list[Client]:
    """Return clients that have made a call, and have a flow-control window of 100 bytes."""
    shared = ResponseAllocation(Account(load.memory))
    shared.share(body.bytes)

    async def handler(request: bytes, context: Context) -> SharedMessage:
        context.allocation.join(shared)
        if int(request) == count - 1:
            shared.release()
        return SharedMessage(request, body)

    app = grpc_app({"/s/M": Method.unary(handler)}, load=load)
    clients = [Client(app, settings=[(frames.INITIAL_WINDOW_SIZE, 100)], load=load) for _ in range(count)]
    for number, client in enumerate(clients):
        request = frames.frame(frames.DATA, frames.END_STREAM, 1, frame(b"%d" % number, 10))
        client.send(client.headers(1, CALL, end=False), request)
    return clients


@pytest.mark.parametrize("size", [100, 100_000, 2 * DIRECT_SHARED_BYTES])
async def test_each_client_receives_its_own_head_and_the_whole_body(size: int) -> None:
    data, load = random.Random(1).randbytes(size), server_load()
    body = SharedBody([data[at : at + 70_000] for at in range(0, size, 70_000)])
    leaving, *clients = waiting_clients(3, body, load)
    await run_iterations()
    leaving.transport.abort()
    for number, client in enumerate(clients, 1):
        client.send(*(frames.number_frame(frames.WINDOW_UPDATE, stream, 1 << 30) for stream in (0, 1)))
        for _ in range(5):
            await run_iterations()
        received = [one for one in client.received() if one.stream]
        assert b"".join(one.payload for one in received[1:-1]) == frame(b"%d" % number + data, 1 << 30)
        assert client.decoder.decode(received[-1].payload) == [("grpc-status", "0")]
    assert not load.memory.used_bytes


@pytest.mark.parametrize("chunks", [10, 20], ids=["queued at once", "sent by a task"])
async def test_slow_clients_hold_one_body(chunks: int) -> None:
    body, load = SharedBody([bytes(100_000)] * chunks), server_load(MemoryBudget(Limits(chunks * 200_000)))
    tracemalloc.start()
    try:
        clients = waiting_clients(50, body, load)
        await run_iterations()
        assert tracemalloc.get_traced_memory()[1] < 3 * body.bytes
    finally:
        tracemalloc.stop()
    assert body.bytes + 50 * CALL_BYTES <= load.memory.used_bytes < 1.5 * body.bytes
    assert not load.memory.refused_calls
    for client in clients:
        client.transport.abort()
        await run_iterations()
    assert not load.memory.used_bytes
