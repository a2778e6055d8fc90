"""Responses to requests that violate the rules of gRPC over HTTP/2."""

import asyncio
import gzip

import pytest

from raftkv.protocol.status import Code
from tests.unit.transport.grpc.hosting import wired
from tests.unit.transport.grpc.service import LIMIT
from tests.unit.transport.grpc.wire import WAIT_SECONDS, Answer, Headers, message

ECHO = "/test.Service/Echo"
TALK = "/test.Service/Talk"
TOTAL = "/test.Service/Total"
GZIP = [("grpc-encoding", "gzip")]
BOMB = gzip.compress(b"\0" * (20 * LIMIT))
TOO_LARGE = f"grpc: received message larger than max (4294967295 vs. {LIMIT})"
INFLATED = f"grpc: received message after decompression larger than max ({LIMIT + 1} vs. {LIMIT})"


async def ask(path: str, body: bytes, extra: Headers | None = None, **replace: str | None) -> Answer:
    """Make a call, and check that the connection still serves the next one."""

    async with wired() as (_, wire):
        answer = await wire.call(path, body, extra, **replace)
        assert (await wire.call(ECHO, message(b"next"))).messages == [b"next"]
        return answer


def grpc_status(answer: Answer) -> tuple[int, str]:
    """Return the status. It must be sent as gRPC specifies: HTTP status 200, and trailers that end the stream.

    A status without messages may be a single header block ("Trailers-Only").
    """
    assert answer.headers[":status"] == "200"
    assert answer.headers["content-type"] == "application/grpc"
    blocks = 1 if "grpc-status" in answer.headers else 2
    assert (answer.header_blocks, answer.ended, answer.reset) == (blocks, True, None)
    return answer.status


