"""A store with a hub, a model of its history, and clients that check every response."""

import itertools
import random
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import chain
from pathlib import Path
from typing import Any, NamedTuple

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.load.tasks import Task, finish
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.store.engine import Flush
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.interval import contains, interval
from raftkv.store.watch import WatchHub
from raftkv.store.watch.hub import WRITE_COST
from raftkv.store.watch.stream import ReadPermit, Watcher
from raftkv.system.disk import Disk
from raftkv.system.resources import UNLIMITED
from tests.support.builders.store_steps import apply_delete, apply_put, open_backend

TERM = 7


class ModelEvent(NamedTuple):
    """One event according to the model."""

    revision: int
    event: kv_pb2.Event


class History:
    """All events, computed from the writes."""

    def __init__(self) -> None:
        self.events: list[ModelEvent] = []
        self._live: dict[bytes, kv_pb2.KeyValue] = {}

    def put(self, revision: int, key: bytes, value: bytes) -> None:
        old = self._live.get(key)
        kv = kv_pb2.KeyValue(key=key, value=value, mod_revision=revision, create_revision=revision, version=1)
        if old is not None:
            kv.create_revision, kv.version = old.create_revision, old.version + 1
        self._live[key] = kv
        self._add(revision, kv_pb2.Event(type=kv_pb2.Event.PUT, kv=kv), old)

    def delete(self, revision: int, key: bytes, range_end: bytes = b"") -> int:
        """Delete an interval, and return the number of deleted keys."""
        gone = sorted(name for name in self._live if contains(interval(key, range_end), name))
        for name in gone:
            kv = kv_pb2.KeyValue(key=name, mod_revision=revision)
            self._add(revision, kv_pb2.Event(type=kv_pb2.Event.DELETE, kv=kv), self._live.pop(name))
        return len(gone)

    def _add(self, revision: int, event: kv_pb2.Event, old: kv_pb2.KeyValue | None) -> None:
        if old is not None:
            event.prev_kv.CopyFrom(old)
        self.events.append(ModelEvent(revision, event))

    def wanted(self, request: pb.WatchCreateRequest, first: int) -> list[ModelEvent]:
        """Return the events that a watcher must receive if it starts at revision `first`."""
        span = interval(request.key or b"\0", request.range_end)
        unwanted = {
            kv_pb2.Event.PUT if kind == pb.WatchCreateRequest.NOPUT else kv_pb2.Event.DELETE for kind in request.filters
        }
        found = []
        for revision, event in self.events:
            if revision >= first and contains(span, event.kv.key) and event.type not in unwanted:
                shown = kv_pb2.Event.FromString(event.SerializeToString())
                if not request.prev_kv:
                    shown.ClearField("prev_kv")
                found.append(ModelEvent(revision, shown))
        return found


class ClientWatcher:
    """A watcher as its client sees it."""

    def __init__(self, request: pb.WatchCreateRequest, first: int) -> None:
        self.request = request
        self.first = first
        self.received: list[ModelEvent] = []
        self.created = False
        self.history_end = 0
        self.canceled = False
        self.progress: list[int] = []
        self.compact_revision = 0
        self.unfinished: list[kv_pb2.Event] = []


def _deny(watcher: Watcher) -> bool:
    watcher.stream.cancel(watcher.id, "permission denied")
    return False


