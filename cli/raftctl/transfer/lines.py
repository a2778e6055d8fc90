"""The format of an export: one line of JSON for each key, and a last line that describes them all.

docs/formats.md specifies it.
"""

import base64
import hashlib
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import starmap
from typing import Any, NamedTuple

from raftctl.failure import Failure
from raftctl.golang import name
from raftkv.admin.wording import plural
from raftkv.pb.rpc_pb2 import RangeResponse
from raftkv.system.text import InputError, decode

MAX_TTL = 9_000_000_000
"""Longest TTL in seconds that etcd grants."""
_REMEDY = "give a file that `raftctl export` has printed"
_ONE_AT_A_TIME = "import one export at a time"
_CONTROL_BYTE = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_PLAIN_BYTES = bytes(range(0x20, 0x7F)).translate(None, b'"\\')
"""The bytes that stand for themselves in a string of JSON."""
_PLAIN_LINE = re.compile(rb'\{"key":"([%b]+)","value":"([%b]*)"\}\n' % ((re.escape(_PLAIN_BYTES),) * 2))
"""The most common line, as `encode` writes it. Parsing it as JSON would take several times as long."""
_LEASE_ID = re.compile(r"-?[0-9a-f]{1,16}")


class Record(NamedTuple):
    """A key with its value and the ID of its lease at the source."""

    key: bytes
    value: bytes
    lease: int = 0
    ttl: int = 0
    """Seconds that the lease had left; 0: the key has no lease, or the lease has expired."""


class Summary(NamedTuple):
    """The last line of an export."""

    revision: int
    keys: int
    prefix: bytes


def encode(pages: Iterable[RangeResponse], ttls: Mapping[int, int], revision: int, prefix: bytes) -> Iterator[bytes]:
    """Yield the lines of an export, those of each page at once.

    Args:
        pages: the keys, sorted.
        ttls: the seconds that each lease has left. It needs the leases of a page only when that is encoded.
        revision, prefix: what was read.
    """
    count, digest = 0, hashlib.sha256()
    for page in pages:
        lines = []
        for kv in page.kvs:
            key, value, lease = kv.key, kv.value, kv.lease
            rest = b',"lease":"%016x","ttl":%d' % (lease, ttls[lease]) if lease else b""
            lines.append(b'{"key%b,"value%b%b}\n' % (_field(key), _field(value), rest))
            digest.update(_hashed(key, value))
        count += len(lines)
        yield b"".join(lines)
    fields = (revision, count, _field(prefix), digest.hexdigest().encode())
    yield b'{"revision":%d,"count":%d,"prefix%b,"sha256":"%b"}\n' % fields


def _field(data: bytes) -> bytes:
    """Return a field from the end of its name on, where `_base64` may follow. Encoding an object is much slower."""
    if not (special := data.translate(None, _PLAIN_BYTES)):
        return b'":"%b"' % data
    try:
        if not _CONTROL_BYTE.search(special):
            return b'":%b' % _ENCODER.encode(data.decode()).encode()
    except UnicodeDecodeError:
        pass
    return b'_base64":"%b"' % base64.b64encode(data)


def _hashed(key: bytes, value: bytes) -> bytes:
    return b"%b%b%b%b" % (len(key).to_bytes(8), key, len(value).to_bytes(8), value)


class Reader:
    """Reads and checks an export. Each iteration calls `lines` for all of its lines. `label` names it in errors."""

    def __init__(self, lines: Callable[[], Iterable[bytes]], label: str) -> None:
        self._lines = lines
        self._label = label
        self.summary = Summary(0, 0, b"")
        """The last line, once an iteration has reached it."""

    def __iter__(self) -> Iterator[Record]:
        """Yield the records in the order of their keys.

        Raises:
            Failure: a line is invalid, or the last line is missing or does not describe the others.
        """
        lines = enumerate(self._lines(), 1)
        first = last = b""
        count, digest = 0, hashlib.sha256()
        for number, line in lines:
            if (plain := _PLAIN_LINE.fullmatch(line)) and plain[1] > last:
                record = Record(plain[1], plain[2])
            elif not (text := self._text(number, line)):
                continue
            else:
                try:
                    fields = _parse(text)
                    if "count" in fields:
                        self.summary = _summary(fields, count, (first, last), digest.hexdigest())
                        if any(starmap(self._text, lines)):
                            raise ValueError(f"more lines follow the last line of the export: {_ONE_AT_A_TIME}")
                        return
                    record = _record(fields, last)
                except ValueError as error:
                    if not count and not text.lstrip().startswith("{"):
                        raise Failure(f"{self._label} is not an export: {_REMEDY}") from error
                    raise Failure(f"{self._label}, line {number}: {error}") from error
            first, last, count = first or record.key, record.key, count + 1
            digest.update(_hashed(last, record.value))
            yield record
        raise Failure(
            f"{self._label} is incomplete: it ends after {plural(count, 'key')}, without the line that has their "
            "count. Export the keys again"
        )

    def _text(self, number: int, line: bytes) -> str:
        """Return a decoded line; empty if it is blank."""
        try:
            text = decode(line, f"{self._label}, line {number},")
        except InputError as error:
            raise Failure(f"{error}, or {_REMEDY}") from error
        return "" if text.isspace() else text


