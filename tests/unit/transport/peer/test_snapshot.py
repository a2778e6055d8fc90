"""Snapshots sent over real connections arrive complete or are refused, however often the connections break."""

import asyncio
import random
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable
from compression import zstd
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import replace
from functools import partial
from itertools import chain, repeat
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import pytest

from raftkv.pb import peer_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.protocol.compression import compress, decompress
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import ConfState, InstallSnapshot, SnapshotMetadata
from raftkv.system.listening import listen
from raftkv.transport.grpc import Context, Method, Requests
from raftkv.transport.peer import codec, rpcs, snapshot
from raftkv.transport.peer.connection import Dialer
from raftkv.transport.peer.snapshot import CHUNK_BYTES, Chunk, SnapshotService, TransferInterrupted, chunks_of
from tests.support.serving import grpc_app, http_server

MESSAGE = InstallSnapshot(
    sender=1, to=2, term=7, metadata=SnapshotMetadata(index=90, term=6, conf_state=ConfState(voters=(1, 2, 3)))
)
FILE = random.Random(3).randbytes(3_000_000)
TEXT = FILE.translate(b"abcd" * 64)
"""Compresses to less than a third."""
FAST = 1e12
BOUND_SECONDS = 90.0


class Sink:
    """Records the data that it receives, and how the transfer ends."""

    def __init__(self, message: InstallSnapshot) -> None:
        self.message = message
        self.data = b""
        self.finished = self.abandoned = False

    async def reserve(self, size_bytes: int, index_bytes: int) -> None:
        assert not self.data
        self.index_bytes = index_bytes

    async def decompress(self, frame: bytes, max_bytes: int) -> bytes:
        await asyncio.sleep(0)
        return decompress(frame, max_bytes)

    async def write(self, data: bytes) -> None:
        self.data += data

    async def finish(self) -> None:
        self.finished = True

    def abandon(self) -> None:
        self.abandoned = not self.finished


def admitting(sender: int) -> Callable[[], Awaitable[int]]:
    return partial(asyncio.sleep, 0, sender)


def recording_service() -> tuple[SnapshotService, list[Sink]]:
    """Return a service, and the list of sinks that it creates."""
    sinks: list[Sink] = []

    def begin(message: InstallSnapshot) -> Sink:
        if sinks and not (sinks[-1].finished or sinks[-1].abandoned):
            raise StatusError(Code.UNAVAILABLE, "busy")
        sinks.append(Sink(message))
        return sinks[-1]

    return SnapshotService(begin, partial(asyncio.sleep, 0)), sinks


@asynccontextmanager
async def receiver(*, member_id: int = 2) -> AsyncIterator[tuple[str, list[Sink]]]:
    """Yield the URL of a receiver, and the list of sinks that it creates."""
    service, sinks = recording_service()

    def receive(parts: Requests, context: Context) -> AsyncIterator[bytes]:
        return service.receive(parts, admitting(1), member_id)

    listener = listen("127.0.0.1", 0)
    app = grpc_app({rpcs.SNAPSHOT.path: Method.bidi(receive)}, max_receive_bytes=1 << 30)
    server = http_server(app, listener, max_concurrent_streams=100)
    await server.start()
    try:
        async with asyncio.timeout(BOUND_SECONDS):
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", sinks
    finally:
        await server.stop()
        service.abandon()
        listener.close()


@asynccontextmanager
async def breaking_link(url: str, after_bytes: int) -> AsyncIterator[tuple[str, list[int]]]:
    """Yield the URL of a proxy that breaks each connection after the same bytes, and the bytes of each connection."""
    carried: list[int] = []
    handlers: list[asyncio.Task[Any]] = []

    async def copy(source: asyncio.StreamReader, target: asyncio.StreamWriter, limit: int) -> int:
        left = limit
        with suppress(OSError), closing(target):
            while left and (data := await source.read(min(left, 1 << 16))):
                target.write(data)
                left -= len(data)
        return limit - left

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        inner_reader, inner_writer = await asyncio.open_connection("127.0.0.1", urlsplit(url).port)
        forth, _ = await asyncio.gather(copy(reader, inner_writer, after_bytes), copy(inner_reader, writer, 1 << 30))
        carried.append(forth)

    async with await asyncio.start_server(
        lambda *streams: handlers.append(asyncio.ensure_future(serve(*streams))), "127.0.0.1", 0
    ) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", carried
        await asyncio.gather(*handlers)


