"""Clients that execute many kinds of operations on few keys, and record requests, responses and times.

All of them use the Python client of this project, on one event loop in a thread. Half of them use one member at a time
and choose another after an error; the others leave that to the client. Every write contains a number (`marked`), by
which the checks find it in the log. In addition, each member has a reader that uses no other member, to detect stale
reads from a deposed leader.
"""

import asyncio
import contextlib
import threading
import time
from collections.abc import Awaitable, Sequence
from functools import partial
from typing import Any, Self

from google.protobuf.message import Message

from raftkv.client import AsyncClient, AsyncWatch, ClientError, Event, Item, WatchCompacted, rpcs
from raftkv.client.errors import is_transient
from raftkv.client.internal import key_bytes
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.testing.checkers.history import ClientOperation, WatchRecord, WatchSegment
from raftkv.testing.checkers.responses import LOGGED
from raftkv.testing.workload.holders import LEASERS, LOCKERS, LeasingClient, LockingClient, is_gone
from raftkv.testing.workload.operations import Operation, RandomOperations
from raftkv.testing.workload.recording import Recording
from raftkv.testing.workload.recording_client import RecordingClient

CLIENTS = 6
PAUSE_SECONDS = 0.08
"""Mean pause between two operations of a client."""
HOLDERS = 50
"""Client number at which the holders of leases and locks begin."""
WRITES = LOGGED - {"grant", "revoke"}
KEYS, REGISTERS, VALUE_BYTES = 5, 3, 300
KEPT_REVISIONS = 100
"""Revisions that a compaction spares, so that watchers usually resume without a gap after a fault."""
WATCHED = ((b"\0", b"\0", True), (b"k/", b"k0", False), (b"r/0", b"", True))
"""Key, range end and `prev_kv` of each watcher."""
_WRITE_RPCS = {"put": rpcs.PUT, "delete": rpcs.DELETE_RANGE, "txn": rpcs.TXN, "compact": rpcs.COMPACT}


