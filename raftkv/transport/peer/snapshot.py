"""Sending the store to another member, over as many connections as it takes (dissertation section 5.1).

A *transfer* has a random ID, and consists of one or more calls. Each call begins with the same header. The receiver
responds with the number of bytes that it has written, and again after each part. The sender keeps what is not
acknowledged, so after a broken connection it continues at the receiver's offset without reading the store again. Both
sides give up after `SILENCE_SECONDS` without progress, except during the installation (`RESPONSE_SECONDS`).

A proxy reports a broken connection as UNAVAILABLE, so the receiver never ends an accepted transfer with that status.

A call has its own connection, so that messages never wait behind it, and a limited rate, so that it does not saturate
the network. Memory use does not depend on the size of the store.

Each part is compressed by itself, so a transfer can continue at any part. The rate counts the bytes that are sent.
Offsets, sizes, the window and the checksum refer to the plain bytes.

The checksum covers the whole transfer. It is CRC-32C, as in the store's files, because it runs in the event loop, where
SHA-256 would take ten times as long.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from typing import NamedTuple, Protocol
from urllib.parse import urlsplit

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2
from raftkv.protocol.checksum import crc32c
from raftkv.protocol.compression import compress
from raftkv.protocol.status import Code, StatusError
from raftkv.raft import InstallSnapshot, NodeId
from raftkv.system.backoff import Backoff
from raftkv.system.byte_rate import ByteRate
from raftkv.system.timeouts import SILENCE_SECONDS
from raftkv.transport.peer import codec, rpcs
from raftkv.transport.peer.connection import BidiStream, Dialer, Metadata

logger = logging.getLogger(__name__)

CHUNK_BYTES = 256 << 10
"""Maximum size of the plain data in one part. A receiver refuses a frame that expands to more."""
MAX_READ_BYTES = 4 << 20
"""Maximum size of one read from the store. At most twice as much is unacknowledged."""
MIN_READ_BYTES = 256
"""Lowest value to which broken connections reduce `MAX_READ_BYTES`."""
RECONNECT_SECONDS = (0.01, 1.0)
"""Pause after a call that has made progress, and longest pause after calls that have not."""
BURST_SECONDS = 1.0
"""Maximum seconds of unused rate that a transfer may use later. Parts that compress well leave most of it unused."""
RESPONSE_SECONDS = 600.0
"""Time for the receiver to write a part, or to load a complete store. Pings detect a dead receiver earlier."""


class Chunk(NamedTuple):
    """The data of one part, and its zstd frame if that is smaller."""

    offset: int
    data: bytes
    frame: bytes = b""

    @property
    def end(self) -> int:
        return self.offset + len(self.data)


def chunks_of(offset: int, data: bytes) -> list[Chunk]:
    """Split and compress the bytes of a store that begin at `offset`. Blocks."""
    chunks = []
    for start in range(0, len(data), CHUNK_BYTES):
        frame = compress(plain := data[start : start + CHUNK_BYTES])
        chunks.append(Chunk(offset + start, plain, frame if len(frame) < len(plain) else b""))
    return chunks


class Call(Protocol):
    """One call of `rpcs.SNAPSHOT`, as its sender sees it."""

    @property
    def ended(self) -> asyncio.Future[tuple[int | None, str]]:
        """Completes with the gRPC status, or None if the connection failed, and a text."""

    def write(self, message: bytes) -> None:
        """Send a request message."""

    def close(self) -> None:
        """End the call."""


type Connect = Callable[[Callable[[bytes], None]], Awaitable[Call]]
"""Opens a call that passes each response to the given function.

Raises:
    OSError: the receiver is unreachable.
