"""Make the conditions `==` and `!=` compare decoded values, although the server compares bytes. Without I/O.

Another program may store an equal value as other bytes: a number with a newline, or JSON with other spacing. So a
transaction also reads the compared keys. If one has an equal value, its bytes become the operand of the next attempt.
Only the last attempt has an effect, and the server still evaluates all its conditions atomically.
"""

import contextlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from raftkv.client import codecs
from raftkv.client._core.operations import Txn, request_op
from raftkv.client._core.scope import Scope
from raftkv.pb.rpc_pb2 import Compare, RangeRequest, TxnRequest, TxnResponse


class _Comparison(NamedTuple):
    message: Compare
    """The condition within the request."""
    operand: bytes
    """The value that the program gave, as the codec encodes it."""
    codec: codecs.Codec[Any]
    nested: bool


class DecodedComparisons:
    """The attempts of one transaction. Send `request` and pass the response to `take`, until that has a result."""

    def __init__(self, txn: Txn[object], scope: Scope[Any]) -> None:
        self.request = txn.request(scope)
        self._comparisons = list(_find(txn, scope, self.request))
        self._guarded = False
        """Whether an outer transaction runs this one only if the compared keys are as they were read."""
        if not self._comparisons:
            return
        # Equal bytes are always equal values. So `==` can only fail wrongly, which is harmless if it leads to no write.
        self._guarded = any(one.nested or one.message.result != Compare.EQUAL for one in self._comparisons) or not all(
            operation.HasField("request_range") for operation in self.request.failure
        )
        self._keys = list(dict.fromkeys(one.message.key for one in self._comparisons))
        if self._guarded:
            unchanged = [Compare(key=key, target=Compare.MOD, mod_revision=0) for key in self._keys]
            self.request = TxnRequest(compare=unchanged, success=[request_op(self.request)])
            self._comparisons = list(_find(txn, scope, self.request.success[0].request_txn))
        self.request.failure.extend(request_op(RangeRequest(key=key)) for key in self._keys)

    def take(self, response: TxnResponse) -> TxnResponse | None:
        """Return the response to the program's transaction; None: nothing was written, and `request` is updated."""
        if not self._comparisons or response.succeeded:
            return response.responses[0].response_txn if self._guarded else response
        reads = response.responses[-len(self._keys) :]
        found = {kv.key: kv for read in reads for kv in read.response_range.kvs}
        changed, all_equal = False, True
        for message, operand, codec, _ in self._comparisons:
            kv = found.get(message.key)
            if kv is not None and _equal(codec, kv.value, operand):
                changed |= message.value != kv.value
                message.value = kv.value
            else:
                message.value, all_equal = operand, False
        if self._guarded:
            for unchanged in self.request.compare:
                unchanged.mod_revision = found[unchanged.key].mod_revision if unchanged.key in found else 0
        elif not (changed and all_equal):
            del response.responses[-len(self._keys) :]
            return response
        return None


def _find(txn: Txn[object], scope: Scope[Any], request: TxnRequest, *, nested: bool = False) -> Iterator[_Comparison]:
    """Yield the conditions of a transaction for which equal values may have different bytes."""
    for index, condition in enumerate(txn.when):
        if condition.field.name == "value" and condition.result in (Compare.EQUAL, Compare.NOT_EQUAL):
            codec, message = condition.scope(scope).codec, request.compare[index]
            if codec is not codecs.BYTES and codec is not codecs.TEXT and not message.range_end:
                yield _Comparison(message, message.value, codec, nested)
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


def _same(first: object, second: object) -> bool:
    """Return `first == second`, except that `True` is not 1, as in JSON."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(_same(first[name], second[name]) for name in first)
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(map(_same, first, second))
    return isinstance(first, bool) == isinstance(second, bool) and bool(first == second)
