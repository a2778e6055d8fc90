"""Stored values as YAML documents. Without I/O."""

from raftctl.golang import quote
from raftctl.kubernetes.objects import NotAnObject, decode, has_unknown_fields, identity
from raftctl.kubernetes.schema import RELEASE
from raftctl.kubernetes.yaml import dump
from raftkv.pb.kv_pb2 import KeyValue

UNKNOWN_FIELDS = f"fields that {RELEASE} does not know are left out"


def document(kv: KeyValue, *, item: bool = False, revision: bool = True) -> str:
    """Return any value as a document, or as an item of a list. `revision`: include metadata.resourceVersion.

    A value that cannot be decoded is shown as it is, after a comment with its key and the reason.
    """
    try:
        return _decoded(kv, decode(kv.value, kv.mod_revision if revision else 0), item=item)
    except (NotAnObject, RecursionError) as error:
        reason = str(error) if isinstance(error, NotAnObject) else "not a Kubernetes object"
    shown = text_or_bytes(kv.value)
    return _comment(kv, reason) + dump([shown] if item else shown)


def object_document(kv: KeyValue, *, revision: bool) -> str | None:
    """Return the `document` of a Kubernetes object, or None for any other value, including other JSON."""
    try:
        shown = decode(kv.value, kv.mod_revision if revision else 0)
        return None if identity(shown) is None and kv.value.lstrip()[:1] == b"{" else _decoded(kv, shown, item=False)
    except (NotAnObject, RecursionError):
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
