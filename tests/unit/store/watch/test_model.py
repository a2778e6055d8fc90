"""Random operations on watchers, with each stream compared with the whole history.

Queues and batches are tiny, so that watchers often become unsynced and synced again.

Guarantees: ordered-watches.
"""

import gc
import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from raftkv.load.policy import PATIENCE_SECONDS
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import index as key_index
from raftkv.store.watch import event as watch_event
from raftkv.store.watch import history as watch_history
from raftkv.store.watch import hub as watch_hub
from raftkv.store.watch import queue as watch_queue
from raftkv.store.watch.stream import WATCHER_BYTES, WatchStream
from raftkv.system.resources import UNLIMITED
from tests.unit.store.watch.world import WatchedStore

KEYS = [b"a", b"a1", b"a2", b"b", b"b\xff", b"c/x", b"c/y", b"\xff\xff"]
SPANS = [
    *((key, b"") for key in KEYS),
    *((b"a", b"b"), (b"c/", b"c0"), (b"\0", b"\0"), (b"a1", b"\0"), (b"a1", b"b\xff"), (b"b", b"c/y"), (b"", b"b")),
    *((b"b", b"a"), (b"\xff", b"\0"), (b"a", b"a\0\0")),
]
values = st.binary(max_size=12)
keys = st.sampled_from(KEYS)


def held(stream: WatchStream) -> list[bytes]:
    """Return the buffers in a stream's queue, found through the garbage collector."""
    queues = [thing for thing in gc.get_referents(stream.queue) if isinstance(thing, list)]
    return [chunk for chunk in gc.get_referents(*queues) if isinstance(chunk, bytes)]


class Watching(RuleBasedStateMachine):
    """Writes, compactions and flushes; clients that create and cancel watchers, pause and disconnect."""

    @initialize(max_bytes=st.sampled_from([UNLIMITED, 4 * WATCHER_BYTES, 1]))
    def begin(self, max_bytes: int) -> None:
        self.directory = tempfile.mkdtemp()
        self.world = WatchedStore(Path(self.directory), fragment_bytes=160, max_bytes=max_bytes)
        self.world.client()

    def teardown(self) -> None:
        if hasattr(self, "world"):
            for client in self.world.clients:
                client.stream.request_progress()
            self.world.settle()
            for client in self.world.clients:
                self._check_answered(client.watchers, client.progress)
            self.world.close()
            shutil.rmtree(self.directory)

    def _check_answered(self, watchers: dict, progress: list[int]) -> None:  # type: ignore[type-arg]
        """Progress requests are answered once all events are read, unless a watcher starts in the future."""
        alive = [watcher for watcher in watchers.values() if not watcher.canceled]
        revision = self.world.store.revision
        if alive and all(watcher.request.start_revision <= revision for watcher in alive):
            assert progress
            assert progress[-1] == revision

    @rule(key=keys, value=values)
    def put(self, key: bytes, value: bytes) -> None:
        self.world.put(key, value)

    @rule(values=st.dictionaries(keys, values, min_size=2))
    def put_all(self, values: dict[bytes, bytes]) -> None:
        self.world.put_all(values)

    @rule(span=st.sampled_from(SPANS[: len(KEYS) + 6]))
    def delete(self, span: tuple[bytes, bytes]) -> None:
        self.world.delete(*span)

    @rule(key=keys, count=st.integers(5, 30))
    def many(self, key: bytes, count: int) -> None:
        for number in range(count):
            self.world.put(key, b"%d" % number)

    @rule(keys=st.lists(keys, min_size=2, max_size=12), value=values)
    def put_together(self, keys: list[bytes], value: bytes) -> None:
        self.world.put_together(keys, value)

    @rule()
    def wait(self) -> None:
        self.world.wait(PATIENCE_SECONDS)

    @rule(back=st.integers(0, 6), steps=st.integers(0, 4))
    def compact(self, back: int, steps: int) -> None:
        revision = self.world.store.revision - back
        if revision > max(1, self.world.store.compacted_revision):
            self.world.compact(revision, steps)

    @rule()
    def compaction_step(self) -> None:
        self.world.store.compaction_step(1)

    @rule()
    def begin_flush(self) -> None:
        self.world.begin_flush()

    @rule()
    def end_flush(self) -> None:
        self.world.end_flush()

    @rule(prompt=st.booleans())
    def connect(self, prompt: bool) -> None:
        if len(self.world.clients) < 4:
            self.world.client(prompt=prompt)

    @rule(seconds=st.sampled_from([0.0, 0.01, 1.0]))
    def change_speed(self, seconds: float) -> None:
        self.world.seconds_per_reading = seconds

    @rule(number=st.integers(0, 3))
    def disconnect(self, number: int) -> None:
        if number < len(self.world.clients):
            self.world.clients.pop(number).stream.close()

    @rule(
        number=st.integers(0, 3),
        span=st.sampled_from(SPANS),
        start=st.integers(-25, 4),
        flags=st.integers(0, 7),
        filters=st.lists(st.integers(0, 1), max_size=2),
        watch_id=st.sampled_from([0, 0, 0, 1, 5, 300]),
    )
    def create(
        self, number: int, span: tuple[bytes, bytes], start: int, flags: int, filters: list[int], watch_id: int
    ) -> None:
        if number < len(self.world.clients):
            now = self.world.store.revision
            request = pb.WatchCreateRequest(key=span[0], range_end=span[1], filters=filters, watch_id=watch_id)  # type: ignore[arg-type]
            request.start_revision = 0 if start == 0 else max(1, now + start)
            request.prev_kv, request.fragment, request.progress_notify = flags & 1 > 0, flags & 2 > 0, flags & 4 > 0
            self.world.clients[number].create(request)

    @rule(number=st.integers(0, 3), watch_id=st.integers(0, 5))
    def cancel(self, number: int, watch_id: int) -> None:
        if number < len(self.world.clients):
            self.world.clients[number].stream.cancel(watch_id)

    @rule(number=st.integers(0, 3))
    def read(self, number: int) -> None:
        if number < len(self.world.clients):
            self.world.clients[number].take()

    @rule(number=st.integers(0, 3))
    def progress(self, number: int) -> None:
        if number < len(self.world.clients):
            self.world.clients[number].stream.request_progress()

    @rule(budget=st.sampled_from([1, 1000]))
    def eager(self, budget: int) -> None:
        self.world.eager_progress(budget)

    @rule(span=st.sampled_from(SPANS), keys=st.lists(keys, min_size=1, max_size=4), revoke=st.booleans())
    def request_and_write(self, span: tuple[bytes, bytes], keys: list[bytes], revoke: bool) -> None:
        """The other rules rarely combine to an eager notification that must be withheld."""
        for number, client in enumerate(self.world.clients):
            for start in (-3, 0, 3):
                self.create(number, span, start, flags=4, filters=[], watch_id=0)
            client.read_all()
            client.stream.request_progress()
            if revoke:
                client.revoke()
        for key in keys:
            self.world.put(key)
            self.world.eager_progress()

    @rule(number=st.integers(0, 3))
    def revoke(self, number: int) -> None:
        if number < len(self.world.clients):
            self.world.clients[number].revoke()

    @rule(number=st.integers(0, 3))
    def periodic(self, number: int) -> None:
        if number < len(self.world.clients):
            self.world.clients[number].stream.periodic_progress()

    @rule()
    def catch_up(self) -> None:
        self.world.catch_up()

    @rule()
    def settle(self) -> None:
        self.world.settle()

    @invariant()
    def queues_are_bounded(self) -> None:
        for client in (getattr(self, "world", None) and self.world.clients) or []:
            assert client.stream.queue.size < 20_000

    @invariant()
    def what_is_held_is_known(self) -> None:
        if hasattr(self, "world"):
            streams = [client.stream for client in self.world.clients]
            watchers = [watcher for stream in streams for watcher in stream.watchers.values()]
            abandoned = sum(watcher in watcher.stream.unsynced for watcher in self.world.hub._abandoned)
            assert self.world.hub.count().unsynced == abandoned + sum(len(stream.unsynced) for stream in streams)
            assert self.world.hub.memory.watcher_bytes == sum(watcher.held_bytes for watcher in watchers)
            chunks = [chunk for stream in streams for chunk in held(stream)]
            small = sum(len(chunk) for chunk in chunks if len(chunk) < watch_queue.SHARED_BYTES)
            shared = {id(chunk): len(chunk) for chunk in chunks if len(chunk) >= watch_queue.SHARED_BYTES}
            backlogs = sum(backlog.size for backlog in self.world.hub._backlogs.values())
            assert self.world.hub.memory.queued_bytes == small + sum(shared.values()) + backlogs


