"""Values other than Kubernetes objects, as text for people. Without I/O."""

import hashlib

from raftctl.kubernetes.encryption import label
from raftkv.admin.browse.json_text import formatted_json
from raftkv.admin.wording import size
from raftkv.pb.kv_pb2 import KeyValue

TEXT_BYTES = 64 << 10
"""Maximum size of a text that is compared line by line, which can take quadratic time."""


def lines(kv: KeyValue) -> list[str]:
    """Return the lines of a value that a diff compares: indented JSON, or else its `stored_lines`."""
    if (
        len(kv.value) <= TEXT_BYTES
        and kv.value.lstrip().startswith((b"{", b"["))
        and (text := formatted_json(kv.value))
    ):
        return text.split("\n")
    return stored_lines(kv)


def stored_lines(kv: KeyValue) -> list[str]:
    """Return the lines of a text, or else the `fingerprint` of a value."""
    try:
        text = None if b"\0" in kv.value or label(kv.value) else kv.value.decode()
    except UnicodeDecodeError:
        text = None
    if text is not None and len(kv.value) <= TEXT_BYTES:
        return text.split("\n")
    return [fingerprint(kv.value, "binary" if text is None else "text")]


def fingerprint(value: bytes, kind: str) -> str:
    """Return the size and a hash of a value, after its `kind` or the name of its encryption key."""
    kind = f"encrypted ({label(value)})" if label(value) else kind
    return f"({kind}, {size(len(value))}, SHA-256 {hashlib.sha256(value).hexdigest()[:16]}…)"
