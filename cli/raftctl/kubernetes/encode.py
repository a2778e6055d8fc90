"""Encoding of objects from YAML to the bytes that the API server stores.

Only names and types of fields are checked. Validation, defaults and conversions remain the API server's task.
"""

import base64
import binascii
import contextlib
import copy
import json
import re
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from raftctl.golang import JSON_ESCAPES
from raftctl.kubernetes import cbor
from raftctl.kubernetes.compression import FRAME, compress, decompress
from raftctl.kubernetes.numbers import is_same_number, to_json
from raftctl.kubernetes.objects import (
    CLAIM_KIND,
    EPOCH,
    META,
    PROTOBUF,
    Json,
    claim_templates,
    decode,
    has_invalid_text,
    parse,
)
from raftctl.kubernetes.quantity import canonical
from raftctl.kubernetes.schema import Field, fields, message_class
from raftkv.system.yaml_reader import without_surrogates

_PATH_CHARACTERS = 1000
"""Maximum length of a path. Each value has a copy of its parent's."""


def encode(shown: Json, stored: bytes) -> bytes:
    """Return an object, as `decode` shows it, in the form in which the store holds it.

    `shown` is the changed object, whose metadata.resourceVersion is left out. `stored` is the current value: the result
    has the same encoding, compression and kind, and for protobuf the same API version and no unknown fields.

    Raises:
        ValueError: a field is unknown or has a wrong type, or text of `stored` that is not UTF-8 would change.
        NotAnObject: `stored` is protobuf of a kind that is not built in.
    """
    metadata = {name: value for name, value in shown["metadata"].items() if name != "resourceVersion"}
    shown = shown | {"metadata": metadata}
    current = decode(plain := decompress(stored))
    kept = _with_stored_forms(shown, current)
    if plain.startswith(PROTOBUF):
        value = _protobuf(kept, plain)
    else:
        _check_fields(shown, current)
        value = cbor.dump(kept) if plain.startswith(cbor.CBOR) else _json(kept) + b"\n"
    if "\ufffd" in str(shown) and has_invalid_text(plain):
        raise ValueError("the stored object has text that is not UTF-8, which would change: replace each U+FFFD")
    return compress(value) if stored.startswith(FRAME) else value


def check_metadata(metadata: object) -> None:
    """Check the types of an object's metadata. Unknown fields are accepted, because the API server ignores them.

    Raises:
        ValueError: a field has a wrong type.
    """
    _fill(message_class(META, "ObjectMeta")(), metadata, _Path("metadata", []))


@dataclass(frozen=True, slots=True)
class _Path:
    """The position of a value in an object, such as spec.ports[0].name."""

    text: str
    unknown: list[str]
    """Paths of the unknown fields that were found in the whole object."""

    def __str__(self) -> str:
        return self.text

    def field(self, name: str) -> _Path:
        name = name if name.isprintable() else repr(name)
        return _Path((f"{self.text}.{name}" if self.text else name)[-_PATH_CHARACTERS:], self.unknown)

    def item(self, number: int) -> _Path:
        return _Path(f"{self.text}[{number}]", self.unknown)


def _with_stored_forms(shown: Any, stored: Any) -> Any:
    """Return `shown` with the stored form of each unchanged value. YAML shows 1.0 as 1, for example."""
    if isinstance(shown, dict) and isinstance(stored, dict):
        return {name: _with_stored_forms(value, stored.get(name)) for name, value in shown.items()}
    if isinstance(shown, list) and isinstance(stored, list):
        return [*map(_with_stored_forms, shown, stored, strict=False), *shown[len(stored) :]]
    if isinstance(stored, str):
        return stored if shown == without_surrogates(stored) else shown
    return stored if is_same_number(shown, stored) else shown


def _protobuf(shown: Json, stored: bytes) -> bytes:
    wrapper, message = parse(stored)
    message.Clear()
    _fill_known(message, shown, set())
    wrapper.raw = message.SerializeToString(deterministic=True)
    written: bytes = wrapper.SerializeToString()
    return PROTOBUF + written