class Recorder(Recording):
    """Runs clients and watchers. Use `with`, or call `start`, `stop`, `caught_up` and `close` in this order."""

    def __init__(self, endpoints: str | Sequence[str], seed: str = "") -> None:
        super().__init__(endpoints, seed)
        self.problems: list[str] = []
        self.began = 0
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._clients: list[asyncio.Task[None]] = []
        self._watchers: list[_Watcher] = []
        self._watching: list[asyncio.Task[None]] = []

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start the clients and watchers."""
        self._thread.start()
        self.began = time.monotonic_ns()
        self._on_loop(self._start())

    async def _start(self) -> None:
        for number in range(CLIENTS):
            self._clients.append(asyncio.ensure_future(_RandomClient(self, number).run()))
        for member in range(len(self.endpoints)):
            self._clients.append(asyncio.ensure_future(_RandomClient(self, CLIENTS + member, reads_at=member).run()))
        for number in range(HOLDERS, HOLDERS + LEASERS + LOCKERS):
            kind = LeasingClient if number < HOLDERS + LEASERS else LockingClient
            self._clients.append(asyncio.ensure_future(kind(self, number, pinned=number % 2 == 0).run()))
        for number, (key, end, prev_kv) in enumerate(WATCHED):
            request = rpc_pb2.WatchCreateRequest(key=key, range_end=end, prev_kv=prev_kv)
            watcher = _Watcher(self, number, WatchRecord(100 + number, request))
            self._watchers.append(watcher)
            self._watching.append(asyncio.ensure_future(watcher.run()))

    def writes(self) -> int:
        """Return the number of writes acknowledged so far."""
        return sum(operation.ok and operation.kind in WRITES for operation in self.history.operations)

    def holds(self) -> bool:
        """Return whether a lease has been renewed and the lock has been acquired."""
        return bool(self.history.renewals) and any(op.ok and op.kind == "lock" for op in self.history.operations)

    def loses(self) -> bool:
        """Return whether a client has noticed the expiry of a lease that was not revoked."""
        operations = self.history.operations
        revoked = {op.request.ID for op in operations if op.kind == "revoke"}  # type: ignore[attr-defined]
        return any(is_gone(op) and op.request.ID not in revoked for op in operations)  # type: ignore[attr-defined]

    def stop(self) -> None:
        """Stop the clients after their current operations."""
        self.stopping = True
        self._on_loop(self._finish(self._clients))

    def caught_up(self, revision: int) -> bool:
        """Return whether all watchers have received everything up to a revision, after requesting their progress."""
        for task in self._watching:
            if task.done():
                # A watcher ends only by failing, so raise its error.
                task.result()
        self._on_loop(self._ask_progress())
        return all(watcher.received.reached >= revision for watcher in self._watchers)

    def close(self) -> None:
        """Stop clients, watchers and the event loop in any state."""
        if not self._thread.is_alive():
            self._loop.close()
            return
        self.stopping = True
        for task in (*self._clients, *self._watching):
            self._loop.call_soon_threadsafe(task.cancel)
        with contextlib.suppress(TimeoutError):
            self._on_loop(self._finish(self._clients + self._watching))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(20)
        self._loop.close()

    def _on_loop(self, coroutine: Awaitable[None]) -> None:
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(90)  # type: ignore[arg-type]

    async def _finish(self, tasks: list[asyncio.Task[None]]) -> None:
        for outcome in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(outcome, Exception):
                self.problems.append(f"a client ended with {outcome!r}")

    async def _ask_progress(self) -> None:
        for watcher in self._watchers:
            if watcher.watch is not None:
                watcher.watch.request_progress()


class _RandomClient(RecordingClient):
    """Performs random operations. With `reads_at`, it only reads registers at that member."""

    def __init__(self, recording: Recording, number: int, reads_at: int | None = None) -> None:
        super().__init__(recording, number, member=reads_at, pinned=number % 2 == 0 or reads_at is not None)
        self._reads_at = reads_at
        self._operations = RandomOperations(
            client=number,
            rng=self.rng,
            observed=recording,
            call=self._send,
            now=time.monotonic_ns,
            refused=lambda operation: operation.number in recording.definite,
            keys=KEYS,
            registers=REGISTERS,
            value_bytes=VALUE_BYTES,
        )

    async def run(self) -> None:
        operations = self._operations
        weights: dict[Operation, float] = {
            operations.put: 5,
            operations.get: 4,
            operations.get_range: 2,
            operations.txn: 2,
            self._read_and_delete: 1,
            operations.delete: 2,
            operations.access_register: 8,
            partial(operations.compact, keep=KEPT_REVISIONS): 0.1,
        }
        if self._reads_at is not None:
            weights = {partial(operations.access_register, read_only=True): 1}
        try:
            while not self.recording.stopping:
                await asyncio.sleep(self.rng.expovariate(1 / PAUSE_SECONDS))
                await self.rng.choices([*weights], [*weights.values()])[0]()
        finally:
            await self.client.close()

    async def _read_and_delete(self) -> None:
        """Run a transaction whose read must not see its later deletion."""
        request, key = rpc_pb2.TxnRequest(), self._operations.key()
        request.success.add().request_range.key = key
        request.success.add().request_delete_range.key = key
        await self._send("txn", request)

    async def _send(self, kind: str, request: Message) -> ClientOperation:
        rpc: Any = rpcs.range_rpc(request) if isinstance(request, rpc_pb2.RangeRequest) else _WRITE_RPCS[kind]
        return await self.call(kind, rpc, request)


class _Watcher:
    """Watches some keys, starting at the first revision. After a compaction, it continues at the compacted revision."""

    def __init__(self, recording: Recording, number: int, watched: WatchRecord) -> None:
        self._recording = recording
        self._watched = watched
        endpoints = recording.endpoints
        place = number % len(endpoints)
        self._endpoints = endpoints[place:] + endpoints[:place]
        self.received = WatchSegment(1, 0)
        self.watch: AsyncWatch[bytes] | None = None
        watched.segments.append(self.received)
        recording.history.watches.append(watched)

    async def run(self) -> None:
        async with AsyncClient(self._endpoints) as client:
            while True:
                try:
                    async with await self._open(client) as self.watch:
                        await self._follow(self.watch)
                except WatchCompacted as gap:
                    self._watched.gaps.append(
                        (max(self.received.reached + 1, self.received.start), gap.compact_revision)
                    )
                    self.received = WatchSegment(gap.compact_revision, gap.compact_revision - 1)
                    self._watched.segments.append(self.received)

    async def _open(self, client: AsyncClient) -> AsyncWatch[bytes]:
        """Create the watch, however long that takes. From then on, the client must handle all faults itself."""
        watched = self._watched.request
        while True:
            try:
                return await client.watch(
                    watched.key,
                    watched.range_end or None,
                    start_revision=max(self.received.reached + 1, self.received.start),
                    previous=watched.prev_kv,
                    progress_notify=True,
                )
            except ClientError as error:
                if not is_transient(error):
                    raise
            await asyncio.sleep(0.1)

    async def _follow(self, watch: AsyncWatch[bytes]) -> None:
        while True:
            batch = await watch.next_batch()
            if batch.events:
                now = time.monotonic_ns()
                for event in batch.events:
                    self._recording.seen_at.setdefault(event.revision, now)
                self.received.responses.append([_event_message(event) for event in batch.events])
            self.received.reached = max(self.received.reached, batch.revision)


def _event_message(event: Event[bytes]) -> kv_pb2.Event:
    """Convert an event back to its message, which the checks compare with the log."""
    previous = None if event.previous is None else _item_message(event.previous)
    if event.item is not None:
        return kv_pb2.Event(type=kv_pb2.Event.PUT, kv=_item_message(event.item), prev_kv=previous)
    tombstone = kv_pb2.KeyValue(key=key_bytes(event.key), mod_revision=event.revision)
    return kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=tombstone, prev_kv=previous)


def _item_message(item: Item[bytes]) -> kv_pb2.KeyValue:
    return kv_pb2.KeyValue(
        key=key_bytes(item.key),
        value=item.value,
        create_revision=item.create_revision,
        mod_revision=item.revision,
        version=item.version,
        lease=item.lease,
    )