class Client:
    """One stream. Every response is checked against etcd's guarantees."""

    def __init__(self, world: WatchedStore, *, prompt: bool = False) -> None:
        """A `prompt` client reads while the hub fills its queue."""
        self.world = world
        self.stream = world.hub.open(lambda: None, self.read_all if prompt else None)
        self.watchers: dict[int, ClientWatcher] = {}
        self.progress: list[int] = []
        self.responses: list[pb.WatchResponse] = []
        self._creating: list[ClientWatcher] = []
        self._bytes = b""
        self.kept_waiting = False
        """Whether time has passed while it had unsynced watchers. Otherwise only history may be merged."""
        self._permit = ReadPermit()
        self._entitled: dict[int, set[int]] = {}
        """The IDs of the watchers that might get an eager progress notification, by the number of the response."""

    def create(self, request: pb.WatchCreateRequest) -> ClientWatcher:
        watcher = ClientWatcher(request, request.start_revision or self.world.store.revision + 1)
        self._creating.append(watcher)
        self.stream.create(request, permit=self._permit)
        return watcher

    def revoke(self) -> None:
        """Take the permission from all current watchers. As in a member, each is canceled when it is next checked."""
        self._permit.recheck, self._permit = _deny, ReadPermit()

    @contextmanager
    def receiving_eager_progress(self) -> Iterator[None]:
        """Allow only notifications for synced watchers with a permission to be queued during the block."""
        stream, first = self.stream, self.stream.queue.responses
        synced = {one for one in stream.watchers.values() if one not in stream.unsynced}
        was_full = stream.queue.full
        yield
        entitled = {one.id for one in synced if one.permit is self._permit}
        self._entitled |= dict.fromkeys(range(first, stream.queue.responses), entitled)
        assert was_full or not stream.queue.full, "notifications filled the queue"

    def take(self) -> bool:
        """Read the next messages, and return whether there were any."""
        data = self.stream.take()
        for message in self._messages(data):
            response = pb.WatchResponse.FromString(message)
            self.responses.append(response)
            self._check(response)
        return bool(data)

    def read_all(self) -> None:
        while self.take():
            pass

    def _messages(self, data: bytes) -> Iterator[bytes]:
        """Split data into messages, which may be incomplete at the end."""
        self._bytes += data
        while len(self._bytes) >= 5:
            end = 5 + int.from_bytes(self._bytes[1:5], "big")
            if end > len(self._bytes):
                return
            yield self._bytes[5:end]
            self._bytes = self._bytes[end:]

    def _check(self, response: pb.WatchResponse) -> None:
        if response.created:
            watcher = self._creating.pop(0)
            watcher.created = True
            if response.canceled:
                watcher.canceled = True
                assert response.watch_id == -1
                assert response.cancel_reason
                return
            assert response.watch_id not in self.watchers or self.watchers[response.watch_id].canceled
            self.watchers[response.watch_id] = watcher
            watcher.history_end = response.header.revision
            assert response.header.revision > 0
            return
        if not response.events and not response.canceled:
            self._check_progress(response)
            return
        watcher = self.watchers[response.watch_id]
        assert not watcher.canceled, "a response followed the cancellation"
        if response.canceled:
            assert not watcher.unfinished
            watcher.canceled, watcher.compact_revision = True, response.compact_revision
            return
        assert response.header.raft_term == TERM
        self._check_events(watcher, response)

    def _check_progress(self, response: pb.WatchResponse) -> None:
        """Bookmarkable: all events up to the revision came before."""
        revision = response.header.revision
        assert revision > 0
        about = self.watchers.values() if response.watch_id == -1 else [self.watchers[response.watch_id]]
        for watcher in about:
            if not watcher.canceled:
                due = [
                    past for past in self.world.history.wanted(watcher.request, watcher.first) if past[0] <= revision
                ]
                assert watcher.received == due, "progress overtook an event"
                assert not watcher.unfinished
        if response.watch_id == -1:
            assert not self.progress or self.progress[-1] <= revision
            self.progress.append(revision)
            return
        watcher = self.watchers[response.watch_id]
        assert watcher.request.progress_notify
        assert not watcher.canceled, "progress followed the cancellation"
        assert watcher.request.start_revision <= revision, "progress for a watcher that starts in the future"
        assert max(watcher.progress, default=0) <= revision
        if (entitled := self._entitled.get(len(self.responses) - 1)) is not None:
            assert response.watch_id in entitled, "progress for a watcher that is unsynced or has no permission"
        watcher.progress.append(revision)

    def _check_events(self, watcher: ClientWatcher, response: pb.WatchResponse) -> None:
        """Ordered, unique, reliable, atomic: the next events, of whole revisions, and nothing else."""
        watcher.unfinished += response.events
        assert watcher.request.fragment or not response.fragment
        if response.fragment:
            return
        received = [ModelEvent(event.kv.mod_revision, event) for event in watcher.unfinished]
        watcher.unfinished = []
        assert response.header.revision >= received[-1].revision
        if received[-1].revision > watcher.history_end and not self.kept_waiting:
            assert received[0].revision == response.header.revision, "revisions were merged"
        due = self.world.history.wanted(watcher.request, watcher.first)[len(watcher.received) :]
        assert received == due[: len(received)]
        rest = due[len(received) :]
        assert not rest or rest[0].revision > received[-1].revision, "a revision in two responses"
        watcher.received += received