async def send_snapshot(url: str, size_bytes: int, read: snapshot.Read, **options: Any) -> None:
    connect = partial(snapshot.open_call, Dialer(), url, ())
    await snapshot.send_snapshot(connect, MESSAGE, size_bytes, read, transfer_id=1, **options)


async def read(offset: int, length: int, file: bytes = FILE) -> list[Chunk]:
    return chunks_of(offset, file[offset : offset + length])


async def test_a_store_arrives_unchanged() -> None:
    async with receiver() as (url, sinks):
        await send_snapshot(url, len(FILE), read, bytes_per_second=FAST, index_bytes=7)
        (sink,) = sinks
        assert sink.index_bytes == 7
        assert (sink.message, sink.finished, sink.data) == (MESSAGE, True, FILE)


async def test_a_store_damaged_in_transit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    encode = snapshot.peer_pb2.SnapshotPart

    def damaged(**fields: object) -> object:
        if fields.get("data") == FILE[:CHUNK_BYTES]:
            fields["data"] = b"X" + FILE[1:CHUNK_BYTES]
        return encode(**fields)  # type: ignore[arg-type]

    damaged.FromString = encode.FromString  # type: ignore[attr-defined]
    monkeypatch.setattr(snapshot.peer_pb2, "SnapshotPart", damaged)
    async with receiver() as (url, sinks):
        with pytest.raises(ConnectionError, match="DATA_LOSS"):
            await send_snapshot(url, len(FILE), read, bytes_per_second=FAST)
        assert not sinks[0].finished
        assert sinks[0].abandoned


@pytest.mark.parametrize("announced", [len(FILE) - 1, len(FILE) + 1])
async def test_a_store_of_another_size_than_announced_is_refused(announced: int) -> None:
    async def misread(offset: int, length: int) -> list[Chunk]:
        return await read(offset, length) if offset < len(FILE) - 1 else chunks_of(offset, b"more than there is")

    async with receiver() as (url, sinks):
        with pytest.raises(ConnectionError, match="DATA_LOSS"):
            await send_snapshot(url, announced, misread if announced > len(FILE) else read, bytes_per_second=FAST)
        assert not sinks[0].finished


async def test_a_store_for_another_member_is_refused() -> None:
    async with receiver(member_id=3) as (url, sinks):
        with pytest.raises(ConnectionError, match="INVALID_ARGUMENT"):
            await send_snapshot(url, len(FILE), read, bytes_per_second=FAST)
        assert not sinks


async def test_a_transfer_is_abandoned_when_its_sender_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async with receiver() as (url, sinks):

        async def stall(offset: int, length: int) -> list[Chunk]:
            if offset:
                while not (sinks and sinks[0].data):
                    await asyncio.sleep(0.01)
                monkeypatch.setattr(snapshot, "SILENCE_SECONDS", 0.05)
                raise OSError("the disk of the sender fails")
            # `length` grows with the time that has passed, and may cover the whole file.
            return await read(offset, CHUNK_BYTES)

        with pytest.raises(OSError, match="of the sender"):
            await send_snapshot(url, len(FILE), stall, bytes_per_second=FAST)
        while not (sinks and sinks[0].abandoned):
            await asyncio.sleep(0.01)
        assert not sinks[0].finished


async def test_the_rate_of_a_transfer_is_limited() -> None:
    async with receiver() as (url, _):
        loop = asyncio.get_running_loop()
        started = loop.time()
        await send_snapshot(url, len(FILE), read, bytes_per_second=6_000_000)
        assert loop.time() - started >= 0.5