"""
type Read = Callable[[int, int], Awaitable[list[Chunk]]]
"""Returns `chunks_of` the next bytes of the store, given their offset and maximum length. No byte is read twice."""


class TransferInterrupted(ConnectionError):
    """A transfer has made progress, but its receiver has vanished or has lost what it had received."""


async def open_call(dial: Dialer, url: str, metadata: Metadata, on_response: Callable[[bytes], None]) -> Call:
    """Open a call over a socket, as `Connect` describes.

    Args:
        url: the receiver's peer URL.
        metadata: the headers that identify the cluster, the sender and the receiver.
        on_response: called with each encoded response.
    """
    call = BidiStream(rpcs.SNAPSHOT.path, urlsplit(url).netloc, metadata, on_response)
    try:
        await dial.connect(url, call)
    except BaseException:
        call.close()
        raise
    return call


async def send_snapshot(
    connect: Connect,
    message: InstallSnapshot,
    size_bytes: int,
    read: Read,
    *,
    transfer_id: int,
    bytes_per_second: float,
    index_bytes: int = 0,
    on_progress: Callable[[], None] = lambda: None,
) -> None:
    """Send an InstallSnapshot message and its store. The receiver has installed the store when this returns.

    Args:
        connect: opens a call to the receiver.
        size_bytes: the size of the store.
        read: reads the store. Its errors are passed on.
        transfer_id: a number of 64 bits that no other transfer from this member has, also after a restart.
        bytes_per_second: the limit on the average rate, after compression.
        index_bytes: the memory that the receiver needs to load the store.
        on_progress: called whenever the receiver acknowledges more bytes.

    Raises:
        TransferInterrupted: a part of the store has arrived, but the transfer cannot continue.
        ConnectionError: the receiver is unreachable, or cannot use the store.
    """
    head = peer_pb2.SnapshotPart(
        message=codec.encode(message), size=size_bytes, index_bytes=index_bytes, transfer_id=transfer_id
    )
    await _Sender(connect, head, read, bytes_per_second, on_progress).run()


class _Transfer(NamedTuple):
    id: int
    size_bytes: int
    message: InstallSnapshot


class _Sender:
    """The sending side of one transfer.

    Invariants:
    1. `_kept` holds the bytes from `_acknowledged` up to `_read_bytes`, and perhaps some before them.
    """

    def __init__(
        self,
        connect: Connect,
        head: peer_pb2.SnapshotPart,
        read: Read,
        bytes_per_second: float,
        on_progress: Callable[[], None],
    ) -> None:
        self._on_progress = on_progress
        self._connect = connect
        self._head = head
        self._read = read
        self._bytes_per_second = bytes_per_second
        self._clock = asyncio.get_running_loop().time
        self._kept: deque[Chunk] = deque()
        """Recent reads."""
        self._acknowledged = self._read_bytes = self._checksum = 0
        self._connected = False
        """Whether the connection of the current call has opened."""
        self._began_at = -1
        """The offset in the first response of the current call; -1: there was none yet."""
        self._previous_progress = 4 * MAX_READ_BYTES
        """Bytes that were acknowledged in the last call that had a response."""
        self._changed = asyncio.Event()

    async def run(self) -> None:
        backoff = Backoff(*RECONNECT_SECONDS)
        progress_at = self._clock()
        deadline = progress_at + SILENCE_SECONDS
        while True:
            before = self._acknowledged
            code, details = await self._call()
            if code == Code.OK:
                return
            if code == Code.UNAVAILABLE and self._acknowledged:
                code, details = None, f"UNAVAILABLE: {details}"
            if self._acknowledged > before:
                backoff.reset()
                progress_at = self._clock()
                deadline = progress_at + SILENCE_SECONDS
            elif self._connected and self._acknowledged == self._head.size:
                # The offset cannot grow while the receiver installs the store.
                deadline = min(self._clock() + SILENCE_SECONDS, progress_at + RESPONSE_SECONDS)
            if code is not None or self._clock() >= deadline:
                break
            level = logging.INFO if self._acknowledged > before else logging.DEBUG
            logger.log(
                level,
                "the snapshot for member %x will continue after %d of %d bytes: %s",
                *(self._head.message.to, self._acknowledged, self._head.size, details),
            )
            await asyncio.sleep(backoff.next_delay())
        interrupted = self._acknowledged and code in (None, Code.NOT_FOUND, Code.DEADLINE_EXCEEDED)
        error = TransferInterrupted if interrupted else ConnectionError
        raise error(details if code is None else f"{Code(code).name}: {details}")

    async def _call(self) -> tuple[int | None, str]:
        """Send as much as one call allows, and return its outcome."""
        self._connected, self._began_at = False, -1
        try:
            call = await self._connect(self._take_response)
        except OSError as error:
            return None, str(error)
        self._connected = True
        with closing(call):
            call.ended.add_done_callback(lambda _: self._changed.set())
            self._head.offset = self._acknowledged
            call.write(self._head.SerializeToString())
            if await self._wait(call, lambda: self._began_at >= 0):
                await self._send_data(call)
                await self._wait(call, lambda: False)
                self._previous_progress = self._acknowledged - self._began_at
            return call.ended.result()

    def _take_response(self, encoded: bytes) -> None:
        try:
            progress = peer_pb2.SnapshotProgress.FromString(encoded)
        except DecodeError:
            return
        if (offset := min(progress.offset, self._read_bytes)) > self._acknowledged:
            self._acknowledged = offset
            self._on_progress()
        if self._began_at < 0:
            self._began_at = self._acknowledged
        while self._kept and self._kept[0].end <= self._acknowledged:
            self._kept.popleft()
        self._changed.set()

    async def _wait(self, call: Call, condition: Callable[[], bool]) -> bool:
        """Wait for a condition. Return False if the call has ended."""
        while not (call.ended.done() or condition()):
            self._changed.clear()
            try:
                async with asyncio.timeout(RESPONSE_SECONDS):
                    await self._changed.wait()
            except TimeoutError:
                raise ConnectionError(f"no response within {RESPONSE_SECONDS:g} s") from None
        return not call.ended.done()

    def _window_bytes(self) -> int:
        """Return the limit on a read, and on the unacknowledged bytes before it.

        A broken connection loses all data in flight, even what the receiver has buffered. So only a fraction of what a
        connection has delivered is put at risk.
        """
        progress = max(self._previous_progress, self._acknowledged - self._began_at)
        return min(max(progress // 4, MIN_READ_BYTES), MAX_READ_BYTES)

    async def _send_data(self, call: Call) -> None:
        rate = ByteRate(self._bytes_per_second, self._clock, burst_seconds=BURST_SECONDS)
        # Send smaller chunks at a low rate, or the pause after each could exceed the receiver's `SILENCE_SECONDS`.
        least = max(1, int(min(CHUNK_BYTES, self._bytes_per_second * SILENCE_SECONDS / 10)))
        offset = self._acknowledged

        def has_room() -> bool:
            return offset - self._acknowledged <= self._window_bytes()

        while offset < self._head.size and await self._wait(call, has_room):
            # An earlier call may still be delivering its data.
            offset = max(offset, self._acknowledged)
            # Read as much as the rate allows by now. A read takes two event loop iterations, which are long on a busy
            # leader. With reads of a fixed size, its log could grow faster than the store is sent.
            length, sent_bytes = min(max(rate.overdue_bytes(), least), self._window_bytes()), 0
            for chunk in await self._chunks_at(offset, length):
                frame = chunk.frame
                part = peer_pb2.SnapshotPart(offset=chunk.offset, data=b"" if frame else chunk.data, frame=frame)
                call.write(part.SerializeToString())
                offset, sent_bytes = chunk.end, sent_bytes + len(frame or chunk.data)
            if pause := rate.pause_after(sent_bytes):
                await asyncio.sleep(pause)
        if offset >= self._head.size:
            call.write(peer_pb2.SnapshotPart(hash=self._checksum.to_bytes(4)).SerializeToString())

    async def _chunks_at(self, offset: int, length: int) -> list[Chunk]:
        """Return up to `length` bytes to send, which are read from the store unless an earlier call has sent them."""
        if offset < self._read_bytes:
            kept = next(kept for kept in self._kept if offset < kept.end)
            if 0 < len(kept.frame) <= length:
                return [kept]
            # A frame cannot be cut, and a larger one might never pass a link that keeps breaking.
            return [Chunk(offset, kept.data[offset - kept.offset : offset - kept.offset + length])]
        chunks = await self._read(offset, length)
        for chunk in chunks:
            self._kept.append(chunk)
            self._read_bytes, self._checksum = chunk.end, crc32c(chunk.data, self._checksum)
        return chunks


class Sink(Protocol):
    """Where a received store is written."""

    async def reserve(self, size_bytes: int, index_bytes: int) -> None:
        """Make room for a store on disk, and for its index in memory, before any of it is written."""

    async def decompress(self, frame: bytes, max_bytes: int) -> bytes:
        """Call `raftkv.protocol.compression.decompress` in a thread."""

    async def write(self, data: bytes) -> None: ...

    async def finish(self) -> None:
        """Keep and install the store, which is complete and verified."""

    def abandon(self) -> None:
        """Discard the store, unless `finish` was called. Safe to call in any state."""


class SnapshotService:
    """The receiving side of `rpcs.SNAPSHOT`. It keeps the latest transfer between its calls."""

    def __init__(
        self,
        begin: Callable[[InstallSnapshot], Sink],
        wait_idle: Callable[[], Awaitable[object]],
        reconnect_seconds: float = SILENCE_SECONDS,
    ) -> None:
        """Start without a transfer.

        Args:
            begin: returns where to write the store of a message. It raises StatusError if the store is not wanted, or
                if the previous sink is still in use.
            wait_idle: waits until an abandoned sink has discarded its store.
            reconnect_seconds: the time for which a transfer without a call is kept.
        """
        self._begin = begin
        self._wait_idle = wait_idle
        self._reconnect_seconds = reconnect_seconds
        self._latest: _Receiver | None = None

    async def receive(
        self, parts: AsyncIterable[bytes], admit: Callable[[], Awaitable[NodeId]], member_id: NodeId
    ) -> AsyncIterator[bytes]:
        """Serve one call, and yield its encoded responses.

        Args:
            parts: the encoded `SnapshotPart` messages: the header, data, and finally the hash.
            admit: returns the authenticated caller, or refuses it, before any part is read.

        Raises:
            StatusError: the transfer is unknown or has ended, the data is damaged or does not belong to the message,
                the sender is silent, or the sink fails.
        """
        sender, stream = await admit(), aiter(parts)
        head = await _next_part(stream)
        try:
            message = codec.decode(head.message)
        except (DecodeError, ValueError) as error:
            raise StatusError(Code.INVALID_ARGUMENT, "raftkv: malformed snapshot") from error
        if not isinstance(message, InstallSnapshot) or message.sender != sender or message.to != member_id:
            raise StatusError(Code.INVALID_ARGUMENT, "raftkv: the snapshot's message is not for this member")
        transfer = await self._transfer_of(head, message)
        transfer.count_calls(1)
        try:
            await transfer.settle()
            while not transfer.complete:
                yield peer_pb2.SnapshotProgress(offset=transfer.received_bytes).SerializeToString()
                await transfer.take(await _next_part(stream))
        finally:
            transfer.count_calls(-1)

    async def _transfer_of(self, head: peer_pb2.SnapshotPart, message: InstallSnapshot) -> _Receiver:
        latest, identity = self._latest, _Transfer(head.transfer_id, head.size, message)
        if latest is not None and latest.identity == identity:
            return latest
        if head.offset:
            raise StatusError(Code.NOT_FOUND, "raftkv: this member no longer has the beginning of the snapshot")
        # A term has one leader, which sends one snapshot at a time. So the older transfer will not continue, although
        # its connection may still seem open.
        if latest is not None and not latest.complete and message.term >= latest.identity.message.term:
            latest.abandon(Code.ABORTED, "raftkv: a newer snapshot has replaced this one")
            await self._wait_idle()
            if self._latest is not latest:
                return await self._transfer_of(head, message)
        self._latest = _Receiver(identity, head.index_bytes, self._begin(message), self._reconnect_seconds)
        return self._latest

    async def settle(self) -> None:
        """Wait until the sink has done its work, and the calls that wait for it have their responses."""
        if self._latest is not None:
            with suppress(StatusError):
                await self._latest.settle()

    def abandon(self) -> None:
        """Discard an incomplete transfer."""
        if self._latest is not None:
            self._latest.abandon(Code.NOT_FOUND, "raftkv: this member no longer receives snapshots")


class _Receiver:
    """The receiving side of one transfer. Several calls may pass parts at once, because a broken one can linger.

    Invariants:
    1. The sink gets each byte once and in order, and nothing after an error.
    2. The sink works in a task of its own, so that no error is lost with a cancelled call.
    """

    def __init__(self, identity: _Transfer, index_bytes: int, sink: Sink, reconnect_seconds: float) -> None:
        self.identity = identity
        self.received_bytes = self._checksum = self._calls = 0
        self.complete = False
        """Whether the store has arrived, and was passed to `Sink.finish`."""
        self._sink: Sink | None = sink
        """None after the end of the transfer, because a sink may refer to a whole index."""
        self._reconnect_seconds = reconnect_seconds
        self._loop = asyncio.get_running_loop()
        self._failure: tuple[Code, str] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._progress_at = self._loop.time()
        self._work = self._loop.create_task(self._run(partial(sink.reserve, identity.size_bytes, index_bytes)))

    def count_calls(self, change: int) -> None:
        """Record that a call of this transfer has begun (1) or ended (-1)."""
        self._calls += change
        self._set_timer(waiting=self._work.done())

    async def settle(self) -> None:
        """Wait until the sink has done its work. Raise StatusError if the transfer has failed."""
        while not self._work.done():
            await asyncio.wait((self._work,))
        if self._failure is not None:
            raise StatusError(*self._failure)

    async def take(self, part: peer_pb2.SnapshotPart) -> None:
        """Write what is new in a part, or install the store if the part is its hash. Errors are those of `settle`."""
        await self.settle()
        if part.frame and self._sink is not None:
            self._start(partial(_decompress, self._sink, part))
            await self.settle()
        sink, size = self._sink, self.identity.size_bytes
        if sink is None:
            return
        if part.offset > self.received_bytes or part.offset + len(part.data) > size:
            self.abandon(Code.DATA_LOSS, "raftkv: a part of the snapshot is missing, or exceeds the announced size")
        elif part.hash and (self.received_bytes < size or part.hash != self._checksum.to_bytes(4)):
            self.abandon(Code.DATA_LOSS, "raftkv: the snapshot was damaged in transit")
        elif part.hash:
            self.complete = True
            self._start(sink.finish)
        elif data := part.data[self.received_bytes - part.offset :]:
            self.received_bytes += len(data)
            self._checksum = crc32c(data, self._checksum)
            self._start(partial(sink.write, data))
        await self.settle()

    def abandon(self, code: Code, reason: str) -> None:
        """End an incomplete transfer. Its calls fail with this status."""
        if self._sink is not None and not self.complete:
            self._work.cancel()
            self._end((code, reason))

    def _start(self, work: Callable[[], Awaitable[None]]) -> None:
        self._set_timer(waiting=False)
        self._work = self._loop.create_task(self._run(work))

    async def _run(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except StatusError as error:
            # The sender would take UNAVAILABLE for a broken connection, and call again in vain.
            self._end((Code.ABORTED if error.code == Code.UNAVAILABLE else error.code, error.message))
        except Exception as error:
            logger.exception("cannot receive a snapshot")
            self._end((Code.INTERNAL, f"raftkv: cannot receive the snapshot: {error}"))
        else:
            if self.complete:
                self._end(None)
            self._progress_at = self._loop.time()
            self._set_timer(waiting=True)

    def _end(self, failure: tuple[Code, str] | None) -> None:
        sink, self._sink, self._failure = self._sink, None, self._failure or failure
        self._set_timer(waiting=False)
        if sink is not None:
            sink.abandon()

    def _set_timer(self, *, waiting: bool) -> None:
        """Limit the time for which the transfer is `waiting` for its sender."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if waiting and self._sink is not None:
            deadline = self._progress_at + SILENCE_SECONDS
            if not self._calls:
                deadline = min(deadline, self._loop.time() + self._reconnect_seconds)
            self._timer = self._loop.call_at(deadline, self._expire)

    def _expire(self) -> None:
        _, size, message = self.identity
        logger.warning(
            "discarding %d of %d bytes of a snapshot, because member %x does not continue it",
            *(self.received_bytes, size, message.sender),
        )
        self.abandon(Code.NOT_FOUND, "raftkv: this member has discarded the snapshot, because its sender was silent")


async def _decompress(sink: Sink, part: peer_pb2.SnapshotPart) -> None:
    try:
        part.data = await sink.decompress(part.frame, CHUNK_BYTES)
    except ValueError as error:
        raise StatusError(Code.DATA_LOSS, f"raftkv: a part of the snapshot is damaged: {error}") from error


async def _next_part(stream: AsyncIterator[bytes]) -> peer_pb2.SnapshotPart:
    try:
        async with asyncio.timeout(SILENCE_SECONDS):
            encoded = await anext(stream, None)
        if encoded is None:
            raise StatusError(Code.DATA_LOSS, "raftkv: the snapshot ends before its hash")
        return peer_pb2.SnapshotPart.FromString(encoded)
    except DecodeError as error:
        raise StatusError(Code.INVALID_ARGUMENT, "raftkv: malformed snapshot") from error
    except TimeoutError as error:
        raise StatusError(Code.DEADLINE_EXCEEDED, "raftkv: the sender of the snapshot is silent") from error
