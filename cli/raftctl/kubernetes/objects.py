"""Stored values as Kubernetes objects.

The API server stores objects of built-in kinds as protobuf, and custom resources as JSON or CBOR. It may compress
each of them.

protobuf and JSON both leave out fields that are not set, but not the same ones. protobuf holds every field that is not
a pointer in Go, even if it is zero. JSON omits a field according to its Go struct tag, such as `omitempty`.
"""

import base64
import functools
import json
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import Any

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

from raftctl.golang import valid_text
from raftctl.kubernetes import cbor
from raftctl.kubernetes.compression import FrameError, decompress
from raftctl.kubernetes.encryption import label
from raftctl.kubernetes.numbers import Number
from raftctl.kubernetes.quantity import canonical
from raftctl.kubernetes.schema import RELEASE, Field, fields, message_class

PROTOBUF = b"k8s\0"
"""First bytes of an object stored as protobuf. A runtime.Unknown message follows, which wraps the object's own."""
_RUNTIME, META = "k8s.io/apimachinery/pkg/runtime", "k8s.io/apimachinery/pkg/apis/meta/v1"
"""Packages of the types that all kinds share."""
CLAIM_KIND = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
"""Fields that the API server adds to the volumeClaimTemplates of a StatefulSet. protobuf does not hold them."""

type Json = dict[str, Any]
type Convert = Callable[[Any], Any]

EPOCH = datetime(1970, 1, 1)


class NotAnObject(Exception):
    """A stored value that cannot be shown as an object. The message is a noun phrase that describes the value."""


class Damaged(NotAnObject):
    """A value that begins as an object does, but that the API server could not read."""


def decode(value: bytes, revision: int = 0) -> Any:
    """Return a stored object as the API server shows it, in its stored version; other JSON as it is.

    `revision` is the key's mod_revision, which Kubernetes shows as metadata.resourceVersion; 0 leaves that out.

    Raises:
        NotAnObject: the value is encrypted or damaged, or neither JSON, CBOR nor an object of a built-in kind.
            Also if it is CBOR, and cbor2 is missing.
    """
    if not value:
        raise NotAnObject("no value")
    if label(value):
        raise NotAnObject(f"encrypted by the API server ({label(value)})")
    try:
        value = decompress(value)
        if value.startswith(PROTOBUF):
            found = _from_protobuf(value)
        else:
            found = _from_cbor(value) if value.startswith(cbor.CBOR) else _from_json(value)
    except FrameError as error:
        raise Damaged(str(error)) from error
    except (ValueError, OverflowError, RecursionError, DecodeError) as error:
        # Other programs store JSON and CBOR too.
        names_kind = value.startswith((b'{"', cbor.CBOR)) and b"apiVersion" in value and b"kind" in value
        kind = Damaged if value.startswith(PROTOBUF) or names_kind else NotAnObject
        is_damaged = kind is Damaged or value.startswith(cbor.CBOR)
        raise kind("a damaged Kubernetes object" if is_damaged else "not a Kubernetes object") from error
    if revision and isinstance(found, dict) and "apiVersion" in found:
        metadata = found.get("metadata")
        if isinstance(metadata, dict):
            metadata["resourceVersion"] = str(revision)
    return found


def outline(value: bytes) -> Json | None:
    """Return at least the apiVersion, kind and metadata of an object, even of an unknown kind, or else None."""
    try:
        value = decompress(value)
        if not value.startswith(PROTOBUF):
            return found if identity(found := decode(value)) else None
        wrapper: Any = message_class(_RUNTIME, "Unknown").FromString(value[len(PROTOBUF) :])
        # The metadata is the first field of every kind, and RawExtension has that field as bytes.
        first: Any = message_class(_RUNTIME, "RawExtension").FromString(wrapper.raw)
        metadata: Any = message_class(META, "ObjectMeta").FromString(first.raw)
        kind = {"apiVersion": valid_text(wrapper.typeMeta.apiVersion), "kind": valid_text(wrapper.typeMeta.kind)}
        return kind | {"metadata": _converter(metadata.DESCRIPTOR)(metadata)}
    except NotAnObject, ValueError, OverflowError, RecursionError, DecodeError:
        return None


def parse(value: bytes) -> tuple[Any, Any]:
    """Return the runtime.Unknown message that wraps an object stored as protobuf, and the object's own message.

    Raises:
        DecodeError, ValueError: the value is damaged.
        NotAnObject: the kind is not built in.
    """
    wrapper: Any = message_class(_RUNTIME, "Unknown").FromString(value[len(PROTOBUF) :])
    if not (isinstance(version := wrapper.typeMeta.apiVersion, str) and isinstance(kind := wrapper.typeMeta.kind, str)):
        raise ValueError("the kind is not UTF-8")
    try:
        return wrapper, message_class(version, kind).FromString(wrapper.raw)
    except KeyError:
        raise NotAnObject(f"{version} {kind}, which is not built into {RELEASE}") from None


