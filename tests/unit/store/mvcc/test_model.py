"""The store compared with a model, through flushes, rewrites, compactions and power failures.

Pages, batches and segments are tiny. Reads, unfinished writes and background work take turns after every step.
"""

from collections.abc import Iterator
from contextlib import closing, suppress

import pytest

from raftkv.load.tasks import Task, finish
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.status import StatusError
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.engine import Backend, Flush, Record, Rewrite, View, history, reclaim, segment_file
from raftkv.store.mvcc import Events, RangePart, Store, hash_as_etcd, hash_history, index, keyspace, validate
from raftkv.system.resources import UNLIMITED
from tests.support.builders import store_steps
from tests.unit.store.mvcc.model import Model, ModelError
from tests.unit.store.mvcc.requests import KEYS, Requests
from tests.unit.store.mvcc.streams import stream_parts

SEEDS = [*range(30), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(30, 300))]
STEPS = 150
APPLIED = b"test-applied"


@pytest.fixture(autouse=True)
def tiny(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(index, "PAGE_KEYS", 2 + seed % 3)
    monkeypatch.setattr(history, "SEGMENT_RECORDS", (1, 3, 8, 1000)[seed % 4])
    monkeypatch.setattr("raftkv.store.engine.grouping.CHAIN_RECORDS", (1, 1, 2)[seed % 3])
    monkeypatch.setattr("raftkv.store.engine.compression.LONG_RECORDS", 0 if seed % 7 < 3 else 1 << 20)
    monkeypatch.setattr("raftkv.store.mvcc.view.CHANGES_PER_UNIT", 1)
    monkeypatch.setattr(segment_file, "CHUNK_BYTES", 50)
    monkeypatch.setattr(reclaim, "SMALL_BYTES", 1500)
    monkeypatch.setattr(keyspace, "KEPT_PREVIOUS_BYTES", (0, 0, 30, 700, 10_000)[seed % 5])


class Pair:
    """A store and a model that receive the same requests, with a log of the writes to replay after a crash."""

    def __init__(self, seed: int) -> None:
        self.disk = FaultyDisk(seed)
        self.disk.cold = 0.5
        self.requests = Requests(seed)
        self.model = Model()
        self.log: list[pb.TxnRequest | pb.CompactionRequest] = []
        self.streams: list[tuple[pb.RangeResponse, int, list[bytes], Iterator[RangePart]]] = []
        self.reads: list[tuple[pb.RangeResponse, ChunkedMessage, Task[None]]] = []
        self.views: list[tuple[list[Record], View]] = []
        self.open()

    def open(self) -> None:
        self.backend = store_steps.open_backend("store", self.disk)
        self.store = Store(self.backend, batch_keys=self.requests.pick((1, 2, 5)))
        self.flush: Flush | None = None
        self.rewrite: Rewrite | None = None

    def write(self, request: pb.TxnRequest | pb.CompactionRequest) -> pb.TxnResponse | None:
        """Apply a request to the store, without reads between its steps."""
        self.log.append(request)
        try:
            if isinstance(request, pb.TxnRequest):
                return pb.TxnResponse.FromString(self.store.txn(request))
            self.store.compact(request.revision)
            return None
        finally:
            self.store.set_meta(APPLIED, b"%d" % len(self.log))

    def write_in_steps(self, request: pb.TxnRequest) -> pb.TxnResponse:
        """Apply a request to the store. The model must not have it yet, because no read may see a part of it."""
        self.log.append(request)
        self.store.set_meta(APPLIED, b"%d" % len(self.log))
        response = ChunkedMessage()

        def task() -> Task[None]:
            body = yield from self.store.write_txn(request)
            assert not isinstance(body, bytes)
            yield from body(response)

        for step in task():
            if self.store.revision == self.model.revision:
                self.read(self.requests.range())
                self.advance_reads()
            self.background(may_begin_flush=False)
            if not isinstance(step, int):
                step()
        return pb.TxnResponse.FromString(b"".join(response))

    def advance_reads(self) -> None:
        """Perhaps begin a read, and take one step of each. Its job runs only after more background work."""
        if len(self.reads) < 3 and self.requests.chance(0.2):
            request, response = self.requests.range(), ChunkedMessage()
            with suppress(ModelError):
                self.reads.append((self.model.range(request), response, self.store.read_range(request, response)))
        for read in self.reads[:]:
            expected, response, task = read
            step = next(task, None)
            if step is None:
                assert pb.RangeResponse.FromString(b"".join(response)) == expected
                self.reads.remove(read)
            elif not isinstance(step, int):
                self.background(may_begin_flush=False)
                step()

    def background(self, *, may_begin_flush: bool) -> None:
        """Perhaps take the next step of a flush, of a rewrite and of compaction."""
        chance, backend = self.requests.chance, self.backend
        if chance(0.3):
            if self.flush is None:
                self.flush = self.store.begin_flush() if may_begin_flush else None
            elif chance(0.5) and not self.flush.committed:
                self.flush.write()
            else:
                self.end_flush()
        if chance(0.3):
            if self.rewrite is None:
                self.rewrite = backend.begin_rewrite() or backend.begin_defragment()
            elif self.rewrite.done:
                backend.end_rewrite(self.rewrite)
                self.rewrite = None
            else:
                self.rewrite.write()
        if chance(0.4):
            self.store.compaction_step(self.requests.pick((1, 2, 50)))

    def end_flush(self) -> None:
        if self.flush is not None:
            if not self.flush.committed:
                self.flush.write()
            self.backend.end_flush(self.flush)
            self.flush = None

    def check_events(self) -> None:
        """The changes from the compacted revision on lead from each of the model's revisions to the next."""
        store, spaces = self.store, self.model.spaces
        first = store.history.first_at(store.compacted_revision)
        with closing(Events(store, first, UNLIMITED)) as events:
            encoded = finish(events.encode(range(first, store.position), True))
        changes = pb.WatchResponse.FromString(b"".join(encoded)).events
        for revision in range(max(2, self.model.compacted), self.model.revision + 1):
            space = dict(spaces[revision - 1])
            for event in (one for one in changes if one.kv.mod_revision == revision):
                previous = space.pop(event.kv.key, kv_pb2.KeyValue())
                if revision > self.model.compacted or event.HasField("prev_kv"):
                    assert event.prev_kv == previous
                if event.type == event.PUT:
                    space[event.kv.key] = event.kv
            assert space == spaces[revision]

    def check_views(self) -> None:
        """Open a view, and check that the oldest one has not changed."""
        view = self.store.view()
        self.views.append((list(view.records()), view))
        if len(self.views) > 2:
            records, view = self.views.pop(0)
            assert list(view.records()) == records

    def txn(self, request: pb.TxnRequest) -> None:
        try:
            found: object = self.write_in_steps(request) if self.requests.chance(0.5) else self.write(request)
        except StatusError as error:
            found = type(error).__name__
        try:
            expected: pb.TxnResponse | str = self.model.txn(request)
        except ModelError as error:
            expected = str(error)
        assert found == expected
        assert self.store.revision == self.model.revision

    def read(self, request: pb.RangeRequest) -> None:
        try:
            expected: pb.RangeResponse | str = self.model.range(request)
        except ModelError as error:
            expected = str(error)
        try:
            found: pb.RangeResponse | str = pb.RangeResponse.FromString(b"".join(self.store.range(request)))
        except StatusError as error:
            found = type(error).__name__
        assert found == expected

    def open_stream(self) -> None:
        """Start to stream everything at a random revision."""
        revision = self.requests.pick(range(self.model.revision + 1))
        request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision, limit=self.requests.pick(range(4)))
        try:
            expected = self.model.range(request)
        except ModelError:
            return
        self.streams.append((expected, revision or self.model.revision, [], stream_parts(self.store, request, 20)))

    def advance_stream(self) -> None:
        """Take one part of the oldest stream. It ends complete, or because its revision was compacted."""
        expected, revision, bodies, stream = self.streams[0]
        try:
            part = next(stream)
        except StatusError as error:
            assert type(error).__name__ == "Compacted"
            assert revision < self.model.compacted
            self.streams.pop(0)
            return
        bodies.append(part.body)
        if part.last:
            assert pb.RangeResponse.FromString(b"".join(bodies)) == expected
            self.streams.pop(0)

    def crash(self) -> None:
        """Lose all changes since the last flush, and replay them."""
        revision = self.store.revision
        self.streams, self.reads, self.views = [], [], []
        self.disk.crash()
        self.open()
        applied = int(self.store.get_meta(APPLIED) or b"0")
        log, self.log = self.log, self.log[:applied]
        for request in log[applied:]:
            try:
                self.write(request)
            except StatusError:
                continue
        assert self.store.revision == revision == self.model.revision

    def compact(self) -> None:
        revision = self.requests.pick((self.requests.some_revision(), self.model.revision))
        try:
            self.model.compact(revision)
        except ModelError as error:
            with pytest.raises(StatusError) as caught:
                self.write(pb.CompactionRequest(revision=revision))
            assert type(caught.value).__name__ == str(error)
        else:
            self.write(pb.CompactionRequest(revision=revision))

    def step(self) -> None:
        requests = self.requests
        requests.revision = self.model.revision
        if requests.chance(0.55):
            self._write()
        else:
            self.read(requests.range())
        if requests.chance(0.1):
            self.open_stream()
        if self.streams and requests.chance(0.5):
            self.advance_stream()
        self.advance_reads()
        self.background(may_begin_flush=True)
        for probability, action in (
            (0.08, self.compact),
            (0.04, self.crash),
            (0.05, self.check_events),
            (0.05, self.check_views),
        ):
            if requests.chance(probability):
                action()

    def _write(self) -> None:
        requests = self.requests
        request = requests.txn() if requests.chance(0.5) else pb.TxnRequest(success=[requests.op(9)])
        if requests.chance(0.2):
            puts = [{"key": key, "value": b"%d" % len(self.log)} for key in KEYS if requests.chance(0.6)]
            request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
            if requests.chance(0.3):
                # Like etcd, validation allows a deletion without an end to overlap a put.
                request.success.add(request_delete_range={"key": requests.key(), "range_end": b"\0"})
        try:
            finish(validate.check_txn(request, 128))
        except StatusError:
            return
        self.txn(request)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_the_store_matches_the_model(seed: int) -> None:
    pair = Pair(seed)
    for _ in range(STEPS):
        pair.step()
    pair.crash()
    while pair.store.compaction_step():
        pass
    for revision in range(pair.model.revision + 1):
        pair.read(pb.RangeRequest(key=b"\0", range_end=b"\0", revision=revision))
    pair.check_events()

    plain = Store(Backend())
    for request in pair.log:
        with suppress(StatusError):
            if isinstance(request, pb.TxnRequest):
                plain.txn(request)
            else:
                store_steps.compact(plain, request.revision)
    for summary in (View.digest, hash_history, hash_as_etcd, lambda view: list(view.records())):
        assert summary(pair.store.view()) == summary(plain.view()), "only the requests decide what a store holds"
    assert pair.store.history.live_bytes == plain.history.live_bytes

    store_steps.reclaim(pair.backend)
    assert len(pair.disk.list("store")) == len(pair.backend.history.segments), (
        "one for each but the last, and a manifest"
    )