@pytest.fixture(autouse=True)
def tiny(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_queue, "QUEUE_BYTES", 300)
    monkeypatch.setattr(watch_queue, "RESUME_BYTES", 150)
    monkeypatch.setattr(watch_queue, "SEND_BYTES", 100)
    monkeypatch.setattr(watch_queue, "SHARED_BYTES", 40)
    monkeypatch.setattr(watch_event, "MERGE_BYTES", 150)
    monkeypatch.setattr(watch_event, "SERIES_BYTES", 150)
    monkeypatch.setattr(watch_event, "COPIED_BYTES", 30)
    monkeypatch.setattr(watch_history, "BATCH_BYTES", 200)
    monkeypatch.setattr(watch_history, "BATCH_REVISIONS", 6)
    monkeypatch.setattr(watch_history, "LOOKUP_SHARE", 2.0)
    monkeypatch.setattr(key_index, "PAGE_KEYS", 2)
    monkeypatch.setattr(watch_history, "EVENT_BYTES", 10)
    monkeypatch.setattr(watch_history, "SAVED_BYTES", 400)
    monkeypatch.setattr(watch_hub, "BATCH_WATCHERS", 2)
    monkeypatch.setattr(watch_hub, "SMALL_CHORE_COST", 0)
    monkeypatch.setattr(watch_hub, "SMALL_GROUP", 1)
    monkeypatch.setattr(watch_hub, "BACKLOG_BYTES", 300)


Watching.TestCase.settings = settings(
    max_examples=100, stateful_step_count=60, deadline=None, suppress_health_check=list(HealthCheck)
)


@pytest.mark.slow
class TestWatching(Watching.TestCase):
    """The state machine, with tiny limits."""