def _parse(line: str) -> dict[str, Any]:
    try:
        fields = _DECODER.decode(line)
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, dict):
        problem = (
            "this is not a JSON object with unique fields" if line.endswith("\n") else "the file ends within this line"
        )
        raise ValueError(f"{problem}: export the keys again")
    return fields


def _unique(pairs: list[tuple[str, Any]]) -> dict[str, Any] | None:
    """Return the fields of an object, or None if a name is repeated: one of its values would be dropped."""
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else None


_ENCODER = json.JSONEncoder()
_DECODER = json.JSONDecoder(object_pairs_hook=_unique)


def _record(fields: dict[str, Any], previous_key: bytes) -> Record:
    key, value = _take_bytes(fields, "key"), _take_bytes(fields, "value")
    lease = ttl = 0
    if "lease" in fields:
        text = fields.pop("lease")
        if not (isinstance(text, str) and _LEASE_ID.fullmatch(text) and (lease := int(text, 16))):
            raise ValueError('"lease" must be a hexadecimal ID other than 0')
        if not -(2**63) <= lease < 2**63:
            raise ValueError('"lease" does not fit in 64 bits')
        ttl = _take_number(fields, "ttl", MAX_TTL)
    _refuse_rest(fields)
    if not key:
        raise ValueError("the key is empty")
    if key <= previous_key:
        raise ValueError(f"{name(key)} follows {name(previous_key)}: keys must be unique, and sorted by their bytes")
    return Record(key, value, lease, ttl)


def _summary(fields: dict[str, Any], count: int, bounds: tuple[bytes, bytes], digest: str) -> Summary:
    """Check the last line. `bounds` are the first and the last key."""
    revision, expected = (_take_number(fields, field, 2**63 - 1) for field in ("revision", "count"))
    prefix, expected_digest = _take_bytes(fields, "prefix"), fields.pop("sha256", digest)
    _refuse_rest(fields)
    if expected != count:
        raise ValueError(f"the count is {expected}, but the file has {plural(count, 'key')}: export them again")
    for key in bounds if count else ():
        if not key.startswith(prefix):
            raise ValueError(f"the key {name(key)} does not begin with the prefix {name(prefix)}")
    if expected_digest != digest:
        raise ValueError(
            'a key or a value has changed since the export. If you edited the file, remove "sha256" from this line'
        )
    return Summary(revision, count, prefix)


def _take_bytes(fields: dict[str, Any], field: str) -> bytes:
    is_text = field in fields
    text = fields.pop(field if is_text else f"{field}_base64", None)
    if not isinstance(text, str):
        raise ValueError(f'expected a string in "{field}" or "{field}_base64"')
    try:
        return text.encode() if is_text else base64.b64decode(text, validate=True)
    except ValueError:
        raise ValueError(f'"{field}" is not valid Unicode' if is_text else f'"{field}_base64" is not base64') from None


def _take_number(fields: dict[str, Any], field: str, maximum: int) -> int:
    number = fields.pop(field, None)
    if type(number) is not int or not 0 <= number <= maximum:
        raise ValueError(f'"{field}" must be a whole number from 0 to {maximum}')
    return number


def _refuse_rest(fields: dict[str, Any]) -> None:
    if fields:
        raise ValueError(f"unexpected field {json.dumps(next(iter(fields)))}")