def has_invalid_text(value: bytes) -> bool:
    """Return whether a stored object, which `decode` can read, has text that is not UTF-8."""
    # `decode` shows such text as U+FFFD, so hide each real one behind a character of the same length.
    masked = decompress(value).replace("\ufffd".encode(), "\ufffc".encode()).replace(rb"\ufffd", rb"\ufffc")
    return "\ufffd" in str(decode(masked))


def has_unknown_fields(value: bytes) -> bool:
    """Return whether a stored object, which `decode` can read, has fields that `RELEASE` does not know.

    Empty fields that Kubernetes has dropped do not count, such as the metadata.clusterName of release 1.24.
    """
    value = decompress(value)
    if not value.startswith(PROTOBUF):
        return False
    _, message = parse(value)
    size = message.ByteSize()
    message.DiscardUnknownFields()
    return message.ByteSize() < size and _has_unknown_data(parse(value)[1])


def _has_unknown_data(message: Any) -> bool:
    # A dropped field leaves a gap in the numbers. A newer field can mean something even if it is empty, such as false.
    last = max(message.DESCRIPTOR.fields_by_number, default=0)
    unknown: Any = UnknownFieldSet(message)
    if any(one.data or one.field_number > last for one in unknown):
        return True
    values = (value for field, value in message.ListFields() if field.message_type)
    lists = ([one] if isinstance(one, Message) else one.values() if isinstance(one, Mapping) else one for one in values)
    return any(isinstance(inner, Message) and _has_unknown_data(inner) for items in lists for inner in items)


def identity(shown: object) -> list[object] | None:
    """Return the API version, kind, name, namespace and UID of an object, or None for other data."""
    match shown:
        case {"apiVersion": version, "kind": kind, "metadata": {**metadata}}:
            return [version, kind, *map(metadata.get, ("name", "namespace", "uid"))]
    return None


def claim_templates(shown: Json) -> list[Json]:
    """Return the volumeClaimTemplates of a built-in object; none unless it is a StatefulSet."""
    match shown:
        case {"kind": "StatefulSet", "spec": {"volumeClaimTemplates": list(claims)}}:
            return [claim for claim in claims if isinstance(claim, dict)]
    return []


def _from_protobuf(value: bytes) -> Json:
    wrapper, message = parse(value)
    kind = {"apiVersion": wrapper.typeMeta.apiVersion, "kind": wrapper.typeMeta.kind}
    shown: Json = kind | _converter(message.DESCRIPTOR)(message)
    for claim in claim_templates(shown):
        claim.update(CLAIM_KIND)
    return shown


def _from_cbor(value: bytes) -> Any:
    try:
        return cbor.load(value)
    except ImportError:
        remedy = "run `pip install cbor2`, which needs Rust on an Intel Mac"
        raise NotAnObject(f"CBOR, which needs cbor2: {remedy}") from None


def _from_json(value: bytes) -> Any:
    if value.lstrip()[:1] not in (b"{", b"["):
        raise ValueError("neither an object nor a list")
    text = valid_text(value) if b'"apiVersion"' in value else value
    return json.loads(text, object_pairs_hook=_unique, parse_float=Number, parse_constant=_refuse)


def _unique(pairs: list[tuple[str, Any]]) -> Json:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("a name occurs twice")
    return found


def _refuse(constant: str) -> None:
    raise ValueError(f"{constant} is not JSON")


def _converter(message: Descriptor) -> Convert:
    """Return the function that converts messages of this type to JSON values."""
    known = _converters.get(message) or _SPECIAL.get(message.name)
    if known is not None:
        return known
    described = fields(message)
    if described and described[0].inline and described[0].descriptor.is_repeated:
        return lambda value: [valid_text(item) for item in value.items]
    rules: dict[FieldDescriptor, tuple[str, Convert | None, bool]] = {}
    defaults: list[tuple[str, Callable[[], Any]]] = []

    def convert(value: Message) -> Json:
        shown: Json = {}
        for field, inner in value.ListFields():
            name, change, omitted_if_empty = rules[field]
            if change is not None:
                inner = change(inner)
            if not name:
                shown.update(inner)
            elif inner or not omitted_if_empty:
                shown[name] = inner
        for name, default in defaults:
            if name not in shown:
                shown[name] = default()
        return shown

    # Cache the converter before building those of the fields, because a type can contain itself.
    _converters[message] = convert
    for field in described:
        struct = field.message is not None and not field.descriptor.is_repeated
        omitted_if_empty = field.omit_zero or (field.omit_empty and not field.pointer and not struct)
        change = _field_converter(field)
        rules[field.descriptor] = ("" if field.inline else field.json_name, change, omitted_if_empty)
        if not (omitted_if_empty or field.inline or (field.omit_empty and field.pointer)):
            defaults.append((field.json_name, _default(field, change)))
    return convert