async def test_a_leader_with_long_iterations_reads_more_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise its log grows faster than the store is sent, and the follower needs one snapshot after another."""
    rate, size, lengths = 64 << 20, 12 << 20, list[int]()
    async with receiver() as (url, sinks):
        loop = asyncio.get_running_loop()
        now = loop.time()
        monkeypatch.setattr(loop, "time", lambda: now + len(lengths) / 16)

        async def slow_read(offset: int, length: int) -> list[Chunk]:
            lengths.append(length)
            return chunks_of(offset, random.randbytes(min(length, size - offset)))

        await send_snapshot(url, size, slow_read, bytes_per_second=rate)
        monkeypatch.undo()
        assert sinks[0].finished
        assert len(lengths) == 4
        assert max(lengths) <= snapshot.MAX_READ_BYTES


async def test_a_transfer_is_abandoned_when_its_sender_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a suspended sender would keep the space of its store in use."""
    async with receiver() as (url, sinks):

        async def hang(offset: int, length: int) -> list[Chunk]:
            monkeypatch.setattr(snapshot, "SILENCE_SECONDS", 0.05)
            while offset and not sinks[0].abandoned:
                await asyncio.sleep(0.01)
            return await read(offset, CHUNK_BYTES)

        with pytest.raises(ConnectionError, match="silent"):
            await send_snapshot(url, len(FILE), hang, bytes_per_second=FAST)
        assert not sinks[0].finished


@pytest.mark.parametrize(
    ("kind", "after_bytes", "size"),
    [("random", 700_000, len(FILE)), ("random", 20_000, 100_000), ("text", 20_000, 400_000)],
)
async def test_a_transfer_continues_where_its_connection_broke(kind: str, after_bytes: int, size: int) -> None:
    """A link of 20,000 bytes breaks before a part of the usual size has passed."""
    position, file = 0, TEXT if kind == "text" else FILE

    async def read_once(offset: int, length: int) -> list[Chunk]:
        nonlocal position
        assert offset == position
        position = min(offset + length, size)
        return chunks_of(offset, file[offset:position])

    async with receiver() as (inner, sinks):
        async with breaking_link(inner, after_bytes) as (url, carried):
            await send_snapshot(url, size, read_once, bytes_per_second=FAST)
        (sink,) = sinks
        assert (sink.finished, sink.data) == (True, file[:size])
        assert len(carried) > size / after_bytes / (4 if kind == "text" else 1)
        assert sum(carried) < 3 * size


async def test_a_sender_gives_up_when_its_receiver_stays_away(monkeypatch: pytest.MonkeyPatch) -> None:
    async with receiver() as (inner, sinks), breaking_link(inner, 700_000) as (url, _):

        async def connect(on_response: Any) -> snapshot.Call:
            if sinks and len(sinks[0].data) > 1_000_000:
                raise ConnectionRefusedError("gone")
            return await snapshot.open_call(Dialer(), url, (), on_response)

        loop = asyncio.get_running_loop()
        clock, sleep, pauses = loop.time, asyncio.sleep, list[float]()

        async def skip_pause(seconds: float, result: object = None) -> object:
            pauses.append(seconds)
            return await sleep(0, result)

        monkeypatch.setattr(asyncio, "sleep", skip_pause)
        monkeypatch.setattr(loop, "time", lambda: clock() + sum(pauses))
        with pytest.raises(TransferInterrupted, match="gone"):
            await snapshot.send_snapshot(connect, MESSAGE, len(FILE), read, transfer_id=1, bytes_per_second=FAST)
        monkeypatch.undo()
        assert max(pauses) == snapshot.RECONNECT_SECONDS[1]
        assert sum(pauses) < 2 * snapshot.SILENCE_SECONDS


class Step(NamedTuple):
    """A call that acknowledges up to an offset (None: no response), and ends with a status after some seconds."""

    offset: int | None
    code: Code | None
    seconds: float = 1.0


class ScriptedCall:
    """Responds to each part as its step says."""

    def __init__(self, step: Step, on_response: Callable[[bytes], None]) -> None:
        self._step, self._on_response = step, on_response
        loop = asyncio.get_running_loop()
        self.ended: asyncio.Future[tuple[int | None, str]] = loop.create_future()
        loop.call_later(step.seconds, self.ended.set_result, (step.code, "scripted"))

    def write(self, message: bytes) -> None:
        if self._step.offset is not None:
            self._on_response(peer_pb2.SnapshotProgress(offset=self._step.offset).SerializeToString())

    def close(self) -> None:
        pass


HALF, ALL, DONE = Step(3, None), Step(6, None), Step(None, Code.OK)
NO_UPSTREAM, LONG_CALL = Step(None, Code.UNAVAILABLE), Step(None, None, 40.0)


