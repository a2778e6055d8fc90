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
from collections.abc import Awaitable, Callable, Sequence
from typing import Self

from raftkv.client import AsyncClient, AsyncWatch, ClientError, Event, Item, WatchCompacted, rpcs
from raftkv.client.errors import is_transient
from raftkv.client.internal import key_bytes
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.testing.checkers.history import WatchRecord, WatchSegment
from raftkv.testing.checkers.linearizability import FOREVER, Access
from raftkv.testing.checkers.responses import LOGGED
from raftkv.testing.workload.holders import LEASERS, LOCKERS, LeasingClient, LockingClient, is_gone
from raftkv.testing.workload.recording import Recording
from raftkv.testing.workload.recording_client import RecordingClient

CLIENTS = 6
PAUSE_SECONDS = 0.08
"""Mean pause between two operations of a client."""
HOLDERS = 50
"""Client number at which the holders of leases and locks begin."""
WRITES = LOGGED - {"grant", "revoke"}
KEYS, REGISTERS = 5, 3
WATCHED = ((b"\0", b"\0", True), (b"k/", b"k0", False), (b"r/0", b"", True))
"""Key, range end and `prev_kv` of each watcher."""
_MIX = (("put", 5), ("get", 4), ("range", 2), ("txn", 3), ("delete", 2), ("register", 8), ("compact", 0.1))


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

    async def _finish(self, tasks: "list[asyncio.Task[None]]") -> None:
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

    async def run(self) -> None:
        kinds, weights = zip(*(_MIX if self._reads_at is None else (("register", 1),)), strict=True)
        doing: dict[str, Callable[[], Awaitable[object]]] = {
            "put": self._put,
            "get": self._get,
            "range": self._range,
            "txn": self._txn,
            "delete": self._delete,
            "register": self._register,
            "compact": self._compact,
        }
        try:
            while not self.recording.stopping:
                await asyncio.sleep(self.rng.expovariate(1 / PAUSE_SECONDS))
                await doing[self.rng.choices(kinds, weights)[0]]()
        finally:
            await self.client.close()

    def _key(self) -> bytes:
        return b"k/%d" % self.rng.randrange(KEYS)

    def _value(self) -> bytes:
        # The number of the operation, so that all values are different.
        return b"%d" % (len(self.recording.history.operations) + 1)

    async def _put(self) -> None:
        await self.call(
            "put",
            rpcs.PUT,
            rpc_pb2.PutRequest(key=self._key(), value=self._value(), prev_kv=self.rng.random() < 0.3),
        )

    async def _get(self) -> None:
        request = rpc_pb2.RangeRequest(key=self._key(), serializable=self.rng.random() < 0.2)
        await self.call("range", rpcs.range_rpc(request), request)

    async def _range(self) -> None:
        request = rpc_pb2.RangeRequest(key=b"k/", range_end=b"k0", limit=self.rng.choice((0, 0, 2)))
        if self.rng.random() < 0.3:
            request.revision = max(1, self.recording.revision - self.rng.randrange(20))
        await self.call("range", rpcs.range_rpc(request), request)

    async def _delete(self) -> None:
        request = rpc_pb2.DeleteRangeRequest(key=self._key(), prev_kv=self.rng.random() < 0.3)
        if self.rng.random() < 0.2:
            request.range_end = b"k0"
        await self.call("delete", rpcs.DELETE_RANGE, request)

    async def _txn(self) -> None:
        request = rpc_pb2.TxnRequest()
        request.compare.add(
            key=self._key(), target=rpc_pb2.Compare.VERSION, result=rpc_pb2.Compare.LESS, version=self.rng.randrange(6)
        )
        first, second = self.rng.sample([b"k/%d" % number for number in range(KEYS)], 2)
        for branch in (request.success, request.failure):
            put = branch.add().request_put
            put.key, put.value = first, self._value()
            branch.add().request_range.key = second
        request.failure.add().request_delete_range.key = second
        await self.call("txn", rpcs.TXN, request)

    async def _compact(self) -> None:
        revision = max(1, self.recording.revision - 100)
        await self.call("compact", rpcs.COMPACT, rpc_pb2.CompactionRequest(revision=revision))

    async def _register(self) -> None:
        """Access a key that the linearizability checker treats as a register."""
        rng = self.rng
        key, value = b"r/%d" % rng.randrange(REGISTERS), self._value()
        accesses = self.recording.accesses.setdefault(key, [])
        kinds = ("put", "get", "delete", "cas") if self._reads_at is None else ("get",)
        kind = rng.choices(kinds, (3, 4, 1, 2)[: len(kinds)])[0]
        access = Access(kind, time.monotonic_ns(), FOREVER, None if kind in ("get", "delete") else value)
        if kind == "put":
            operation = await self.call("put", rpcs.PUT, rpc_pb2.PutRequest(key=key, value=value))
        elif kind == "get":
            operation = await self.call("range", rpcs.RANGE, rpc_pb2.RangeRequest(key=key))
        elif kind == "delete":
            operation = await self.call("delete", rpcs.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=key))
        else:
            known = [known.value for known in accesses[-4:] if known.value is not None]
            access.expected = rng.choice(known) if known else b"none"
            request = rpc_pb2.TxnRequest()
            compare = request.compare.add(key=key, target=rpc_pb2.Compare.VALUE, value=access.expected)
            compare.result = rpc_pb2.Compare.EQUAL
            put = request.success.add().request_put
            put.key, put.value = key, value
            operation = await self.call("txn", rpcs.TXN, request)
        if operation.number in self.recording.definite:
            return
        accesses.append(access)
        if operation.ok:
            access.answer(operation.returned, operation.response)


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
