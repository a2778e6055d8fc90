"""gRPC with real grpcio clients, with and without compression. Compressed requests are read by a task."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator

import grpc
import grpc.aio
import pytest

from raftkv.transport.grpc.cancellation import NEAR_SECONDS
from tests.unit.transport.grpc.hosting import hosted
from tests.unit.transport.grpc.service import LIMIT, Service


@pytest.fixture(params=[False, True], ids=["plain", "compressed"])
def compressed(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


@contextlib.asynccontextmanager
async def serving(compressed: bool) -> AsyncIterator[tuple[Service, grpc.aio.Channel]]:
    service = Service()
    unlimited = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
    compression = grpc.Compression.Gzip if compressed else None
    async with hosted(service.app()) as address, grpc.aio.insecure_channel(address, unlimited, compression) as channel:
        await asyncio.wait_for(channel.channel_ready(), 90)
        yield service, channel


async def refusal(call: object) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call  # type: ignore[misc]
    return caught.value.code(), caught.value.details() or ""


async def test_unary_calls(compressed: bool) -> None:
    async with serving(compressed) as (_, channel):
        echo = channel.unary_unary("/test.Service/Echo")
        assert await echo(b"hello") == b"hello"
        assert await echo(b"") == b""
        assert await echo(b"x" * LIMIT) == b"x" * LIMIT
        assert await echo(b"y" * 1000, compression=grpc.Compression.Gzip) == b"y" * 1000
        assert await asyncio.gather(*[echo(b"%d" % n) for n in range(200)]) == [b"%d" % n for n in range(200)]


async def test_a_handler_may_return_a_future(compressed: bool) -> None:
    """Such a call needs no task, unless one has read its request."""
    async with serving(compressed) as (service, channel):
        promise = channel.unary_unary("/test.Service/Promise")
        for request in (b"now", b"soon", b"made"):
            assert await promise(request) == request
            assert await promise(request, timeout=1000) == request
        assert await refusal(promise(b"raise")) == (grpc.StatusCode.NOT_FOUND, "at once")
        assert await refusal(promise(b"refuse")) == (grpc.StatusCode.OUT_OF_RANGE, "later")
        for bug in (b"bug", b"oops"):
            assert (await refusal(promise(bug)))[0] == grpc.StatusCode.INTERNAL
        assert set(service.tasks) == {compressed}


async def test_a_handler_knows_its_caller(compressed: bool) -> None:
    async with serving(compressed) as (service, channel):
        metadata = (("plain", "text"), ("twice", "1"), ("twice", "2"), ("some-bin", b"\x00\xff"), ("none-bin", b""))
        await channel.unary_unary("/test.Service/Echo")(b"", metadata=metadata, timeout=1000)
        assert service.context is not None
        seen = service.context.metadata
        assert {name: seen[name] for name in ("plain", "twice", "some-bin", "none-bin")} == {
            "plain": "text",
            "twice": "1",
            "some-bin": b"\x00\xff",
            "none-bin": b"",
        }
        assert not [name for name in seen if name.startswith(("grpc-", ":"))]
        assert service.context.peer.startswith("127.0.0.1:")
        assert service.context.deadline is not None
        # grpcio rounds long timeouts to two or three digits: 1000 s may be sent as 1010S.
        assert 900 < service.context.deadline - asyncio.get_running_loop().time() <= 1010


async def test_errors_reach_the_client_byte_for_byte(compressed: bool) -> None:
    async with serving(compressed) as (_, channel):
        echo = channel.unary_unary("/test.Service/Echo")
        assert await refusal(echo(b"refuse")) == (grpc.StatusCode.NOT_FOUND, "nothing: 100 % nö\n")
        assert await refusal(echo(b"large")) == (
            grpc.StatusCode.RESOURCE_EXHAUSTED,
            f"grpc: trying to send message larger than max ({LIMIT + 1} vs. {LIMIT})",
        )


@pytest.mark.parametrize("request_", [b"bug", b"late"])
@pytest.mark.parametrize("timeout", [None, 1000])
async def test_a_bug_is_status_internal_and_logged(
    compressed: bool, request_: bytes, timeout: float | None, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.ERROR):
        async with serving(compressed) as (_, channel):
            code, text = await refusal(channel.unary_unary("/test.Service/Echo")(request_, timeout=timeout))
            assert (code, text.partition(":")[0]) == (grpc.StatusCode.INTERNAL, "internal error")
    (record,) = [record for record in caplog.records if record.name == "raftkv.transport.grpc.call"]
    assert record.exc_info
    assert "Service.echo" in record.getMessage()


async def test_unknown_methods(compressed: bool) -> None:
    async with serving(compressed) as (_, channel):
        unknown = channel.unary_unary("/test.Service/Nope")
        text = "unknown method Nope for service test.Service"
        assert await refusal(unknown(b"")) == (grpc.StatusCode.UNIMPLEMENTED, text)
        unknown = channel.unary_unary("/other.Service/Echo")
        assert await refusal(unknown(b"")) == (grpc.StatusCode.UNIMPLEMENTED, "unknown service other.Service")


async def test_a_request_may_be_refused_before_it_is_read() -> None:
    async with serving(compressed=False) as (_, channel):
        for path in ("Echo", "Talk"):
            call = channel.stream_unary(f"/test.Service/{path}")(iter([b"x" * (LIMIT + 1)]))
            assert await refusal(call) == (
                grpc.StatusCode.RESOURCE_EXHAUSTED,
                f"grpc: received message larger than max ({LIMIT + 1} vs. {LIMIT})",
            )


@pytest.mark.parametrize("seconds", [NEAR_SECONDS - 5, 1000], ids=["near", "distant"])
@pytest.mark.parametrize("path", ["Echo", "Promise", "Forever", "Talk"])
async def test_a_deadline_ends_a_call_of_every_kind(
    compressed: bool, path: str, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the server's clock reaches the deadline, and only after the handler has started."""
    async with serving(compressed) as (service, channel):
        if path in ("Echo", "Promise"):
            call = channel.unary_unary(f"/test.Service/{path}")(b"wait", timeout=seconds)
            await asyncio.wait_for(service.entered.wait(), 90)
        else:
            call = channel.stream_stream(f"/test.Service/{path}")(timeout=seconds)
            await call.write(b"1")
            await call.read()
        assert not service.cancelled.is_set()
        loop = asyncio.get_running_loop()
        clock = loop.time
        # grpcio rounds timeouts up.
        monkeypatch.setattr(loop, "time", lambda: clock() + 1.1 * seconds)
        assert await call.code() == grpc.StatusCode.DEADLINE_EXCEEDED
        assert await call.details() == "context deadline exceeded", "the client has ended the call"
        await asyncio.wait_for(service.cancelled.wait(), 90)