@pytest.mark.parametrize(
    ("steps", "error", "seconds"),
    [
        pytest.param([HALF, NO_UPSTREAM, Step(6, Code.OK)], None, 3, id="a proxy cannot reconnect at once"),
        pytest.param([Step(3, Code.UNAVAILABLE), Step(6, Code.OK)], None, 2, id="a proxy reports the break"),
        pytest.param([HALF, NO_UPSTREAM], TransferInterrupted, 31, id="a proxy never reconnects"),
        pytest.param([NO_UPSTREAM], ConnectionError, 1, id="the receiver is busy"),
        pytest.param([HALF, Step(None, Code.ABORTED)], ConnectionError, 2, id="the sink has failed"),
        pytest.param([ALL, LONG_CALL, None, LONG_CALL, DONE], None, 82, id="a long installation"),
        pytest.param([ALL, LONG_CALL], TransferInterrupted, 602, id="an endless installation"),
        pytest.param([ALL, LONG_CALL, None], TransferInterrupted, 71, id="the receiver dies while it installs"),
        pytest.param([HALF, LONG_CALL], TransferInterrupted, 41, id="no progress before the installation"),
    ],
)
async def test_how_long_a_sender_keeps_calling(
    monkeypatch: pytest.MonkeyPatch, steps: list[Step | None], error: type[Exception] | None, seconds: float
) -> None:
    """The last step repeats. None is a refused connection."""
    script, loop = chain(steps, repeat(steps[-1])), asyncio.get_running_loop()

    async def connect(on_response: Callable[[bytes], None]) -> snapshot.Call:
        if (step := next(script)) is None:
            raise ConnectionRefusedError
        return ScriptedCall(step, on_response)

    async def read_short(offset: int, length: int) -> list[Chunk]:
        return chunks_of(offset, FILE[offset:6])

    now = started = loop.time()
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: now)
        sending = loop.create_task(
            snapshot.send_snapshot(connect, MESSAGE, 6, read_short, transfer_id=1, bytes_per_second=FAST)
        )
        while not sending.done() and now < started + 2 * snapshot.RESPONSE_SECONDS:
            now += 0.05
            await asyncio.sleep(0)
    assert type(sending.exception()) is (error or type(None))
    assert now - started == pytest.approx(seconds, abs=2, rel=0.05)


class RecordingCall:
    """Acknowledges and records each part."""

    def __init__(self, on_response: Callable[[bytes], None], parts: list[Any]) -> None:
        self._on_response, self._parts = on_response, parts
        self.ended: asyncio.Future[tuple[int | None, str]] = asyncio.get_running_loop().create_future()

    def write(self, message: bytes) -> None:
        part = peer_pb2.SnapshotPart.FromString(message)
        if part.hash:
            self.ended.set_result((Code.OK, ""))
        elif not part.size:
            self._parts.append(part)
        end = part.offset + len(part.data or (part.frame and decompress(part.frame, CHUNK_BYTES)))
        self._on_response(peer_pb2.SnapshotProgress(offset=end).SerializeToString())

    def close(self) -> None:
        pass


@pytest.mark.loop("virtual")
async def test_a_part_is_compressed_if_that_helps_and_the_rate_counts_what_is_sent() -> None:
    file, parts, rate = TEXT[:CHUNK_BYTES] + FILE[:CHUNK_BYTES], list[Any](), 100_000

    async def connect(on_response: Callable[[bytes], None]) -> snapshot.Call:
        return RecordingCall(on_response, parts)

    clock = asyncio.get_running_loop().time
    started = clock()
    await snapshot.send_snapshot(
        connect, MESSAGE, len(file), partial(read, file=file), transfer_id=1, bytes_per_second=rate
    )
    assert [(bool(part.frame), bool(part.data)) for part in parts] == [(True, False), (False, True)]
    assert clock() - started == pytest.approx(sum(len(part.frame or part.data) for part in parts) / rate, rel=0.01)