def _check_fields(shown: Json, current: Json) -> None:
    """Check an object that is not stored as protobuf, if its kind is built in, as a CustomResourceDefinition is.

    Unknown fields that the stored object has are accepted, because they can be newer and are not lost.
    """
    try:
        kind = message_class(str(shown["apiVersion"]), str(shown["kind"]))
    except KeyError:
        return
    stored = _Path("", [])
    # Ignore errors in the stored object: the user may be editing it to correct them.
    with contextlib.suppress(ValueError, RecursionError):
        _fill_object(kind(), current, stored)
    _fill_known(kind(), shown, set(map(_without_indices, stored.unknown)))


def _fill_known(message: Any, shown: Json, accepted: set[str]) -> None:
    """Fill a protobuf message from an object, and refuse unknown fields.

    Raises:
        ValueError: a field is unknown, and its path is not `accepted`.
    """
    root = _Path("", [])
    _fill_object(message, shown, root)
    for path in root.unknown:
        if _without_indices(path) not in accepted:
            raise ValueError(f"{path}: there is no such field")


def _without_indices(path: str) -> str:
    return re.sub(r"\[[0-9]+\]", "[]", path)


def _fill_object(message: Any, shown: Json, root: _Path) -> None:
    """Fill a message from an object. protobuf omits apiVersion and kind, of volumeClaimTemplates too."""
    shown = copy.deepcopy(shown)
    for claim in claim_templates(shown):
        for name, value in CLAIM_KIND.items():
            if claim.pop(name, value) != value:
                raise ValueError(f"spec.volumeClaimTemplates: the {name} of each item must be {value}")
    del shown["apiVersion"], shown["kind"]
    _fill(message, shown, root)


def _json(value: Any) -> bytes:
    """Return JSON as Go writes it, but each `Number` as it was written."""
    encoder = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, sort_keys=True, allow_nan=False)
    text = to_json(value, encoder, lambda _: True)
    # Half of a surrogate pair gets its escape back.
    return text.translate(JSON_ESCAPES).encode(errors="backslashreplace")


def _fill(message: Any, value: Any, path: _Path) -> None:
    """Set a message from its JSON value. `path` locates the value in error messages."""
    described = fields(message.DESCRIPTOR)
    if set_special := _SPECIAL.get(message.DESCRIPTOR.name):
        set_special(message, value, path)
    elif described and described[0].inline and described[0].descriptor.is_repeated:
        _set(message, described[0], value, path)
    else:
        left = dict(_expect(dict, {} if value is None else value, path))
        _fill_struct(message, left, path)
        path.unknown.extend(str(path.field(name)) for name in left)


def _fill_struct(message: Any, left: Json, path: _Path) -> None:
    """Set the fields of a struct, and remove their values from `left`."""
    for field in fields(message.DESCRIPTOR):
        if field.inline:
            inner = getattr(message, field.name)
            inner.SetInParent()
            _fill_struct(inner, left, path)
        else:
            _set(message, field, left.pop(field.json_name, None), path.field(field.json_name))


def _set(message: Any, field: Field, value: Any, path: _Path) -> None:
    """Set a field. A missing value becomes zero, as in the API server, unless the field is a pointer."""
    if field.is_map:
        assert field.message is not None
        inner, entries = fields(field.message)[1], getattr(message, field.name)
        for key, one in _expect(dict, {} if value is None else value, path).items():
            if inner.message is None:
                entries[key] = _scalar(inner, one, path.field(key))
            else:
                _fill(entries[key], one, path.field(key))
    elif field.descriptor.is_repeated:
        items = getattr(message, field.name)
        for number, one in enumerate(_expect(list, [] if value is None else value, path)):
            if field.message is None:
                items.append(_scalar(field, one, path.item(number)))
            else:
                _fill(items.add(), one, path.item(number))
    elif value is None and (field.pointer or field.descriptor.type == FieldDescriptor.TYPE_BYTES):
        return
    elif field.message is not None:
        struct = getattr(message, field.name)
        struct.SetInParent()
        _fill(struct, value, path)
    else:
        setattr(message, field.name, field.descriptor.default_value if value is None else _scalar(field, value, path))