@pytest.mark.slow
async def test_streams(compressed: bool) -> None:
    async with serving(compressed) as (_, channel):
        count = channel.unary_stream("/test.Service/Count")
        assert [message async for message in count(b"2")] == [b"0", b"1"]
        assert [message async for message in count(b"0")] == []
        assert len([message async for message in count(b"2000")]) == 2000
        total = channel.stream_unary("/test.Service/Total")
        assert await total(iter([b"x" * 1000] * 300)) == b"300000"
        assert await total(iter([])) == b"0"
        assert await total(iter([b"z" * 5000] * 20), compression=grpc.Compression.Gzip) == b"100000"
        talk = channel.stream_stream("/test.Service/Talk")()
        for number in range(3):
            await talk.write(b"%d" % number)
            assert await talk.read() == b"%d!" % number
        await talk.done_writing()
        assert await talk.read() == b"bye", "a half-closed stream is answered"
        assert await talk.read() is grpc.aio.EOF
        assert await talk.code() == grpc.StatusCode.OK


async def test_a_failing_stream_keeps_its_earlier_messages(compressed: bool, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.ERROR):
        async with serving(compressed) as (_, channel):
            for number, code in ((b"3", grpc.StatusCode.OUT_OF_RANGE), (b"4", grpc.StatusCode.INTERNAL)):
                call = channel.unary_stream("/test.Service/Count")(number)
                assert [await call.read() for _ in range(int(number))] == [b"%d" % n for n in range(int(number))]
                assert (await refusal(call.read()))[0] == code
            talk = channel.stream_stream("/test.Service/Talk")()
            await talk.write(b"large")
            assert await talk.code() == grpc.StatusCode.RESOURCE_EXHAUSTED
    assert [record.exc_info[0] for record in caplog.records if record.exc_info] == [ZeroDivisionError]


async def test_a_client_that_disconnects_cancels_the_handler(compressed: bool) -> None:
    for path in ("Talk", "Forever"):
        async with serving(compressed) as (service, channel):
            call = channel.stream_stream(f"/test.Service/{path}")()
            await call.write(b"1")
            await call.read()
            call.cancel()
            await asyncio.wait_for(service.cancelled.wait(), 90)


@pytest.mark.slow
async def test_thousands_of_streams_at_once(compressed: bool) -> None:
    streams = 3000
    async with serving(compressed) as (_, channel):
        calls = [channel.stream_stream("/test.Service/Talk")() for _ in range(streams)]
        await asyncio.gather(*(call.write(b"x") for call in calls))
        assert await asyncio.gather(*(call.read() for call in calls)) == [b"x!"] * streams
        await asyncio.gather(*(call.done_writing() for call in calls))
        assert await asyncio.gather(*(call.read() for call in calls)) == [b"bye"] * streams
        assert [await call.code() for call in calls] == [grpc.StatusCode.OK] * streams


async def test_a_handler_may_receive_messages_through_a_callback(compressed: bool) -> None:
    async with serving(compressed) as (service, channel):
        lengths = channel.stream_unary("/test.Service/Lengths")
        assert await lengths(iter([b"x" * size for size in (3, 0, 70_000, 1)])) == b"3 0 70000 1"
        assert await lengths(iter([])) == b""
        assert (await refusal(lengths(iter([b"fine", b"refuse", b"more"]))))[0] is grpc.StatusCode.NOT_FOUND
        late = channel.stream_unary("/test.Service/Lengths")()
        for _ in range(100):
            await late.write(b"before it begins" if not service.calls else b"after")
        await late.done_writing()
        assert (await late).count(b" ") == 99