@pytest.mark.slow
@pytest.mark.parametrize("path", [ECHO, TALK, TOTAL])
@pytest.mark.parametrize(
    ("body", "extra", "code", "text"),
    [
        (message(b"x", 2), None, Code.INTERNAL, "grpc: received unexpected payload format 2"),
        (message(b"x", 1), None, Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding"),
        (message(b"x", 1), GZIP, Code.INTERNAL, "grpc: failed to decompress the message"),
        (message(b"xyz")[:-1], None, Code.INTERNAL, "grpc: the stream ended inside a message"),
        (b"\0\0", None, Code.INTERNAL, "grpc: the stream ended inside a message"),
        (b"\0\xff\xff\xff\xff", None, Code.RESOURCE_EXHAUSTED, TOO_LARGE),
        (message(BOMB, 1), GZIP, Code.RESOURCE_EXHAUSTED, INFLATED),
    ],
    ids=["flag", "unannounced", "no gzip", "truncated", "prefix only", "oversized", "bomb"],
)
async def test_a_malformed_message_ends_only_its_call(
    path: str, body: bytes, extra: Headers | None, code: Code, text: str
) -> None:
    found, said = grpc_status(await ask(path, body, extra))
    assert (found, said.startswith(text)) == (code, True), said


async def test_messages_before_a_malformed_one_are_answered() -> None:
    answer = await ask(TALK, message(b"good") + b"\0\0")
    assert (answer.messages, answer.status[0]) == ([b"good!"], Code.INTERNAL)


@pytest.mark.parametrize("body", [b"", message(b"a") * 2], ids=["none", "two"])
async def test_a_unary_call_has_exactly_one_request_message(body: bytes) -> None:
    code, text = grpc_status(await ask(ECHO, body))
    assert (code, "one request message" in text) == (Code.INTERNAL, True), text


async def test_a_unary_call_is_refused_before_its_third_message_is_inflated() -> None:
    """Many small messages could otherwise inflate to far more than the limit on bytes in flight."""
    body = message(gzip.compress(b"a"), 1) * 2 + message(b"not gzip", 1)
    assert "one request message" in grpc_status(await ask(ECHO, body, GZIP))[1]


async def test_a_server_streaming_call_needs_a_request_message() -> None:
    assert grpc_status(await ask("/test.Service/Count", b""))[0] == Code.INTERNAL


async def test_a_message_may_arrive_byte_by_byte() -> None:
    async with wired() as (_, wire):
        for path, answer in ((ECHO, b"abc"), (TOTAL, b"3")):
            stream = await wire.open(path)
            for byte in message(b"abc"):
                await wire.data(stream, bytes([byte]))
            await wire.data(stream, b"", end=True)
            assert (await wire.end_of(stream)).messages == [answer]


async def test_trailers_may_end_a_request() -> None:
    async with wired() as (_, wire):
        stream = await wire.open(ECHO)
        await wire.data(stream, message(b"hi"))
        wire.h2.send_headers(stream, [("some", "trailer")], end_stream=True)
        await wire.flush()
        assert (await wire.end_of(stream)).messages == [b"hi"]


@pytest.mark.parametrize("kind", ["application/grpc+proto", "application/grpc;charset=x", "Application/GRPC"])
async def test_grpc_content_types(kind: str) -> None:
    assert (await ask(ECHO, message(b"hi"), content_type=kind)).messages == [b"hi"]


@pytest.mark.parametrize("kind", ["text/plain", "application/json", "application/grpc-web", "application/grpcx", None])
async def test_another_content_type_is_http_415(kind: str | None) -> None:
    answer = await ask(ECHO, message(b"hi"), content_type=kind)
    assert (answer.headers[":status"], answer.ended, answer.reset) == ("415", True, None)


async def test_a_method_other_than_post_is_http_405() -> None:
    for method in ("GET", "PUT"):
        answer = await ask(ECHO, message(b"hi"), method=method)
        assert (answer.headers[":status"], answer.headers["allow"]) == ("405", "POST")


async def test_a_call_without_te_is_served() -> None:
    """Some proxies drop the header; grpc-go serves such calls."""
    for path, expected in ((ECHO, [b"hi"]), (TALK, [b"hi!", b"bye"])):
        answer = await ask(path, message(b"hi"), te=None)
        assert (grpc_status(answer)[0], answer.messages) == (Code.OK, expected)


async def test_a_call_over_http1_is_refused() -> None:
    async with wired() as (service, _):
        address, _, port = service.address.rpartition(":")
        reader, writer = await asyncio.open_connection(address, int(port))
        head = f"POST {ECHO} HTTP/1.1\r\nHost: x\r\nContent-Type: application/grpc\r\nTE: trailers\r\n"
        writer.write(f"{head}Connection: close\r\nContent-Length: 0\r\n\r\n".encode())
        async with asyncio.timeout(WAIT_SECONDS):
            answer = await reader.read()
        writer.close()
        assert answer.startswith(b"HTTP/1.1 400 ")
        assert answer.endswith(b"gRPC needs HTTP/2\n")


@pytest.mark.parametrize("encoding", ["snappy", "deflate", "GZIP"])
async def test_an_unknown_compression_is_unimplemented(encoding: str) -> None:
    answer = await ask(ECHO, message(b"hi", 1), [("grpc-encoding", encoding)])
    text = f'grpc: Decompressor is not installed for grpc-encoding "{encoding}"'
    assert grpc_status(answer) == (Code.UNIMPLEMENTED, text)
    assert answer.headers["grpc-accept-encoding"] == "identity,gzip"


async def test_responses_are_never_compressed() -> None:
    packed = gzip.compress(b"a" * 5000)
    answer = await ask(ECHO, message(packed, 1), [*GZIP, ("grpc-accept-encoding", "gzip")])
    assert answer.messages == [b"a" * 5000]
    assert "grpc-encoding" not in answer.headers


@pytest.mark.parametrize("timeout", ["", "1", "S", "1x", "-1S", "1.5S", "999999999S", "S1"])
async def test_a_malformed_timeout_is_refused(timeout: str) -> None:
    code, text = grpc_status(await ask(ECHO, message(b"hi"), [("grpc-timeout", timeout)]))
    assert (code, "grpc-timeout" in text) == (Code.INTERNAL, True)


async def test_a_call_without_time_left_never_starts() -> None:
    async with wired() as (service, wire):
        for path in (ECHO, TALK):
            answer = await wire.call(path, message(b"hi"), [("grpc-timeout", "0S")])
            assert grpc_status(answer)[0] == Code.DEADLINE_EXCEEDED
        assert service.calls == 0


async def test_a_timeout_starts_with_the_headers() -> None:
    async with wired() as (service, wire):
        for timeout, seconds in (("200S", 200), ("3M", 180), ("1H", 3600), ("99999999H", 99999999 * 3600)):
            loop = asyncio.get_running_loop()
            earliest = loop.time() + seconds
            assert (await wire.call(ECHO, message(b"hi"), [("grpc-timeout", timeout)])).status[0] == 0
            assert service.context is not None
            assert service.context.deadline is not None
            assert earliest <= service.context.deadline <= loop.time() + seconds


async def test_status_messages_are_percent_encoded() -> None:
    answer = await ask(ECHO, message(b"refuse"))
    assert answer.trailers["grpc-message"] == "nothing: 100 %25 n%C3%B6%0A"
    assert grpc_status(answer) == (Code.NOT_FOUND, "nothing: 100 % nö\n")


AUTHORITIES = ["/run/raftkv.sock", "#initially=[http://127.0.0.1:2379]", "etcd-endpoints://0xc000/m1:2379", "a,b", ""]


@pytest.mark.parametrize("authority", ["[::1]:2379", "m1.example", "m1.example:2379", "localhost:0", "%2Frun%2Fx.sock"])
async def test_any_valid_authority_is_accepted(authority: str) -> None:
    assert (await ask(ECHO, message(b"hi"), authority=authority)).messages == [b"hi"]


@pytest.mark.parametrize("authority", AUTHORITIES)
async def test_an_authority_that_is_not_valid_in_a_uri_is_accepted(authority: str) -> None:
    assert (await ask(ECHO, message(b"hi"), authority=authority)).messages == [b"hi"]


@pytest.mark.slow
@pytest.mark.parametrize("extra", [[(f"x-{n}", "y") for n in range(500)], [("x-big", "y" * 60_000)]])
async def test_many_large_headers_are_accepted(extra: Headers) -> None:
    assert (await ask(ECHO, message(b"hi"), extra)).messages == [b"hi"]
