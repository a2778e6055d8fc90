"""Streamed ranges: bounded parts at one revision, whatever changes between them."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code, StatusError
from raftkv.store.mvcc import RangeStream, Store, validate
from tests.support.builders.store_steps import apply_delete, apply_put, open_backend
from tests.support.faults.recording_disk import RecordingDisk
from tests.unit.store.mvcc.streams import stream_parts

MAX_BYTES = 4096
ALL = pb.RangeRequest(key=b"\0", range_end=b"\0")


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    backend = open_backend(str(tmp_path))
    yield Store(backend)
    backend.close()


def fill(store: Store, count: int, *, size: int = 10, value: bytes = b"v") -> None:
    for number in range(count):
        apply_put(store, pb.PutRequest(key=b"k%05d" % number, value=value * size))


def key_values(store: Store, request: pb.RangeRequest) -> pb.RangeResponse:
    return merge(part.body for part in stream_parts(store, request, MAX_BYTES))


def merge(bodies: Iterator[bytes]) -> pb.RangeResponse:
    # Concatenated protobuf messages are merged when they are decoded.
    return pb.RangeResponse.FromString(b"".join(bodies))


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 1, 15, 16, 17, 1000])
@pytest.mark.parametrize("limit", [0, 1, 16, 999, 1000, 1001])
@pytest.mark.parametrize("keys_only", [False, True])
def test_the_parts_match_the_unary_response(store: Store, count: int, limit: int, keys_only: bool) -> None:
    fill(store, count)
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", limit=limit, keys_only=keys_only)
    assert key_values(store, request) == pb.RangeResponse.FromString(b"".join(store.range(request)))


def test_only_the_last_part_has_count_and_more(store: Store) -> None:
    fill(store, 300)
    *parts, last = stream_parts(store, pb.RangeRequest(key=b"\0", range_end=b"\0", limit=200), MAX_BYTES)
    assert parts
    for part in parts:
        response = pb.RangeResponse.FromString(part.body)
        assert (part.last, response.count, response.more) == (False, 0, False)
        assert response.kvs
    response = pb.RangeResponse.FromString(last.body)
    assert (last.last, response.count, response.more) == (True, 300, True)
    assert response.kvs


def test_count_only_returns_one_part(store: Store) -> None:
    fill(store, 300)
    [part] = stream_parts(store, pb.RangeRequest(key=b"\0", range_end=b"\0", limit=2, count_only=True), MAX_BYTES)
    assert pb.RangeResponse.FromString(part.body) == pb.RangeResponse(count=300)


def test_parts_grow_up_to_the_limit(store: Store) -> None:
    fill(store, 2000, size=100)
    sizes = [len(part.body) for part in stream_parts(store, ALL, MAX_BYTES)]
    assert sizes[0] < MAX_BYTES // 2 <= max(sizes)
    assert max(sizes[:-1]) <= MAX_BYTES


def test_a_large_value_gets_its_own_part(store: Store) -> None:
    fill(store, 5, size=3 * MAX_BYTES)
    parts = [pb.RangeResponse.FromString(part.body) for part in stream_parts(store, ALL, MAX_BYTES)]
    assert [len(part.kvs) for part in parts] == [1] * 5


def test_a_stream_does_not_show_writes_between_parts(store: Store) -> None:
    fill(store, 500)
    expected = pb.RangeResponse.FromString(b"".join(store.range(ALL)))
    stream = stream_parts(store, ALL, MAX_BYTES)
    bodies = [next(stream).body]
    for number in range(0, 500, 3):
        apply_delete(store, pb.DeleteRangeRequest(key=b"k%05d" % number))
        apply_put(store, pb.PutRequest(key=b"k%05d" % (number + 1), value=b"later"))
        apply_put(store, pb.PutRequest(key=b"k%05d-created later" % number, value=b"later"))
    for number in range(0, 500, 6):
        apply_put(store, pb.PutRequest(key=b"k%05d" % number, value=b"created again"))
    bodies += [part.body for part in stream]
    assert merge(iter(bodies)) == expected


def test_a_stream_survives_compaction_up_to_its_revision(store: Store) -> None:
    fill(store, 500)
    expected = pb.RangeResponse.FromString(b"".join(store.range(ALL)))
    stream = stream_parts(store, ALL, MAX_BYTES)
    bodies = [next(stream).body]
    pinned = store.revision
    fill(store, 500, value=b"later")
    store.compact(pinned)
    while store.compaction_step():
        pass
    bodies += [part.body for part in stream]
    assert merge(iter(bodies)) == expected


def test_compaction_beyond_its_revision_ends_a_stream(store: Store) -> None:
    fill(store, 500)
    stream = stream_parts(store, ALL, MAX_BYTES)
    next(stream)
    apply_put(store, pb.PutRequest(key=b"k", value=b"v"))
    store.compact(store.revision)
    with pytest.raises(errors.Compacted):
        list(stream)


def test_deleted_keys_count_towards_the_batch_limit(store: Store) -> None:
    fill(store, 3000)
    apply_delete(store, pb.DeleteRangeRequest(key=b"k", range_end=b"l"))
    apply_put(store, pb.PutRequest(key=b"z", value=b"v"))
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", revision=store.revision)
    assert len(list(RangeStream(store, request, MAX_BYTES).next_part())) < 10, "pages without a key are skipped"
    for number in range(0, 3000, 100):
        apply_put(store, pb.PutRequest(key=b"k%05d" % number))
    assert len(list(RangeStream(store, request, MAX_BYTES).next_part())) > 10
    [kv] = key_values(store, request).kvs
    assert kv.key == b"z"


def test_a_page_of_an_old_revision_reads_few_values() -> None:
    """The keys after the page are counted without reading them."""
    disk = RecordingDisk()
    store = Store(open_backend("store", disk))
    fill(store, 1000)
    pinned = store.revision
    fill(store, 1000, value=b"later")
    store.flush()
    response = pb.RangeResponse.FromString(
        b"".join(store.range(pb.RangeRequest(key=b"k00100", range_end=b"k00900", limit=10, revision=pinned)))
    )
    assert [kv.key for kv in response.kvs] == [b"k%05d" % number for number in range(100, 110)]
    assert {kv.value for kv in response.kvs} == {b"v" * 10}
    assert (response.count, response.more) == (800, True)
    assert disk.read_sizes == [pb.RangeResponse(kvs=response.kvs).ByteSize()]


@pytest.mark.parametrize("limit", range(1, 8))
def test_a_limit_at_an_old_revision_includes_keys_deleted_since(store: Store, limit: int) -> None:
    fill(store, 6)
    request = pb.RangeRequest(key=b"\0", range_end=b"\0", limit=limit, revision=store.revision)
    expected = pb.RangeResponse.FromString(b"".join(store.range(request)))
    for number in (0, 2, 4):
        apply_delete(store, pb.DeleteRangeRequest(key=b"k%05d" % number))
    assert key_values(store, request) == expected
    assert pb.RangeResponse.FromString(b"".join(store.range(request))) == expected


@pytest.mark.parametrize(
    ("fields", "word"),
    [
        ({"sort_order": "DESCEND"}, "sort"),
        ({"sort_order": "ASCEND", "sort_target": "MOD"}, "sort"),
        ({"min_mod_revision": 1}, "filters"),
        ({"max_create_revision": 1}, "filters"),
    ],
)
def test_streams_refuse_sorts_and_filters(fields: dict[str, str | int], word: str) -> None:
    with pytest.raises(StatusError, match=word) as refused:
        validate.check_range_stream(pb.RangeRequest(key=b"k", **fields))  # type: ignore[arg-type]
    assert refused.value.code is Code.UNIMPLEMENTED


def test_streams_accept_key_order() -> None:
    validate.check_range_stream(pb.RangeRequest(key=b"k", sort_order="ASCEND"))
    validate.check_range_stream(pb.RangeRequest(key=b"k", sort_target="VALUE"))


def test_keys_only_omits_just_the_value(store: Store) -> None:
    fill(store, 3)
    response = pb.RangeResponse.FromString(
        b"".join(store.range(pb.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)))
    )
    whole = pb.RangeResponse.FromString(b"".join(store.range(ALL)))
    for kv in whole.kvs:
        kv.value = b""
    assert response == whole
