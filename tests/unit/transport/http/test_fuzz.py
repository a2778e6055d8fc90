"""Random and mutated input: a connection responds or closes. It never raises or hangs, and it keeps little data."""

import random

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftkv.transport.http import frames
from tests.unit.transport.http import http1_client
from tests.unit.transport.http.conversations import REQUESTS, conversation, converse, mixed
from tests.unit.transport.http.memory import App, Client, run_iterations

KINDS = st.one_of(st.integers(0, 11), st.integers(0, 255))
STREAMS = st.one_of(st.integers(0, 9), st.just(frames.MAX_WINDOW), st.integers(0, (1 << 32) - 1))
BLOCKS = st.one_of(
    st.binary(max_size=40),
    st.sampled_from(
        [b"\x82\x86\x84", b"\x83\x86\x84\x40\x01n\x01v", b"\x82\x86\x84\xbe", b"\x20", b"\x3f\xe1\x1f\x82"]
    ),
    st.lists(st.sampled_from([b"\x82", b"\x84", b"\x86", b"\xbe", b"\x41\x01x", b"\0\x01a\x01b"])).map(b"".join),
)
PAYLOADS = st.one_of(
    BLOCKS, st.binary(max_size=300), st.integers(0, 20_000).map(bytes), st.sampled_from([bytes(4), bytes(5), bytes(8)])
)
SETTINGS = st.lists(st.tuples(st.integers(0, 8), st.one_of(st.integers(0, 70_000), st.integers(0, (1 << 32) - 1))))
FRAMES = st.one_of(
    st.builds(frames.frame, KINDS, st.integers(0, 255), STREAMS, PAYLOADS),
    st.builds(frames.frame, st.just(frames.HEADERS), st.sampled_from([4, 5]), st.integers(0, 20), BLOCKS),
    st.builds(frames.frame, st.just(frames.DATA), st.sampled_from([0, 1, 8]), st.integers(0, 20), PAYLOADS),
    st.builds(frames.number_frame, st.just(frames.WINDOW_UPDATE), st.integers(0, 20), st.integers(0, 1 << 31)),
    st.builds(frames.number_frame, st.just(frames.RST_STREAM), st.integers(0, 20), st.integers(0, 20)),
    SETTINGS.map(frames.settings),
    st.binary(max_size=30),
)
QUICK = settings(max_examples=150, deadline=None, suppress_health_check=list(HealthCheck))


@pytest.mark.slow
@QUICK
@given(st.lists(FRAMES, max_size=30))
@pytest.mark.deadline(90)
async def test_random_frames(said: list[bytes]) -> None:
    await converse(said)


@pytest.mark.slow
@QUICK
@given(st.lists(FRAMES, max_size=12), st.randoms(use_true_random=False))
@pytest.mark.deadline(90)
async def test_random_frames_split_anywhere(said: list[bytes], rng: random.Random) -> None:
    data, chunks = b"".join(said), []
    while data:
        cut = rng.choice([1, 2, 9, 10, 1000])
        chunks.append(data[:cut])
        data = data[cut:]
    await converse(chunks)


async def test_a_conversation_split_at_any_byte_has_the_same_responses() -> None:
    async def answers(cut: int | None) -> list[tuple[int, int, bytes]]:
        client = Client(App(mixed))
        data = conversation(client)
        if cut is None:
            for byte in data:
                client.send(bytes([byte]))
        else:
            client.send(data[:cut])
            client.send(data[cut:])
        await run_iterations(10)
        assert not client.transport.ended
        found = client.received()
        blocks = [(f.stream, f.kind, f.payload) for f in found if f.kind in (frames.HEADERS, frames.RST_STREAM)]
        sizes: dict[int, bytes] = {}
        for frame in found:
            if frame.kind == frames.DATA:
                sizes[frame.stream] = sizes.get(frame.stream, b"") + frame.payload
        return sorted(blocks) + [(stream, 0, data) for stream, data in sorted(sizes.items())]

    bytewise = await answers(None)
    length = len(conversation(Client(App(mixed))))
    for cut in range(1, length):
        found = await answers(cut)
        assert [part[:2] for part in found] == [part[:2] for part in bytewise], cut


def mutated(data: bytes, rng: random.Random) -> bytes:
    found = bytearray(data)
    for _ in range(rng.randrange(1, 4)):
        place = rng.randrange(len(found))
        match rng.randrange(4):
            case 0:
                found[place] ^= 1 << rng.randrange(8)
            case 1:
                del found[place : place + rng.randrange(1, 9)]
            case 2:
                found[place:place] = rng.randbytes(rng.randrange(1, 9))
            case _:
                other = rng.randrange(len(found))
                found[place:place] = found[other : other + rng.randrange(1, 60)]
        if not found:
            break
    return bytes(found)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_mutated_conversations(seed: int) -> None:
    rng = random.Random(seed)
    data = conversation(Client(App()))
    for _ in range(300):
        await converse([mutated(data, rng)])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
async def test_mutated_http1_requests(seed: int) -> None:
    rng = random.Random(seed)
    for _ in range(300):
        app = App(mixed)
        client = http1_client.Client(app)
        data = mutated(REQUESTS, rng)
        while data and not client.transport.ended:
            cut = rng.choice([1, 10, 1000])
            client.connection.data_received(data[:cut])
            data = data[cut:]
            await run_iterations(rng.randrange(3))
        await run_iterations(10)
        client.transport.abort()
        await run_iterations(10)
        assert (client.forgotten, app.ended) == (1, len(app.requests))
