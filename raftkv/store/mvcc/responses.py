"""The parts of responses that consist of stored versions, read by cooperative tasks."""

from collections.abc import Sequence
from typing import Final

from raftkv.load.policy import UNRESERVED_BYTES
from raftkv.load.tasks import BATCH_ITEMS, BYTES_PER_UNIT, LARGE, Task, reserve
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.status import Code, StatusError
from raftkv.protocol.wire import field_tag, int_field
from raftkv.store.engine import RecordHistory
from raftkv.store.mvcc import encoding as enc
from raftkv.store.mvcc.file_order import FileOrder
from raftkv.store.mvcc.view import ReadView

_DELETE_DELETED: Final = field_tag(rpc_pb2.DeleteRangeResponse, "deleted")
_DELETE_PREV_KVS: Final = field_tag(rpc_pb2.DeleteRangeResponse, "prev_kvs")

LARGE_KEYS: Final = 2_000
"""Number of small keys above which a response is large."""
MAX_RESPONSE_BYTES = (1 << 31) - 1
"""Size of the largest message that gRPC and protobuf allow."""
VERSION_BYTES: Final = 64
"""Memory of a version in a response, besides its encoded bytes."""
KEY_ONLY_BYTES: Final = 56
"""Maximum size of an encoded version without a value, besides its key."""
_SORTED_VERSIONS: Final = 32
"""Number of versions from which reading them in the order of the files is worth sorting them."""


def collect(view: ReadView, cost: int) -> Task[None]:
    """Add `cost` to what a request holds for its response, and yield `LARGE` when that first exceeds `LARGE_KEYS`."""
    if view.collected <= LARGE_KEYS:
        view.collected += cost
        if view.collected > LARGE_KEYS:
            yield LARGE


def allocate(view: ReadView, size: int) -> int:
    """Count memory that a request is about to use. Return the marker to yield first, or 0 while it needs little."""
    view.unreserved += size
    if view.unreserved <= UNRESERVED_BYTES:
        return 0
    size, view.unreserved = view.unreserved, 0
    return reserve(size)


def append_versions(
    view: ReadView, numbers: Sequence[int], response: ChunkedMessage, *, keys_only: bool = False, tag: bytes = enc.KV
) -> Task[None]:
    """Read stored versions and append them to a response as KeyValues.

    Args:
        numbers: the record numbers of the versions, in the order of the response.
        keys_only: whether to omit the values, which avoids reading the disk.
        tag: the protobuf tag of the response's field. It is ignored with `keys_only`.

    Raises:
        StatusError: RESOURCE_EXHAUSTED if no message can hold them. Nothing was read then.
        StoreDamaged: a version cannot be read, or fails its checksum.
    """
    size = 0
    if keys_only:
        for start in range(0, len(numbers), BATCH_ITEMS):
            size += view.history.key_bytes(numbers[start : start + BATCH_ITEMS])
            if start:
                yield BATCH_ITEMS // 2
        size += (KEY_ONLY_BYTES + VERSION_BYTES) * len(numbers)
        if view.dry_run:
            view.response_bytes += size
            return
        if marker := allocate(view, size):
            yield marker
        for start in range(0, len(numbers), BATCH_ITEMS):
            keys = [without_value(view.history, number) for number in numbers[start : start + BATCH_ITEMS]]
            response.add(keys)
            yield 2 * len(keys)
        return
    for start in range(0, len(numbers), BATCH_ITEMS):
        batch = numbers[start : start + BATCH_ITEMS]
        size += view.history.value_bytes(batch)
        yield len(batch)
    if view.dry_run:
        view.response_bytes += size + VERSION_BYTES * len(numbers)
        return
    count_response(view, size)
    yield from collect(view, size // BYTES_PER_UNIT)
    if marker := allocate(view, size + VERSION_BYTES * len(numbers)):
        yield marker
    if len(numbers) >= _SORTED_VERSIONS:
        yield from _append_in_file_order(view, numbers, response, tag)
        return
    done = 0
    while done < len(numbers):
        some = yield from view.history.read_some(numbers, done)
        done += len(some)
        response.add(_with_tag(some, tag))


def _append_in_file_order(view: ReadView, numbers: Sequence[int], response: ChunkedMessage, tag: bytes) -> Task[None]:
    order = FileOrder(view)
    parts: list[list[bytes]] = []
    for start in range(0, len(numbers), BATCH_ITEMS):
        batch = numbers[start : start + BATCH_ITEMS]
        order.add(batch)
        parts.append([b""] * len(batch))
        yield 1 + len(batch) // 4
    while order.waiting:
        places, _numbers, some = yield from order.read_some()
        for at, encoded_kv in enumerate(_with_tag(some, tag)):
            place = places[at]
            parts[place // BATCH_ITEMS][place % BATCH_ITEMS] = encoded_kv
    for part in parts:
        response.add(part)
        yield 1 + len(part) // 16


def _with_tag(encoded_kvs: list[bytes], tag: bytes) -> list[bytes]:
    return encoded_kvs if tag == enc.KV else [tag + encoded_kv[1:] for encoded_kv in encoded_kvs]


def count_response(view: ReadView, size: int) -> None:
    """Add the size of stored versions (bytes) to that of a request's response.

    Raises:
        StatusError: RESOURCE_EXHAUSTED if no message can hold it.
    """
    view.response_bytes += size
    if view.response_bytes > MAX_RESPONSE_BYTES:
        raise StatusError(
            Code.RESOURCE_EXHAUSTED,
            f"raftkv: the response would have {view.response_bytes} bytes, more than a gRPC message can hold: "
            "read the keys in pages, with a limit",
        )


def without_value(history: RecordHistory, number: int) -> bytes:
    """Return an encoded version with an empty value. This does not read the disk."""
    segment, row = history.find(number)
    key, create, version, lease = segment.fields(row)
    return enc.encode_kv(key, create, segment.mod_revision[row], version, b"", lease)


def append_put(view: ReadView, request: rpc_pb2.PutRequest, number: int, response: ChunkedMessage) -> Task[None]:
    """Append the body of the PutResponse for an applied put. Errors are those of `append_versions`.

    Args:
        view: the open view to read the previous version from.
        request: the put. Without `prev_kv`, the body is empty.
        number: number of the record that the put wrote.
    """
    if request.prev_kv and (previous := view.history.column("previous", [number])[0]) > 0:
        yield from append_versions(view, [previous], response)


def deleted_field(count: int) -> bytes:
    """Return the body of a DeleteRangeResponse without previous values."""
    return int_field(_DELETE_DELETED, count)


def append_deletion(
    view: ReadView, request: rpc_pb2.DeleteRangeRequest, first: int, end: int, response: ChunkedMessage
) -> Task[None]:
    """Append the body of the DeleteRangeResponse for an applied deletion.

    Errors are those of `append_versions`.

    Args:
        view: the open view to read the previous versions from.
        first: number of the first record that it wrote.
        end: `first` plus the number of deleted keys.
    """
    response.add([deleted_field(end - first)])
    if request.prev_kv:
        yield from collect(view, end - first)
        previous: list[int] = []
        while first < end:
            segment, low, high = view.history.run(first, min(end, first + 8 * BATCH_ITEMS))
            previous += segment.previous[low:high]
            first += high - low
            yield 1 + (high - low) // 8
        yield from append_versions(view, previous, response, tag=_DELETE_PREV_KVS)
