"""Reads in steps show one revision, whatever changes between the steps."""

import contextlib
import random
from collections.abc import Callable

import pytest

from raftkv import errors
from raftkv.load.tasks import Task, finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.status import StatusError
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store, StoreReplacedError, TxnExecutor, validate
from tests.support.builders.store_steps import apply_put, open_backend
from tests.support.faults.recording_disk import RecordingDisk
from tests.unit.store.mvcc.model import Model, ModelError
from tests.unit.store.mvcc.requests import Requests

ALL = pb.RangeRequest(key=b"\0", range_end=b"\0")


@pytest.fixture
def store() -> Store:
    return Store(Backend())


def fill(store: Store, count: int, value: bytes = b"v") -> None:
    for number in range(count):
        apply_put(store, pb.PutRequest(key=b"k%04d" % number, value=value))


def cost(task: Task[None]) -> int:
    """Run a task and its jobs, and return its total cost."""
    return sum(step if isinstance(step, int) else step() or 0 for step in task)


class Pair:
    """A store that reads a few keys per step, and a model that reads at once."""

    def __init__(self, seed: int) -> None:
        self.store = Store(Backend(), batch_keys=(1, 2, 5)[seed % 3])
        self.model, self.requests = Model(), Requests(seed)
        self.rng = random.Random(seed)

    def change(self) -> None:
        """Write, or compact and remove as much history as the store allows."""
        rng, store = self.rng, self.store
        key = rng.choice((b"a", b"b", b"c")) + b"%d" % rng.randrange(8)
        if rng.random() < 0.1 and store.compacted_revision < store.revision:
            revision = rng.choice((store.revision, rng.randint(max(1, store.compacted_revision + 1), store.revision)))
            store.compact(revision)
            self.model.compact(revision)
        else:
            ops = [
                pb.RequestOp(request_put=pb.PutRequest(key=key + end, value=rng.randbytes(1))) for end in (b"", b"+")
            ]
            if rng.random() < 0.3:
                ops = [pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=key + b"~"))]
            request = pb.TxnRequest(success=ops[: rng.randint(1, 2)])
            store.txn(request)
            self.model.txn(request)
        store.compaction_step(rng.choice((0, 3, 1000)))
        self.requests.revision = store.revision

    def interleaved(self, task: Task[None]) -> None:
        for _ in task:
            for _ in range(self.rng.randrange(3)):
                self.change()

    def range(self, request: pb.RangeRequest) -> pb.RangeResponse:
        response = ChunkedMessage()
        self.interleaved(self.store.read_range(request, response))
        return pb.RangeResponse.FromString(b"".join(response))

    def txn(self, request: pb.TxnRequest) -> pb.TxnResponse:
        response, txn = ChunkedMessage(), TxnExecutor(self.store)
        if finish(validate.check_txn(request, 128)).read_only:
            self.interleaved(txn.read(request, response))
        else:
            finish(txn.write(request))
            self.interleaved(txn.respond(response))
        return pb.TxnResponse.FromString(b"".join(response))


def outcome(function: Callable[..., object], request: object) -> object:
    try:
        return function(request)
    except ModelError as error:
        return str(error)
    except StatusError as error:
        return type(error).__name__


def without_writes(request: pb.TxnRequest, requests: Requests) -> pb.TxnRequest:
    for op in (*request.success, *request.failure):
        if op.HasField("request_txn"):
            without_writes(op.request_txn, requests)
        else:
            op.request_range.CopyFrom(requests.range())
    return request


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_reads_of_every_shape_do_not_show_changes_between_steps(seed: int) -> None:
    pair = Pair(seed)
    requests = pair.requests
    for _ in range(150):
        pair.change()
        request = requests.range()
        assert outcome(pair.model.range, request) == outcome(pair.range, request), request
        txn = without_writes(requests.txn(), requests) if requests.chance(0.4) else requests.txn()
        with contextlib.suppress(errors.DuplicateKey, errors.LeaseProvided):
            finish(validate.check_txn(txn, 128))
            assert outcome(pair.model.txn, txn) == outcome(pair.txn, txn), txn
    assert not pair.store._readers


def test_large_values_end_a_batch_early(store: Store) -> None:
    fill(store, 10, bytes(400_000))
    response = ChunkedMessage()
    sizes = [response.bytes for _ in store.read_range(ALL, response)]
    assert sorted({size // 400_000 for size in sizes}) == [0, 3, 6, 9]
    assert [kv.key for kv in pb.RangeResponse.FromString(b"".join(response)).kvs] == [b"k%04d" % n for n in range(10)]


@pytest.mark.slow
@pytest.mark.parametrize("order", ["NONE", "ASCEND", "DESCEND"])
@pytest.mark.parametrize("limit", [1, 10, 700])
def test_sorting_by_key_reads_only_the_values_within_the_limit(order: str, limit: int) -> None:
    disk = RecordingDisk()
    store = Store(open_backend("store", disk))
    fill(store, 5000)
    store.flush()
    response = ChunkedMessage()
    request = pb.RangeRequest(key=b"k", range_end=b"l", limit=limit, sort_order=order)
    assert cost(store.read_range(request, response)) < 7 * limit + 100, "the other keys are not even looked at"
    found = pb.RangeResponse.FromString(b"".join(response))
    assert sum(disk.read_sizes) == pb.RangeResponse(kvs=found.kvs).ByteSize()
    assert [kv.key for kv in found.kvs] == sorted((b"k%04d" % n for n in range(5000)), reverse=order == "DESCEND")[
        :limit
    ]
    assert (found.count, found.more) == (5000, True)


def test_a_read_notices_that_the_store_is_replaced(store: Store) -> None:
    fill(store, 1000)
    other = Store(Backend())
    fill(other, 2000, b"other")
    task = store.read_range(ALL, ChunkedMessage())
    next(task)
    store.replace(other)
    with pytest.raises(StoreReplacedError):
        finish(task)


def test_compaction_waits_only_for_reads_that_started_before_it(store: Store) -> None:
    fill(store, 10)
    earlier = store.read_range(ALL, ChunkedMessage())
    next(earlier)
    fill(store, 10)
    store.compact(store.revision)
    later = store.read_range(ALL, ChunkedMessage())
    next(later)
    assert store.compaction_step(1000)
    assert not store.counts.compacted
    earlier.close()
    assert not store.compaction_step(1000)
    assert store.counts.compacted
    later.close()


def test_versions_replaced_during_a_read_cost_little_more(store: Store) -> None:
    fill(store, 1000)
    task = store.read_range(ALL, ChunkedMessage())
    next(task)
    fill(store, 1000, b"later")
    assert cost(task) < 10_000
