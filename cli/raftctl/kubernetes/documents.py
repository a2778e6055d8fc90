"""Stored values as YAML documents. Without I/O."""

from typing import Any

from raftctl.golang import quote
from raftctl.kubernetes.objects import Json, NotAnObject, decode, has_unknown_fields, identity
from raftctl.kubernetes.schema import RELEASE
from raftctl.kubernetes.yaml import dump
from raftkv.pb.kv_pb2 import KeyValue

UNKNOWN_FIELDS = f"fields that {RELEASE} does not know are left out"
LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"
"""The annotation in which `kubectl apply` keeps a copy of the whole object."""


def document(kv: KeyValue, *, item: bool = False, compared: bool = False) -> str:
    """Return any value as a document, or as an item of a list.

    A value that is no Kubernetes object follows a comment with its key and the reason. A `compared` value omits what
    the heading of a diff has: metadata.resourceVersion, and the key of a JSON value.
    """
    try:
        decoded = decode(kv.value, 0 if compared else kv.mod_revision)
        text = _decoded(kv, decoded, item=item)
        return text if compared or identity(decoded) else _comment(kv, "not a Kubernetes object") + text
    except (NotAnObject, RecursionError) as error:
        reason = str(error) if isinstance(error, NotAnObject) else "nested too deeply to show as YAML"
    shown = text_or_bytes(kv.value)
    return _comment(kv, reason) + dump([shown] if item else shown)


def object_document(kv: KeyValue, *, managed_fields: bool) -> str | None:
    """Return the `document` of a Kubernetes object, or None for any other value, including other JSON."""
    return _text(kv, _object(kv, kv.mod_revision, managed_fields))


def compared_documents(before: KeyValue | None, after: KeyValue | None, *, managed_fields: bool) -> list[str | None]:
    """Return the `object_document` of both sides of a diff, without resourceVersion and the contents of a Secret."""
    old, new = (None if kv is None else _object(kv, 0, managed_fields) for kv in (before, after))
    old_places, new_places = _secret_places(old), _secret_places(new)
    old_values, new_values = (
        {path: part[path[-1]] for path, part in side.items()} for side in (old_places, new_places)
    )
    for places, moment in ((old_places, "before"), (new_places, "after")):
        for path, part in places.items():
            has_changed = path in old_values and path in new_values and old_values[path] != new_values[path]
            part[path[-1]] = f"*** ({moment})" if has_changed else "***"
    return [None if kv is None else _text(kv, shown) for kv, shown in ((before, old), (after, new))]


def _secret_places(shown: Json | None) -> dict[tuple[str, ...], Json]:
    """Return the path of each value that a Secret keeps secret, and the mapping that holds it."""
    if shown is None or (shown.get("apiVersion"), shown.get("kind")) != ("v1", "Secret"):
        return {}
    places: dict[tuple[str, ...], Json] = {}
    for name in {"data", "stringData"} & shown.keys():
        data = shown[name]
        places |= {(name, entry): data for entry in data} if isinstance(data, dict) else {(name,): shown}
    match shown:
        case {"metadata": {"annotations": dict(annotations)}} if LAST_APPLIED in annotations:
            places["annotations", LAST_APPLIED] = annotations
    return places


def _object(kv: KeyValue, revision: int, managed_fields: bool) -> Any:
    try:
        shown = decode(kv.value, revision)
    except NotAnObject:
        return None
    if identity(shown) is None:
        return None if kv.value.lstrip()[:1] in (b"{", b"[") or not isinstance(shown, dict) else shown
    if not managed_fields:
        shown["metadata"].pop("managedFields", None)
    return shown


def _text(kv: KeyValue, shown: Json | None) -> str | None:
    try:
        return None if shown is None else _decoded(kv, shown, item=False)
    except RecursionError:
        return None


def text_or_bytes(data: bytes) -> str | bytes:
    """Return `data` as text if it is UTF-8, and otherwise unchanged."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


def _decoded(kv: KeyValue, shown: object, *, item: bool) -> str:
    text = dump([shown] if item else shown)
    return _comment(kv, UNKNOWN_FIELDS) + text if has_unknown_fields(kv.value) else text


def _comment(kv: KeyValue, reason: str) -> str:
    return f"# {quote(kv.key + b': ' + reason.encode())[1:-1]}\n"
