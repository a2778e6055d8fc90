"""Make the conditions `==` and `!=` compare decoded values, although the server compares bytes. Without I/O.

Another program may store an equal value as other bytes: a number with a newline, or JSON with other spacing. So a
transaction also reads the compared keys. If one has an equal value, its bytes become the operand of the next attempt.
Only the last attempt has an effect, and the server still evaluates all its conditions atomically.

The additions must not make a transaction fail. If the server's limits leave no room for them, or if a key changes
constantly, the transaction runs without them, after the reads. It then misses an equal value only if that is written as
other bytes in between.
"""

import contextlib
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from raftkv.client import codecs
from raftkv.client._core.operations import Txn, request_op, spare_levels
from raftkv.client._core.scope import Scope
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import Compare, RangeRequest, RequestOp, ResponseOp, TxnRequest, TxnResponse

MAX_CONFLICTS = 3
"""Number of conflicts after which values that always had the codec's own encoding are compared as bytes."""


class _Comparison(NamedTuple):
    message: Compare
    """The condition within the request."""
    operand: bytes
    """The value that the program gave, as the codec encodes it."""
    codec: codecs.Codec[Any]
    nested: bool
    siblings: int
    """Number of conditions in its list."""


class DecodedComparisons:
    """The attempts of one transaction. Send `request` and pass the response to `take`, until that has a result."""

    def __init__(self, txn: Txn[object], scope: Scope[Any]) -> None:
        self.request = txn.request(scope)
        self.conflicts = 0
        """Number of attempts that failed because a key had changed since it was read."""
        self.is_fresh = False
        """Whether `request` should be sent without a pause. After a pause, it serves mainly to read the keys again."""
        self._txn, self._scope = txn, scope
        self._comparisons = list(_find(txn, scope, self.request))
        self._guarded = False
        """Whether an outer transaction runs this one only if the compared keys are as they were read."""
        if not self._comparisons:
            return
        self._keys = list(dict.fromkeys(one.message.key for one in self._comparisons))
        self._found: dict[bytes, KeyValue] = {}
        self._unread: list[TxnRequest] = []
        """The reads that precede a transaction which has no room for them, beginning with `request`."""
        self._has_other_bytes = False
        """Whether a value was read that the codec would have encoded differently."""
        # Equal bytes are always equal values. So `==` can only fail wrongly, which is harmless if it leads to no write.
        self._guarded = any(one.nested or one.message.result != Compare.EQUAL for one in self._comparisons) or not all(
            operation.HasField("request_range") for operation in self.request.failure
        )
        # The guard takes one level, and a fence another.
        if self._guarded and spare_levels(txn) < 2:
            self.make_room()
            return
        if self._guarded:
            unchanged = [Compare(key=key, target=Compare.MOD, mod_revision=0) for key in self._keys]
            self.request = TxnRequest(compare=unchanged, success=[request_op(self.request)])
            self._comparisons = list(_find(txn, scope, self.request.success[0].request_txn))
        self.request.failure.extend(_reads(self._keys))

    def make_room(self) -> bool:
        """Move the reads to requests of their own, if they do not fit. Return False if that cannot help."""
        if not self._comparisons or self._unread:
            return False
        # The server accepts at least as many operations as the program's transaction has conditions in one list.
        size = max(one.siblings for one in self._comparisons)
        parts = (self._keys[start : start + size] for start in range(0, len(self._keys), size))
        self._unread = [TxnRequest(success=_reads(keys)) for keys in parts]
        self.request, self._found, self.is_fresh = self._unread[0], {}, True
        return True

    def take(self, response: TxnResponse) -> TxnResponse | None:
        """Return the response to the program's transaction; None: nothing was written, and `request` is updated."""
        if not self._comparisons:
            return response
        if self._unread:
            self._found |= _by_key(response.responses)
            del self._unread[0]
            if self._unread:
                self.request = self._unread[0]
            else:
                self._drop_additions()
            return None
        if response.succeeded:
            return response.responses[0].response_txn if self._guarded else response
        self._found = _by_key(response.responses[-len(self._keys) :])
        may_succeed = self._adopt_bytes()
        if not self._guarded and not may_succeed:
            del response.responses[-len(self._keys) :]
            return response
        self.conflicts += self.is_fresh
        self.is_fresh = not self.is_fresh
        if self._guarded:
            self._renew_guard()
        return None

    def _adopt_bytes(self) -> bool:
        """Make the bytes of equal values the operands. Return whether that changes one, and all values are equal."""
        changed, all_equal = False, True
        for one in self._comparisons:
            kv = self._found.get(one.message.key)
            if kv is not None and _equal(one.codec, kv.value, one.operand):
                changed |= one.message.value != kv.value
                one.message.value = kv.value
            else:
                one.message.value, all_equal = one.operand, False
        return changed and all_equal

    def _renew_guard(self) -> None:
        found = self._found
        for unchanged in self.request.compare:
            unchanged.mod_revision = found[unchanged.key].mod_revision if unchanged.key in found else 0
        self._has_other_bytes = self._has_other_bytes or any(
            one.message.key in found and not _is_own(one.codec, found[one.message.key].value)
            for one in self._comparisons
        )
        # The guard would never hold for a key that is written all the time. Its writers evidently use the same codec.
        if self.conflicts >= MAX_CONFLICTS and not self._has_other_bytes:
            self._drop_additions()

    def _drop_additions(self) -> None:
        """Make the program's own transaction the last attempt, with the bytes that were read."""
        self.request, self._guarded, self.is_fresh = self._txn.request(self._scope), False, True
        self._comparisons = list(_find(self._txn, self._scope, self.request))
        self._adopt_bytes()
        self._comparisons = []