@pytest.mark.loop("virtual")
async def test_parts_that_compress_well_do_not_lift_the_limit_for_later_ones() -> None:
    zeros, rate = 8 * CHUNK_BYTES, CHUNK_BYTES // 4
    file, clock, began = bytes(zeros) + FILE[:CHUNK_BYTES] * 4, asyncio.get_running_loop().time, list[float]()

    async def connect(on_response: Callable[[bytes], None]) -> snapshot.Call:
        return RecordingCall(on_response, [])

    async def read_zeros_slowly(offset: int, length: int) -> list[snapshot.Chunk]:
        if offset < zeros:
            await asyncio.sleep(5)
            length = min(length, zeros - offset)
        else:
            began.append(clock())
        return await read(offset, length, file=file)

    await snapshot.send_snapshot(connect, MESSAGE, len(file), read_zeros_slowly, transfer_id=1, bytes_per_second=rate)
    assert clock() - began[0] == pytest.approx(4 * CHUNK_BYTES / rate - snapshot.BURST_SECONDS, abs=0.01)


@pytest.mark.loop("virtual")
async def test_a_part_that_was_lost_is_sent_compressed_again() -> None:
    file, parts, lost = bytes(3 * CHUNK_BYTES), list[Any](), list[Any]()

    async def connect(on_response: Callable[[bytes], None]) -> snapshot.Call:
        def break_at_second_part(response: bytes) -> None:
            if len(parts) == 2 and not lost:
                lost.append(parts.pop())
                call.ended.set_result((None, "broken"))
            else:
                on_response(response)

        call = RecordingCall(break_at_second_part, parts)
        return call

    await snapshot.send_snapshot(
        connect, MESSAGE, len(file), partial(read, file=file), transfer_id=1, bytes_per_second=1e5
    )
    assert all(part.frame for part in parts)
    assert lost == parts[1:2]


class Caller:
    """One call to a service, with parts that the test chooses."""

    def __init__(self, service: SnapshotService, message: InstallSnapshot = MESSAGE, **header: int) -> None:
        self._parts: asyncio.Queue[bytes] = asyncio.Queue()
        self._header = {"message": codec.encode(message), "size": 6, "transfer_id": 1, **header}
        self.responses = service.receive(self._requests(), admitting(message.sender), message.to)

    async def _requests(self) -> AsyncIterator[bytes]:
        while True:
            yield await self._parts.get()

    async def open(self) -> int | None:
        return await self.send(**self._header)

    async def send(self, **fields: Any) -> int | None:
        """Send a part. Return the acknowledged offset, or None if the call has succeeded."""
        self._parts.put_nowait(peer_pb2.SnapshotPart(**fields).SerializeToString())
        response = await anext(self.responses, None)
        if response is None:
            return None
        return peer_pb2.SnapshotProgress.FromString(response).offset


def hash_of(data: bytes) -> bytes:
    return crc32c(data).to_bytes(4)


@pytest.fixture
@asynccontextmanager
async def begun() -> AsyncIterator[tuple[SnapshotService, list[Sink], Caller]]:
    """A service that has received half of a store, and the call, which is still open."""
    service, sinks = recording_service()
    first = Caller(service)
    assert (await first.open(), await first.send(data=b"abc")) == (0, 3)
    yield service, sinks, first
    service.abandon()


type Begun = tuple[SnapshotService, list[Sink], Caller]
OTHER_TRANSFERS: list[dict[str, Any]] = [
    {"transfer_id": 2},
    {"size": 7},
    {"message": replace(MESSAGE, sender=3, term=8)},
    {"message": replace(MESSAGE, metadata=replace(MESSAGE.metadata, index=91))},
]


@pytest.mark.parametrize("other", OTHER_TRANSFERS)
async def test_another_snapshot_never_continues_a_partial_one(begun: Begun, other: dict[str, Any]) -> None:
    service, sinks, first = begun
    with pytest.raises(StatusError, match="no longer has the beginning"):
        await Caller(service, offset=3, **other).open()
    assert not sinks[0].abandoned
    second = Caller(service, **other)
    assert (await second.open(), await second.send(data=b"ABCD")) == (0, 4)
    with pytest.raises(StatusError, match="has replaced this one"):
        await first.send(offset=3, data=b"def")
    assert [(sink.data, sink.abandoned) for sink in sinks] == [(b"abc", True), (b"ABCD", False)]