class WatchedStore:
    """A store, its hub, and clients."""

    def __init__(
        self,
        path: Path,
        *,
        disk: Disk | None = None,
        fragment_bytes: int = 2 << 20,
        max_bytes: int = UNLIMITED,
        limited: bool = False,
    ) -> None:
        self.path = str(path)
        self.history = History()
        self.clients: list[Client] = []
        self.backend = open_backend(path, disk)
        self.store = Store(self.backend)
        headers = HeaderEncoder(1, 2)
        self.catching_up = False
        self.seconds_per_reading = 0.0
        """Time that passes whenever the hub reads its clock."""
        self._seconds = 0.0
        self.catching_up = False
        self.hub = WatchHub(
            self.store,
            lambda revision: headers.encode(revision, TERM),
            rng=random.Random(7),
            fragment_bytes=fragment_bytes,
            memory=MemoryBudget(Limits(max_bytes, limited=limited)),
            on_unsynced=self._unsynced,
            clock=self._clock,
            is_catching_up=lambda: self.catching_up,
        )
        self._flush: Flush | None = None
        self.run: Callable[[Task[None]], None] = finish
        """Runs a task of the hub. A test may replace it to act between its steps."""

    def _clock(self) -> float:
        self._seconds += self.seconds_per_reading
        return self._seconds

    def wait(self, seconds: float, ticks: int = 0) -> None:
        """Let time pass, by default with two ticks a second."""
        ticks = ticks or int(2 * seconds)
        for _ in range(ticks):
            self._seconds += seconds / ticks
            self.hub.tick()
        for client in self.clients:
            client.kept_waiting |= bool(client.stream.unsynced)

    def _unsynced(self) -> None:
        self.catching_up = True

    def client(self, *, prompt: bool = False) -> Client:
        self.clients.append(Client(self, prompt=prompt))
        return self.clients[-1]

    def notify(self) -> None:
        self.run(self.hub.notify())

    def eager_progress(self, budget: int = UNLIMITED) -> int:
        """Send eager progress notifications, and return their cost."""
        with ExitStack() as stack:
            for client in self.clients:
                stack.enter_context(client.receiving_eager_progress())
            return self.hub.send_eager_progress(budget)

    def install(self, other: WatchedStore) -> None:
        """Take over the store and the history of another world, as a snapshot does."""
        self.close()
        self.store.replace(other.store)
        self.backend, self.history = other.backend, other.history
        self.hub.store_replaced()

    def put(self, key: bytes, value: bytes = b"") -> None:
        """Put one key."""
        self.put_together([key], value)

    def put_together(self, keys: Iterable[bytes], value: bytes = b"") -> None:
        """Put keys at a revision each, and notify the hub once, as for entries that are applied together."""
        for key in keys:
            apply_put(self.store, pb.PutRequest(key=key, value=value))
            self.history.put(self.store.revision, key, value)
        self.notify()

    def delete(self, key: bytes, range_end: bytes = b"") -> None:
        before = self.store.revision
        apply_delete(self.store, pb.DeleteRangeRequest(key=key, range_end=range_end))
        assert (self.history.delete(before + 1, key, range_end) > 0) == (self.store.revision > before)
        self.notify()

    def put_all(self, values: dict[bytes, bytes]) -> None:
        """Put several keys at one revision."""
        ops = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key, value in values.items()]
        self.store.txn(pb.TxnRequest(success=ops))
        for key, value in values.items():
            self.history.put(self.store.revision, key, value)
        self.notify()

    def compact(self, revision: int, steps: int | None = None) -> None:
        """Compact, and run this number of compaction steps; by default all."""
        self.store.compact(revision)
        for _ in itertools.count() if steps is None else range(steps):
            if not self.store.compaction_step(1):
                break

    def begin_flush(self) -> None:
        if self._flush is None:
            self._flush = self.store.begin_flush()
            self._flush.write()

    def end_flush(self) -> None:
        if self._flush is not None:
            self.backend.end_flush(self._flush)
            self._flush = None

    def flush(self) -> None:
        self.begin_flush()
        self.end_flush()

    def catch_up(self) -> bool:
        """Deliver a part of the backlogs and one batch of history, if there are any. Return whether there is more."""
        self.hub.fan_out(2 * WRITE_COST)
        if self.catching_up:
            self.run(self.hub.sync())
            self.catching_up = self.hub.can_sync
        return self.catching_up or self.hub.can_fan_out

    def settle(self) -> None:
        """Sync all watchers and let all clients read everything."""
        while True:
            worked = self.catching_up or self.hub.can_fan_out
            self.catch_up()
            if not any([worked, *[client.take() for client in self.clients]]):
                break
        for client in self.clients:
            for watcher in client.watchers.values():
                if not watcher.canceled:
                    assert watcher.received == self.history.wanted(watcher.request, watcher.first), "an event was lost"

    def close(self) -> None:
        self.end_flush()
        self.backend.close()


def watching(key: bytes, range_end: bytes = b"", start: int = 0, **fields: Any) -> pb.WatchCreateRequest:
    return pb.WatchCreateRequest(key=key, range_end=range_end, start_revision=start, **fields)


def revisions(client: Client) -> list[list[int]]:
    """The revisions of each response with events."""
    return [[event.kv.mod_revision for event in response.events] for response in client.responses if response.events]


def flat(client: Client) -> list[int]:
    return list(chain.from_iterable(revisions(client)))


def overflow(world: WatchedStore, client: Client, key: bytes = b"k") -> None:
    """Write until a watcher of the client is unsynced."""
    while not client.stream.unsynced:
        world.put(key, bytes(10_000))