def _reads(keys: list[bytes]) -> list[RequestOp]:
    return [request_op(RangeRequest(key=key)) for key in keys]


def _by_key(reads: Iterable[ResponseOp]) -> dict[bytes, KeyValue]:
    return {kv.key: kv for read in reads for kv in read.response_range.kvs}


def _find(txn: Txn[object], scope: Scope[Any], request: TxnRequest, *, nested: bool = False) -> Iterator[_Comparison]:
    """Yield the conditions of a transaction for which equal values may have different bytes."""
    for index, condition in enumerate(txn.when):
        if condition.field.name == "value" and condition.result in (Compare.EQUAL, Compare.NOT_EQUAL):
            codec, message = condition.scope(scope).codec, request.compare[index]
            if codec is not codecs.BYTES and codec is not codecs.TEXT and not message.range_end:
                yield _Comparison(message, message.value, codec, nested, len(txn.when))
    for operations, branch in ((txn.then, request.success), (txn.otherwise, request.failure)):
        for index, operation in enumerate(operations):
            if isinstance(operation, Txn):
                yield from _find(operation, scope, branch[index].request_txn, nested=True)


def _equal(codec: codecs.Codec[Any], stored: bytes, operand: bytes) -> bool:
    """Return whether two encoded values are equal. One that the codec rejects equals only the same bytes."""
    if stored == operand:
        return True
    with contextlib.suppress(Exception):
        value = codec.decode(stored)
        # Either test can miss: a class may lack `__eq__`, and a codec may encode one value in several ways.
        return codec.encode(value) == operand or _same(value, codec.decode(operand))
    return False


def _is_own(codec: codecs.Codec[Any], stored: bytes) -> bool:
    """Return False if the codec would encode a stored value differently."""
    with contextlib.suppress(Exception):
        return codec.encode(codec.decode(stored)) == stored
    return True


def _same(first: object, second: object) -> bool:
    """Return `first == second`, except that `True` is not 1, as in JSON."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(_same(first[name], second[name]) for name in first)
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(_same, first, second, strict=True))
    return isinstance(first, bool) == isinstance(second, bool) and bool(first == second)