def _scalar(field: Field, value: Any, path: _Path) -> Any:
    kind = field.descriptor.type
    if kind == FieldDescriptor.TYPE_BYTES:
        try:
            return base64.b64decode(_expect(str, value, path), validate=True)
        except binascii.Error:
            raise ValueError(f"{path}: {value!r:.200} is not base64") from None
    if kind == FieldDescriptor.TYPE_DOUBLE:
        return float(_expect((int, float), value, path))
    if kind in _INTEGER_BITS:
        limit = 1 << (_INTEGER_BITS[kind] - 1)
        if not -limit <= _expect(int, value, path) < limit:
            raise ValueError(f"{path}: {value} does not fit into {_INTEGER_BITS[kind]} bits")
        return value
    return _expect(bool if kind == FieldDescriptor.TYPE_BOOL else str, value, path)


def _expect(kind: type | tuple[type, ...], value: Any, path: _Path) -> Any:
    """Return the value if it has the expected type.

    Raises:
        ValueError: it has another type.
    """
    if not isinstance(value, kind) or (isinstance(value, bool) and kind is not bool):
        names = " or ".join(_KINDS[one] for one in (kind if isinstance(kind, tuple) else (kind,)))
        raise ValueError(f"{path}: {value!r:.200} is not {names}")
    return value


def _set_raw(message: Any, value: Any, path: _Path) -> None:
    if value is not None:
        message.raw = _json(value)


def _set_time(message: Any, value: Any, path: _Path) -> None:
    _set_micro_time(message, value, path)
    if value is not None:
        message.nanos = 0


def _set_micro_time(message: Any, value: Any, path: _Path) -> None:
    if value is None:
        return
    try:
        moment = datetime.fromisoformat(_expect(str, value, path))
        since = moment - EPOCH.replace(tzinfo=UTC)
    except TypeError, ValueError:
        raise ValueError(f"{path}: {value!r:.200} is not a time such as 2026-01-31T12:00:00Z") from None
    message.seconds = since // timedelta(seconds=1)
    message.nanos = since.microseconds * 1000


def _set_quantity(message: Any, value: Any, path: _Path) -> None:
    try:
        message.string = "0" if value is None else canonical(str(_expect((str, int, float), value, path)))
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from None


def _set_int_or_string(message: Any, value: Any, path: _Path) -> None:
    is_text = isinstance(value, str)
    message.type = int(is_text)
    message.intVal = 0 if is_text or value is None else _expect((int, str), value, path)
    message.strVal = value if is_text else ""


def _set_schema(message: Any, value: Any, path: _Path) -> None:
    """Set a JSON schema, or the boolean or list that can replace one."""
    described = {field.name: field for field in fields(message.DESCRIPTOR)}
    if "allows" in described:
        message.allows = value is True or isinstance(value, dict)
    if isinstance(value, list):
        _set(message, described["jSONSchemas" if "jSONSchemas" in described else "property"], value, path)
    elif not isinstance(value, bool):
        _set(message, described["schema"], value, path)


_INTEGER_BITS = {FieldDescriptor.TYPE_INT32: 32, FieldDescriptor.TYPE_INT64: 64}
_KINDS = {
    bool: "true or false", dict: "a mapping", float: "a number", int: "an integer", list: "a list", str: "a string"
}  # fmt: skip
_SPECIAL: dict[str, Callable[[Any, Any, _Path], None]] = {
    "FieldsV1": _set_raw,
    "IntOrString": _set_int_or_string,
    "JSON": _set_raw,
    "JSONSchemaPropsOrArray": _set_schema,
    "JSONSchemaPropsOrBool": _set_schema,
    "JSONSchemaPropsOrStringArray": _set_schema,
    "MicroTime": _set_micro_time,
    "Quantity": _set_quantity,
    "RawExtension": _set_raw,
    "Time": _set_time,
}
"""Setters for the types that have a custom JSON form. They are the inverses of `objects._SPECIAL`."""
