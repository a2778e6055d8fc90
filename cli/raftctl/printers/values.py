"""Values other than Kubernetes objects, as text for people. Without I/O."""

import hashlib

from raftctl.kubernetes.encryption import label
from raftkv.admin.browse.json_text import formatted_json
from raftkv.admin.wording import size
from raftkv.pb.kv_pb2 import KeyValue

MAX_LINE_CHARACTERS = 64 << 10
"""Maximum length of a line that a diff shows. A longer one would bury the other changes."""


def lines(kv: KeyValue) -> list[str]:
    """Return the lines of a value that a diff compares: indented JSON, or else its `stored_lines`."""
    if kv.value.lstrip().startswith((b"{", b"[")) and (text := formatted_json(kv.value)):
        return _split(text)
    return stored_lines(kv)


def stored_lines(kv: KeyValue) -> list[str]:
    """Return the lines of a text, or else the `fingerprint` of a value."""
    try:
        text = None if b"\0" in kv.value or label(kv.value) else kv.value.decode()
    except UnicodeDecodeError:
        text = None
    return [fingerprint(kv.value, "binary")] if text is None else _split(text)


def _split(text: str) -> list[str]:
    return [one if len(one) <= MAX_LINE_CHARACTERS else fingerprint(one.encode(), "text") for one in text.split("\n")]


def fingerprint(value: bytes, kind: str) -> str:
    """Return the size and a hash of a value, after its `kind` or the name of its encryption key."""
    kind = f"encrypted ({label(value)})" if label(value) else kind
    return f"({kind}, {size(len(value))}, SHA-256 {hashlib.sha256(value).hexdigest()[:16]}…)"
