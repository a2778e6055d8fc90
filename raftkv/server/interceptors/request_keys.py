"""Finds the keys in an encoded request. Decoding a huge request would stall the event loop, and copy its values."""

from contextlib import suppress
from typing import Final

from raftkv.protocol.wire import LENGTH_DELIMITED, VARINT, decode_varint, split_tag

MAX_KEY_BYTES: Final = 128
"""Length at which a key is cut."""
MAX_FIELDS: Final = 400
"""Maximum fields read of one message: enough for a transaction with 128 compares and 128 operations per branch."""
COMPARE: Final = 1
SUCCESS: Final = 2
FAILURE: Final = 3
"""Field numbers of a TxnRequest."""
_RANGE: Final = 1
_TXN: Final = 4
"""Field numbers of a RequestOp."""
_MAX_DEPTH: Final = 3


def _fields(message: memoryview, max_fields: int) -> list[tuple[int, memoryview]]:
    """Return the numbers and contents of the first fields that hold bytes or messages, up to any malformed part."""
    found: list[tuple[int, memoryview]] = []
    at = 0
    with suppress(IndexError):
        while at < len(message) and (max_fields := max_fields - 1) >= 0:
            # The slice ends a malformed integer, which could otherwise be as long as the request.
            head = bytes(message[at : at + 12])
            tag, used = decode_varint(head, 0)
            size, used = decode_varint(head, used)
            number, wire_type = split_tag(tag)
            at += used
            if wire_type == LENGTH_DELIMITED and at + size <= len(message):
                found.append((number, message[at : at + size]))
                at += size
            elif wire_type != VARINT:
                break
    return found


def key_at(message: memoryview, numbers: tuple[int, ...]) -> bytes:
    """Return the beginning of the key to which these field numbers lead; empty if there is none."""
    for wanted in numbers:
        message = dict(_fields(message, 8)).get(wanted, message[:0])
    return bytes(message[:MAX_KEY_BYTES]) if numbers else b""


def operations(txn: memoryview, branch: int, *, only_writes: bool = False) -> list[tuple[int, memoryview]]:
    """Return the field number and the request of each operation in a branch. A nested transaction may write."""
    found = [one for number, operation in _fields(txn, MAX_FIELDS) if number == branch for one in _fields(operation, 1)]
    return [(kind, request) for kind, request in found if not (only_writes and kind == _RANGE)]


def is_too_long(txn: memoryview) -> bool:
    """Return whether `operations` may have missed some."""
    return len(_fields(txn, MAX_FIELDS)) == MAX_FIELDS


def operation_key(kind: int, request: memoryview, depth: int = 0) -> bytes:
    """Return the key of one of the `operations`; of a nested transaction, its `first_key`."""
    return first_key(request, depth + 1) if kind == _TXN else key_at(request, (1,))


def first_key(txn: memoryview, depth: int = 0) -> bytes:
    """Return the key of the first compare or operation of a transaction; empty if there is none."""
    for number, part in _fields(txn, 1) if depth <= _MAX_DEPTH else []:
        if number == COMPARE:
            return key_at(part, (3,))
        for kind, request in _fields(part, 1):
            return operation_key(kind, request, depth)
    return b""
