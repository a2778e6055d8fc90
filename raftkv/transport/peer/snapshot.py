"""Sending the store to a follower that needs entries which are no longer in the log.

The stream has its own connection, so that messages never wait behind it, and a limited rate, so that it does not
saturate the network. Both sides buffer little: memory use does not depend on the size of the store. If a transfer is
interrupted, the current leader starts it again from the beginning.

The checksum is CRC-32C, as in the store's files. It runs in the event loop, where SHA-256 would take ten times as long.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Sequence
from typing import Protocol
from urllib.parse import urlsplit

import google_crc32c
from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import InstallSnapshot, NodeId
from raftkv.system.byte_rate import ByteRate
from raftkv.system.timeouts import SILENCE_SECONDS
from raftkv.transport.peer import codec
from raftkv.transport.peer.connection import ClientStream, Dialer
from raftkv.transport.peer.paths import SNAPSHOT

CHUNK_BYTES = 256 << 10
MAX_READ_BYTES = 4 << 20
"""Maximum size of one read from the file."""
INSTALL_SECONDS = 600.0
"""Time for the receiver to load a complete store. Pings detect a dead receiver earlier."""


async def send_snapshot(
    url: str,
    metadata: Sequence[tuple[str, str]],
    message: InstallSnapshot,
    size_bytes: int,
    read: Callable[[int, int], Awaitable[bytes]],
    *,
    bytes_per_second: float,
    index_bytes: int = 0,
    dial: Dialer | None = None,
) -> None:
    """Send an InstallSnapshot message and its file. The receiver has installed the store when this returns.

    Args:
        url: the receiver's peer URL.
        metadata: the headers that identify the cluster, the sender and the receiver.
        message: the Raft message that describes the snapshot.
        size_bytes: the size of the file.
        read: returns bytes of the file, given an offset and a maximum length.
        bytes_per_second: the limit on the average rate.
        index_bytes: the memory that the receiver needs to load the store.
        dial: opens the connection; by default, with the system's certificate authorities.

    Raises:
        ConnectionError: the stream is interrupted, or the receiver cannot use the store.
    """
    writable = asyncio.Event()
    call = ClientStream(SNAPSHOT, urlsplit(url).netloc, metadata, writable.set)
    call.ended.add_done_callback(lambda _: writable.set())
    try:
        await (dial or Dialer()).connect(url, call)
        head = peer_pb2.SnapshotPart(message=codec.encode(message), size=size_bytes, index_bytes=index_bytes)
        call.write(head.SerializeToString())
        await _send_data(call, writable, size_bytes, read, bytes_per_second)
        async with asyncio.timeout(INSTALL_SECONDS):
            code, details = await call.ended
    except TimeoutError as error:
        raise ConnectionError(f"no response from {url}") from error
    finally:
        call.close()
    if code != Code.OK:
        raise ConnectionError(details if code is None else f"{Code(code).name}: {details}")


async def _send_data(
    call: ClientStream,
    writable: asyncio.Event,
    size_bytes: int,
    read: Callable[[int, int], Awaitable[bytes]],
    bytes_per_second: float,
) -> None:
    rate = ByteRate(bytes_per_second, asyncio.get_running_loop().time, catches_up=True)
    checksum = 0
    offset = 0
    # Send smaller chunks at a low rate, or the pause after each could exceed the receiver's `SILENCE_SECONDS`.
    least = max(1, int(min(CHUNK_BYTES, bytes_per_second * SILENCE_SECONDS / 10)))
    while offset < size_bytes and not call.ended.done():
        # Read as much as the rate allows by now. A read takes two event loop iterations, which are long on a busy
        # leader. With reads of a fixed size, its log could grow faster than the store is sent.
        data = await read(offset, min(max(rate.overdue_bytes(), least), MAX_READ_BYTES))
        offset += len(data)
        checksum = google_crc32c.extend(checksum, data)
        for start in range(0, len(data), CHUNK_BYTES):
            call.write(peer_pb2.SnapshotPart(data=data[start : start + CHUNK_BYTES]).SerializeToString())
        while call.congested and not call.ended.done():
            writable.clear()
            await writable.wait()
        if pause := rate.pause_after(len(data)):
            await asyncio.sleep(pause)
    call.write(peer_pb2.SnapshotPart(hash=checksum.to_bytes(4)).SerializeToString())


class Sink(Protocol):
    """Where a received store is written."""

    async def reserve(self, size_bytes: int, index_bytes: int) -> None:
        """Make room for a store on disk, and for its index in memory, before any of it is written."""

    async def write(self, data: bytes) -> None: ...

    async def finish(self) -> None:
        """Keep and install the store, which is complete and verified."""

    def abandon(self) -> None:
        """Discard the store, because the stream ended early. Safe to call in any state."""


async def receive_snapshot(
    parts: AsyncIterable[bytes], sender: NodeId, member_id: NodeId, begin: Callable[[InstallSnapshot], Sink]
) -> bytes:
    """Receive a store from another member, and return the encoded response.

    Args:
        parts: the encoded `SnapshotPart` messages: the header, the data, and then its hash.
        sender: the authenticated caller.
        member_id: this member's ID.
        begin: called with the Raft message, and returns where to write the store.

    Raises:
        StatusError: the data is damaged or does not belong to the message, the sender is silent, or the sink fails.
    """
    stream = aiter(parts)
    try:
        head = peer_pb2.SnapshotPart.FromString(await _next_part(stream) or b"")
        message = codec.decode(head.message)
    except (DecodeError, ValueError) as error:
        raise StatusError(Code.INVALID_ARGUMENT, "raftkv: malformed snapshot") from error
    if not isinstance(message, InstallSnapshot) or message.sender != sender or message.to != member_id:
        raise StatusError(Code.INVALID_ARGUMENT, "raftkv: the snapshot's message is not for this member")
    sink = begin(message)
    try:
        await sink.reserve(head.size, head.index_bytes)
        checksum = 0
        left = head.size
        while (encoded := await _next_part(stream)) is not None:
            part = peer_pb2.SnapshotPart.FromString(encoded)
            if part.hash:
                if left or part.hash != checksum.to_bytes(4):
                    raise StatusError(Code.DATA_LOSS, "raftkv: the snapshot was damaged in transit")
                await sink.finish()
                return peer_pb2.SnapshotInstalled().SerializeToString()
            left -= len(part.data)
            if left < 0:
                break
            checksum = google_crc32c.extend(checksum, part.data)
            await sink.write(part.data)
    except DecodeError as error:
        raise StatusError(Code.INVALID_ARGUMENT, "raftkv: malformed snapshot") from error
    finally:
        sink.abandon()
    raise StatusError(Code.DATA_LOSS, "raftkv: the snapshot does not have the announced size")


async def _next_part(stream: AsyncIterator[bytes]) -> bytes | None:
    try:
        async with asyncio.timeout(SILENCE_SECONDS):
            return await anext(stream, None)
    except TimeoutError as error:
        raise StatusError(Code.DEADLINE_EXCEEDED, "raftkv: the sender of the snapshot is silent") from error
