"""What the evictor takes from a connection that carries several clients, as that of a proxy does."""

import asyncio

import pytest

from raftkv.load.accounts import Trust
from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.connections import CONNECTION_BYTES, ConnectionBudget
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import READ_SECONDS, STALLED_SECONDS, Limits
from raftkv.transport.http import frames
from raftkv.transport.http.exchange import Exchange
from tests.support.budgets import server_load
from tests.unit.transport.http.memory import GET, POST, App, Client, plain, run_iterations, wait

pytestmark = pytest.mark.loop("virtual")

KIB = 1 << 10
BUDGET = 1600 * KIB
WINDOW = KIB
EVICTED = frames.ErrorCode.INTERNAL_ERROR


async def connect(*sizes: int, connection_window: int = 1 << 30) -> Client:
    """Open streams whose responses have these sizes, and are not read. A size of 0 is a quiet watch."""
    responses = [plain(bytes(size)) if size else wait for size in sizes]

    async def answer(exchange: Exchange) -> None:
        await responses.pop(0)(exchange)

    budget = ConnectionBudget(MemoryBudget(Limits(BUDGET, BUDGET // 8)), 10)
    account = budget.open(("port", "proxy"), lambda: client.transport.abort())
    budget.promote(account, Trust.CLIENT)
    settings = [(frames.INITIAL_WINDOW_SIZE, WINDOW)]
    client = Client(App(answer), settings=settings, load=server_load(budget.memory), account=account)
    if connection_window:
        client.send(frames.number_frame(frames.WINDOW_UPDATE, 0, connection_window))
    for number, size in enumerate(sizes):
        client.send(client.headers(2 * number + 1, GET if size else POST, end=bool(size)))
        await run_iterations()
    return client


async def shortage(client: Client, *reading: int) -> None:
    """Let a call of another connection wait, while the streams `reading` make a little progress."""
    for _ in range(int(STALLED_SECONDS) + 2):
        client.connection.account.memory.on_shortage(BUDGET)
        await asyncio.sleep(1.01)
        for stream in reading:
            client.send(frames.number_frame(frames.WINDOW_UPDATE, stream, WINDOW))


@pytest.mark.parametrize("other", ["quiet", "slow"])
async def test_a_stalled_stream_is_reset_beside_a_healthy_one(other: str, caplog: pytest.LogCaptureFixture) -> None:
    client = await connect(100 * KIB, 100 * KIB * (other == "slow"))
    await shortage(client, *[3] * (other == "slow"))
    assert (client.resets(), client.transport.closing) == ([(1, EVICTED)], False)
    assert "resetting a stream from proxy to port" in caplog.text


async def test_a_connection_without_a_healthy_stream_is_closed() -> None:
    client = await connect(100 * KIB, 100 * KIB)
    await shortage(client)
    assert client.transport.closing


async def test_a_stream_that_waits_for_the_connection_is_not_to_blame() -> None:
    client = await connect(100 * KIB, 200 * KIB, 0, connection_window=0)
    client.send(frames.number_frame(frames.WINDOW_UPDATE, 3, 200 * KIB))
    await shortage(client)
    assert client.transport.closing, "the connection itself reads nothing, so no stream is healthy"

    client = await connect(200 * KIB, 200 * KIB, 0, connection_window=0)
    client.send(*(frames.number_frame(frames.WINDOW_UPDATE, stream, 200 * KIB) for stream in (1, 3)))
    await shortage(client, 0)
    assert (client.resets(), client.transport.closing) == ([], False)


@pytest.mark.parametrize("call", ["request", "response"])
async def test_a_call_gets_the_memory_of_the_stalled_streams_on_its_own_connection(call: str) -> None:
    client = await connect(*[200 * KIB] * 6, 0)
    account, served = client.connection.account, asyncio.Event()
    if call == "request":
        await Allocation(account).acquire(250 * KIB)
    else:
        assert not ResponseAllocation(account).reserve(250 * KIB, lambda refusal: None if refusal else served.set())
        await asyncio.wait_for(served.wait(), 60)
    await run_iterations()
    assert (client.resets(), client.transport.closing) == ([(stream, EVICTED) for stream in range(1, 13, 2)], False)


async def test_an_overflow_resets_stalled_streams_at_once() -> None:
    client = await connect(0, *[200 * KIB] * 9)
    assert (client.resets(), client.transport.closing) == ([(stream, EVICTED) for stream in range(3, 21, 2)], False)


@pytest.mark.parametrize("size", [2 * BUDGET, BUDGET * 9 // 8 - CONNECTION_BYTES - 3 * KIB], ids=["data", "overhead"])
async def test_a_stream_that_its_own_response_evicts_sends_nothing_more(size: int) -> None:
    client = await connect(0, size)
    await asyncio.sleep(3 * READ_SECONDS)
    kinds = [frame.kind for frame in client.received() if frame.stream == 3]
    assert kinds == [frames.HEADERS, *[frames.DATA] * (size < 2 * BUDGET), frames.RST_STREAM]
    assert (client.transport.closing, client.connection.account.output_bytes) == (False, 0)