async def test_the_snapshot_of_an_earlier_term_replaces_no_partial_one(begun: Begun) -> None:
    service, sinks, _ = begun
    with pytest.raises(StatusError, match="busy"):
        await Caller(service, replace(MESSAGE, sender=3, term=6)).open()
    assert not sinks[0].abandoned


async def test_a_call_that_lingers_repeats_no_byte(begun: Begun) -> None:
    service, sinks, first = begun
    second = Caller(service, offset=3)
    assert await second.open() == 3
    assert await first.send(offset=3, data=b"de") == 5
    assert await second.send(offset=3, data=b"def") == 6
    assert await second.send(hash=hash_of(b"abcdef")) is None
    # The sender of this call has missed the end of the last one.
    assert await Caller(service, offset=6).open() is None
    assert [(sink.data, sink.finished) for sink in sinks] == [(b"abcdef", True)]


async def test_calls_that_decompress_at_once_repeat_no_byte(begun: Begun) -> None:
    service, sinks, first = begun
    second = Caller(service, offset=3)
    await second.open()
    await asyncio.gather(first.send(offset=3, frame=compress(b"de")), second.send(frame=compress(b"abcdef")))
    assert await second.send(hash=hash_of(b"abcdef")) is None
    assert [(sink.data, sink.finished) for sink in sinks] == [(b"abcdef", True)]


def understated(size_bytes: int) -> bytes:
    """Return a frame of zeros that declares 1,000 bytes."""
    frame = compress(bytes(size_bytes))
    lying = frame[:6] + (1000).to_bytes(4, "little") + frame[10:]
    assert zstd.get_frame_info(lying).decompressed_size == 1000
    return lying


FRAME = compress(TEXT[:1000])
BAD_FRAMES: dict[str, Callable[[], bytes]] = {
    "too large": lambda: compress(bytes(CHUNK_BYTES + 1)),
    "understated": lambda: understated(16 << 20),
    "undeclared": lambda: zstd.compress(bytes(16 << 20), options={zstd.CompressionParameter.content_size_flag: 0}),
    "two frames": lambda: FRAME + FRAME,
    "truncated": lambda: FRAME[:-1],
    "flipped bit": lambda: FRAME[:-20] + bytes([FRAME[-20] ^ 1]) + FRAME[-19:],
    "no frame": lambda: b"plain",
}


@pytest.mark.parametrize("name", BAD_FRAMES)
async def test_a_bad_frame_ends_a_transfer_in_little_memory(name: str) -> None:
    service, sinks = recording_service()
    caller, frame = Caller(service, size=1 << 30), BAD_FRAMES[name]()
    await caller.open()
    tracemalloc.start()
    try:
        with pytest.raises(StatusError, match="a part of the snapshot is damaged") as raised:
            await caller.send(frame=frame)
        assert tracemalloc.get_traced_memory()[1] < 4 * CHUNK_BYTES
    finally:
        tracemalloc.stop()
    assert (raised.value.code, sinks[0].data, sinks[0].abandoned) == (Code.DATA_LOSS, b"", True)


async def test_a_frame_cannot_exceed_the_announced_size(begun: Begun) -> None:
    _, sinks, first = begun
    with pytest.raises(StatusError, match="exceeds the announced size"):
        await first.send(offset=3, frame=compress(b"defg"))
    assert sinks[0].abandoned


async def test_a_gap_ends_a_transfer(begun: Begun) -> None:
    _, sinks, first = begun
    with pytest.raises(StatusError, match="is missing"):
        await first.send(offset=4, data=b"ef")
    assert sinks[0].abandoned


async def test_a_write_that_fails_after_its_call_has_ended_is_not_forgotten(begun: Begun) -> None:
    service, sinks, first = begun
    writing, broken = asyncio.Event(), asyncio.Event()

    async def fail(data: bytes) -> None:
        writing.set()
        await broken.wait()
        raise StatusError(Code.UNAVAILABLE, "the disk fails")

    sinks[0].write = fail
    call = asyncio.ensure_future(first.send(offset=3, data=b"def"))
    await writing.wait()
    call.cancel()
    await asyncio.wait((call,))
    broken.set()
    with pytest.raises(StatusError, match="the disk fails") as raised:
        await Caller(service, offset=3).open()
    assert raised.value.code == Code.ABORTED, "the sender would retry UNAVAILABLE"
    assert sinks[0].abandoned