def _field_converter(field: Field) -> Convert | None:
    """Return the function that converts a field's value, or None if the value stays as it is."""
    if field.is_map:
        assert field.message is not None
        inner = _field_converter(fields(field.message)[1]) or _same
        # protobuf iterates over a map in another order in each process. Go's JSON sorts the keys.
        return lambda items: {valid_text(key): inner(value) for key, value in sorted(items.items(), key=_key_bytes)}
    one = _converter(field.message) if field.message is not None else _SCALARS.get(field.descriptor.type)
    if not field.descriptor.is_repeated:
        return one
    return list if one is None else lambda items: [one(item) for item in items]


def _default(field: Field, change: Convert | None) -> Callable[[], Any]:
    """Return a function that creates the value to show for an unset field."""
    descriptor = field.descriptor
    if field.pointer or descriptor.is_repeated or descriptor.type == FieldDescriptor.TYPE_BYTES:
        return lambda: None
    if field.message is None:
        return lambda: descriptor.default_value
    assert change is not None
    empty = GetMessageClass(field.message)()
    return lambda: change(empty)


def _key_bytes(item: tuple[str | bytes, Any]) -> bytes:
    """Return the key of a map's item. protobuf returns it as bytes only if it is not UTF-8."""
    key, _ = item
    return key.encode() if isinstance(key, str) else key


def _same(value: Any) -> Any:
    return value


def _base64(value: bytes) -> str:
    return base64.b64encode(value).decode()


def _raw(value: Any) -> Any:
    return json.loads(valid_text(value.raw), parse_float=Number) if value.raw else None


def _time(value: Any) -> str | None:
    # Go's zero time is encoded without fields, but the Unix epoch has the field `seconds`, which is 0.
    return _format_time(value.seconds) if value.HasField("seconds") else None


def _micro_time(value: Any) -> str | None:
    return _format_time(value.seconds, value.nanos // 1000, "microseconds") if value.HasField("seconds") else None


@functools.lru_cache(maxsize=4096)
def _format_time(seconds: int, microseconds: int = 0, precision: str = "seconds") -> str | None:
    """Return a Unix time as Kubernetes shows it, in UTC; None for the first moment of the year 1, Go's zero time."""
    moment = EPOCH + timedelta(seconds=seconds, microseconds=microseconds)
    return None if moment == datetime.min else moment.isoformat(timespec=precision) + "Z"


def _quantity(value: Any) -> str:
    return canonical(valid_text(value.string)) if value.HasField("string") else "0"


def _int_or_string(value: Any) -> int | str:
    return valid_text(value.strVal) if value.type else value.intVal


def _schema(value: Any) -> Any:
    return _converter(value.schema.DESCRIPTOR)(value.schema) if value.HasField("schema") else None


def _schema_or_array(value: Any) -> Any:
    return [_converter(one.DESCRIPTOR)(one) for one in value.jSONSchemas] or _schema(value)


def _schema_or_bool(value: Any) -> Any:
    return _schema(value) if value.HasField("schema") else value.allows


def _schema_or_strings(value: Any) -> Any:
    return [valid_text(name) for name in value.property] or _schema(value)


_SCALARS: dict[int, Convert] = {FieldDescriptor.TYPE_STRING: valid_text, FieldDescriptor.TYPE_BYTES: _base64}
_converters: dict[Descriptor, Convert] = {}
_SPECIAL: dict[str, Convert] = {
    "FieldsV1": _raw,
    "IntOrString": _int_or_string,
    "JSON": _raw,
    "JSONSchemaPropsOrArray": _schema_or_array,
    "JSONSchemaPropsOrBool": _schema_or_bool,
    "JSONSchemaPropsOrStringArray": _schema_or_strings,
    "MicroTime": _micro_time,
    "Quantity": _quantity,
    "RawExtension": _raw,
    "Time": _time,
}
"""Converters for the types that have a custom JSON form. scripts/kubernetes refuses any further such type."""
