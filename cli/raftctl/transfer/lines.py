"""The format of an export: one line of JSON for each key, and a last line that describes them all.

docs/reference/formats.md specifies it.
"""

import base64
import hashlib
import json
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

from raftctl.failure import Failure
from raftctl.golang import name
from raftkv.admin.wording import plural
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.system.text import InputError, decode

MAX_TTL = 9_000_000_000
"""Longest TTL in seconds that etcd grants."""
_REMEDY = "give a file that `raftctl export` has printed"
_CONTROL_BYTE = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]")
_LEASE_ID = re.compile(r"-?[0-9a-f]{1,16}")


class Record(NamedTuple):
    """A key with its value and the ID of its lease at the source."""

    kv: KeyValue
    ttl: int = 0
    """Seconds that the lease had left; 0: the key has no lease, or the lease has expired."""


class Summary(NamedTuple):
    """The last line of an export."""

    revision: int
    keys: int
    prefix: bytes


def encode(records: Iterable[Record], revision: int, prefix: bytes) -> Iterator[bytes]:
    """Yield the lines of an export, with their line feeds. `records` are sorted by key."""
    count, digest = 0, hashlib.sha256()
    for kv, ttl in records:
        lease = {"lease": f"{kv.lease:016x}", "ttl": ttl} if kv.lease else {}
        yield _line(_field("key", kv.key) | _field("value", kv.value) | lease)
        digest.update(_hashed(kv))
        count += 1
    yield _line({"revision": revision, "count": count, **_field("prefix", prefix), "sha256": digest.hexdigest()})


def _line(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields, separators=(",", ":")).encode() + b"\n"


def _field(field: str, data: bytes) -> dict[str, Any]:
    try:
        if not _CONTROL_BYTE.search(data):
            return {field: data.decode()}
    except UnicodeDecodeError:
        pass
    return {f"{field}_base64": base64.b64encode(data).decode()}


def _hashed(kv: KeyValue) -> bytes:
    return b"".join(len(data).to_bytes(8) + data for data in (kv.key, kv.value))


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
        lines = self._texts()
        first = last = b""
        count, digest = 0, hashlib.sha256()
        for number, line in lines:
            try:
                fields = _parse(line)
                if "count" in fields:
                    self.summary = _summary(fields, count, (first, last), digest.hexdigest())
                    if any(lines):
                        raise ValueError("more lines follow the last line of the export: import one export at a time")
                    return
                record = _record(fields, last)
            except ValueError as error:
                if not count and not line.lstrip().startswith("{"):
                    raise Failure(f"{self._label} is not an export: {_REMEDY}") from error
                raise Failure(f"{self._label}, line {number}: {error}") from error
            first, last, count = first or record.kv.key, record.kv.key, count + 1
            digest.update(_hashed(record.kv))
            yield record
        raise Failure(
            f"{self._label} is incomplete: it ends after {plural(count, 'key')}, without the line that has their "
            "count. Export the keys again"
        )

    def _texts(self) -> Iterator[tuple[int, str]]:
        """Yield the lines that are not blank, each after its number."""
        for number, line in enumerate(self._lines(), 1):
            try:
                text = decode(line, f"{self._label}, line {number},")
            except InputError as error:
                raise Failure(f"{error}, or {_REMEDY}") from error
            if text and not text.isspace():
                yield number, text


def _parse(line: str) -> dict[str, Any]:
    try:
        fields = _DECODER.decode(line)
    except (ValueError, RecursionError):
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


_DECODER = json.JSONDecoder(object_pairs_hook=_unique)


def _record(fields: dict[str, Any], previous_key: bytes) -> Record:
    kv = KeyValue(key=_take_bytes(fields, "key"), value=_take_bytes(fields, "value"))
    ttl = 0
    if "lease" in fields:
        lease = fields.pop("lease")
        if not (isinstance(lease, str) and _LEASE_ID.fullmatch(lease) and int(lease, 16)):
            raise ValueError('"lease" must be a hexadecimal ID other than 0')
        kv.lease, ttl = int(lease, 16), _take_number(fields, "ttl", MAX_TTL)
    _refuse_rest(fields)
    if not kv.key:
        raise ValueError("the key is empty")
    if kv.key <= previous_key:
        raise ValueError(f"{name(kv.key)} follows {name(previous_key)}: keys must be unique, and sorted by their bytes")
    return Record(kv, ttl)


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
