"""Snapshots sent over real connections arrive complete or are refused."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from raftkv.raft import ConfState, InstallSnapshot, SnapshotMetadata
from raftkv.transport.grpc import App, Context, Method, Requests
from raftkv.transport.http import HttpServer, listen
from raftkv.transport.peer import snapshot
from raftkv.transport.peer.paths import SNAPSHOT
from raftkv.transport.peer.snapshot import receive_snapshot, send_snapshot

MESSAGE = InstallSnapshot(1, 2, 7, SnapshotMetadata(index=90, term=6, conf_state=ConfState(voters=(1, 2, 3))))
FILE = random.Random(3).randbytes(3_000_000)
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

    async def write(self, data: bytes) -> None:
        self.data += data

    async def finish(self) -> None:
        self.finished = True

    def abandon(self) -> None:
        self.abandoned = True


@asynccontextmanager
async def receiver(*, member_id: int = 2) -> AsyncIterator[tuple[str, list[Sink]]]:
    """Yield the URL of a receiver, and the list of sinks that it creates."""
    sinks: list[Sink] = []

    def begin(message: InstallSnapshot) -> Sink:
        sinks.append(Sink(message))
        return sinks[-1]

    async def receive(parts: Requests, context: Context) -> bytes:
        return await receive_snapshot(parts, 1, member_id, begin)

    listener = listen("127.0.0.1", 0)
    app = App({SNAPSHOT: Method.client_stream(receive)}, max_receive_bytes=1 << 30)
    server = HttpServer(app, listener, max_concurrent_streams=100)
    await server.start()
    try:
        async with asyncio.timeout(BOUND_SECONDS):
            yield f"http://127.0.0.1:{listener.getsockname()[1]}", sinks
    finally:
        await server.stop()
        listener.close()


async def read(offset: int, length: int) -> bytes:
    return FILE[offset : offset + length]


async def test_a_store_arrives_unchanged() -> None:
    async with receiver() as (url, sinks):
        await send_snapshot(url, (), MESSAGE, len(FILE), read, bytes_per_second=FAST, index_bytes=7)
        (sink,) = sinks
        assert sink.index_bytes == 7
        assert (sink.message, sink.finished, sink.data) == (MESSAGE, True, FILE)


async def test_a_store_damaged_in_transit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    encode = snapshot.peer_pb2.SnapshotPart

    def damaged(**fields: object) -> object:
        if fields.get("data") == FILE[: snapshot.CHUNK_BYTES]:
            fields["data"] = b"X" + FILE[1 : snapshot.CHUNK_BYTES]
        return encode(**fields)  # type: ignore[arg-type]

    damaged.FromString = encode.FromString  # type: ignore[attr-defined]
    monkeypatch.setattr(snapshot.peer_pb2, "SnapshotPart", damaged)
    async with receiver() as (url, sinks):
        with pytest.raises(ConnectionError, match="DATA_LOSS"):
            await send_snapshot(url, (), MESSAGE, len(FILE), read, bytes_per_second=FAST)
        assert not sinks[0].finished
        assert sinks[0].abandoned


@pytest.mark.parametrize("announced", [len(FILE) - 1, len(FILE) + 1])
async def test_a_store_of_another_size_than_announced_is_refused(announced: int) -> None:
    async def misread(offset: int, length: int) -> bytes:
        return FILE[offset : offset + length] if offset < len(FILE) - 1 else b"more than there is"

    async with receiver() as (url, sinks):
        with pytest.raises(ConnectionError, match="DATA_LOSS"):
            await send_snapshot(
                url, (), MESSAGE, announced, misread if announced > len(FILE) else read, bytes_per_second=FAST
            )
        assert not sinks[0].finished


async def test_a_store_for_another_member_is_refused() -> None:
    async with receiver(member_id=3) as (url, sinks):
        with pytest.raises(ConnectionError, match="INVALID_ARGUMENT"):
            await send_snapshot(url, (), MESSAGE, len(FILE), read, bytes_per_second=FAST)
        assert not sinks


async def test_a_transfer_is_abandoned_when_its_sender_fails() -> None:
    async with receiver() as (url, sinks):

        async def stall(offset: int, length: int) -> bytes:
            if offset:
                while not (sinks and sinks[0].data):
                    await asyncio.sleep(0.01)
                raise OSError("the disk of the sender fails")
            # `length` grows with the time that has passed, and may cover the whole file.
            return await read(offset, snapshot.CHUNK_BYTES)

        with pytest.raises(OSError, match="of the sender"):
            await send_snapshot(url, (), MESSAGE, len(FILE), stall, bytes_per_second=FAST)
        while not (sinks and sinks[0].abandoned):
            await asyncio.sleep(0.01)
        assert not sinks[0].finished


async def test_the_rate_of_a_transfer_is_limited() -> None:
    async with receiver() as (url, _):
        loop = asyncio.get_running_loop()
        started = loop.time()
        await send_snapshot(url, (), MESSAGE, len(FILE), read, bytes_per_second=6_000_000)
        assert loop.time() - started >= 0.5


async def test_a_leader_with_long_iterations_reads_more_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise its log grows faster than the store is sent, and the follower needs one snapshot after another."""
    rate, size, lengths = 64 << 20, 12 << 20, list[int]()
    async with receiver() as (url, sinks):
        loop = asyncio.get_running_loop()
        now = loop.time()
        monkeypatch.setattr(loop, "time", lambda: now + len(lengths) / 16)

        async def slow_read(offset: int, length: int) -> bytes:
            lengths.append(length)
            return bytes(min(length, size - offset))

        await send_snapshot(url, (), MESSAGE, size, slow_read, bytes_per_second=rate)
        monkeypatch.undo()
        assert sinks[0].finished
        assert len(lengths) == 4
        assert max(lengths) <= snapshot.MAX_READ_BYTES


async def test_a_transfer_is_abandoned_when_its_sender_is_silent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a suspended sender would keep out all others."""
    async with receiver() as (url, sinks):

        async def hang(offset: int, length: int) -> bytes:
            while not sinks:
                await asyncio.sleep(0.01)
            monkeypatch.setattr(snapshot, "SILENCE_SECONDS", 0.05)
            while offset and not sinks[0].abandoned:
                await asyncio.sleep(0.01)
            return await read(offset, snapshot.CHUNK_BYTES)

        with pytest.raises(ConnectionError, match="DEADLINE_EXCEEDED"):
            await send_snapshot(url, (), MESSAGE, len(FILE), hang, bytes_per_second=FAST)
        assert not sinks[0].finished
