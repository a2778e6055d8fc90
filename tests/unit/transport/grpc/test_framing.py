"""The encoding of messages, timeouts and status messages."""

import gzip
import random

import pytest

from raftkv.protocol.status import Code, StatusError
from raftkv.transport.grpc.framing import (
    CHUNK_BYTES,
    ChunkedMessage,
    Deframer,
    frame,
    frame_response,
    parse_timeout,
    percent_encode,
    response_bytes,
    single_message,
)


def test_messages_arrive_in_chunks_of_any_size() -> None:
    body = frame(b"one", 9) + frame(b"two", 9) + frame(b"", 9) + frame(b"", 9)
    for step in range(1, len(body) + 1):
        deframer = Deframer(b"", 100)
        messages: list[bytes] = []
        for start in range(0, len(body), step):
            messages += deframer.feed(body[start : start + step])
        deframer.finish()
        assert messages == [b"one", b"two", b"", b""]


@pytest.mark.parametrize(
    ("encoding", "body", "code", "text"),
    [
        (b"", b"\x00\x00\x00\x00\x05ab", Code.INTERNAL, "ended inside a message"),
        (b"", b"\x00\x00", Code.INTERNAL, "ended inside a message"),
        (b"", b"\x01\x00\x00\x00\x01a", Code.INTERNAL, "compressed flag set"),
        (b"identity", b"\x01\x00\x00\x00\x01a", Code.INTERNAL, "compressed flag set"),
        (b"gzip", b"\x01\x00\x00\x00\x01a", Code.INTERNAL, "failed to decompress"),
        (b"", b"\x02\x00\x00\x00\x01a", Code.INTERNAL, "unexpected payload format 2"),
        (
            b"",
            b"\x00\xff\xff\xff\xff",
            Code.RESOURCE_EXHAUSTED,
            "received message larger than max (4294967295 vs. 100)",
        ),
        (b"", b"\x00\x00\x00\x00\x65", Code.RESOURCE_EXHAUSTED, "received message larger than max (101 vs. 100)"),
    ],
)
def test_malformed_frames_are_refused(encoding: bytes, body: bytes, code: Code, text: str) -> None:
    deframer = Deframer(encoding, 100)

    def read() -> None:
        list(deframer.feed(body))
        deframer.finish()

    with pytest.raises(StatusError) as caught:
        read()
    assert caught.value.code is code
    assert text in caught.value.message


def gathered(*parts: list[bytes]) -> ChunkedMessage:
    message = ChunkedMessage(b"header")
    for part in parts:
        message.add(part)
    return message


@pytest.mark.parametrize(
    "parts",
    [
        [[b"k%d" % number * 100 for number in range(2000)]] * 5,
        [[b"x" * (CHUNK_BYTES - 10)], [b""]],
        [[b"x" * CHUNK_BYTES] * 3, [], [b"tail"]],
        [[b"small"] * 1000 + [random.Random(1).randbytes(5 * CHUNK_BYTES)] + [b"small"] * 1000, [b"", b"tail"]],
        [[rng.randbytes(rng.randrange(20_000)) for _ in range(200)] for rng in map(random.Random, range(5))],
    ],
    ids=["even", "just too large", "large", "one is larger than all", "any"],
)
def test_a_large_response_is_sent_in_chunks(parts: list[list[bytes]]) -> None:
    message = gathered(*parts)
    body = b"".join(message)
    assert len(body) == message.bytes
    whole = frame(body, 1 << 30)
    for answer in [frame_response(one, len(body)) for one in (message, [body], body)]:
        assert isinstance(answer, ChunkedMessage)
        assert len(answer) == len(whole)
        chunks = list(answer.chunks())
        assert b"".join(chunks) == whole
        assert max(map(len, chunks)) <= 2 * CHUNK_BYTES
        assert not list(answer.chunks()), "sent chunks are released"


def test_a_small_response_is_one_chunk() -> None:
    fits = b"x" * (CHUNK_BYTES - 11)
    for message in (b"header" + fits, [b"header", fits], gathered([fits])):
        assert frame_response(message, response_bytes(message, 1 << 30)) == frame(b"header" + fits, 1 << 30)
    for message in (b"header" + fits, [b"header", fits], gathered([fits])):
        with pytest.raises(StatusError, match=rf"larger than max \({CHUNK_BYTES - 5} vs. 9\)"):
            response_bytes(message, 9)


def test_a_message_may_be_as_large_as_the_limit() -> None:
    assert Deframer(b"", 100).feed(frame(b"x" * 100, 100)) == [b"x" * 100]
    assert single_message(frame(b"x" * 100, 100), 100) == b"x" * 100
    assert single_message(frame(b"x" * 101, 101), 100) is None
    with pytest.raises(StatusError, match=r"trying to send message larger than max \(101 vs. 100\)"):
        frame(b"x" * 101, 100)


def test_a_single_message_is_one_uncompressed_frame() -> None:
    whole = frame(b"abc", 9)
    for body in (b"", b"\0", whole[:-1], whole + b"\0", b"\1" + whole[1:]):
        assert single_message(body, 9) is None
    large = bytes(0x01020304)  # Each byte of this length differs.
    assert single_message(frame(large, len(large)), len(large)) == large


def compressed(data: bytes) -> bytes:
    packed = gzip.compress(data)
    return b"\x01" + len(packed).to_bytes(4, "big") + packed


def test_compressed_and_uncompressed_messages_may_be_mixed() -> None:
    assert list(Deframer(b"gzip", 100).feed(compressed(b"a" * 90) + frame(b"b", 9))) == [b"a" * 90, b"b"]


def test_the_limit_applies_after_decompression() -> None:
    with pytest.raises(StatusError, match="after decompression larger than max"):
        list(Deframer(b"gzip", 10_000).feed(compressed(b"\0" * 1_000_000)))


@pytest.mark.parametrize("damage", [lambda packed: packed[:-3], lambda packed: packed + b"more"])
def test_truncated_and_overlong_gzip_is_refused(damage: object) -> None:
    packed = damage(gzip.compress(b"a" * 50))  # type: ignore[operator]
    with pytest.raises(StatusError, match="failed to decompress"):
        list(Deframer(b"gzip", 100).feed(b"\x01" + len(packed).to_bytes(4, "big") + packed))


def test_units_of_timeouts() -> None:
    units = (b"5S", b"100m", b"2M", b"1H", b"7u", b"8n", b"0S")
    assert [parse_timeout(text) for text in units] == [5.0, 0.1, 120.0, 3600.0, 7e-6, 8e-9, 0.0]
    for bad in (b"", b"S", b"5", b"-5S", b"123456789S", b"5x", b"5 S", b"1.5S", "٣S".encode()):
        with pytest.raises(StatusError):
            parse_timeout(bad)


@pytest.mark.parametrize(
    ("text", "encoded"),
    [
        ("etcdserver: key is not provided", b"etcdserver: key is not provided"),
        ("50 % ä\n", b"50 %25 %C3%A4%0A"),
        ("\x7f", b"%7F"),
        ("\ud800", b"?"),
    ],
)
def test_status_texts_are_percent_encoded(text: str, encoded: bytes) -> None:
    assert percent_encode(text) == encoded
