"""Stored values and their changes as text for people. Without I/O.

YAML and the types of Kubernetes are imported only for a value that needs them, because they would slow down every get.
"""

import difflib
import hashlib
from collections.abc import Callable, Iterator
from itertools import islice

from raftctl import golang
from raftkv.pb.kv_pb2 import Event, KeyValue
from raftkv.tools.browse.json_text import formatted_json
from raftkv.tools.doctor.wording import size

TEXT_BYTES = 64 << 10
"""Maximum size of a text that is compared line by line, which can take quadratic time."""
_OBJECT_STARTS = (b"k8s\0", b"\0k8s", b"\xd9\xd9\xf7", b"{")
"""First bytes of a Kubernetes object: as protobuf, compressed, as CBOR and as JSON."""

Render = Callable[[KeyValue], list[str]]


def name(key: bytes) -> str:
    """Return a key with Go's escapes, but without quotes."""
    return golang.quote(key)[1:-1]


def object_yaml(kv: KeyValue, *, revision: bool = True) -> str | None:
    """Return a Kubernetes object as YAML, or None for any other value. `revision`: include its resourceVersion."""
    if not kv.value.lstrip().startswith(_OBJECT_STARTS):
        return None
    from raftctl.kubernetes.documents import object_document

    return object_document(kv, revision=revision)


def lines(kv: KeyValue) -> list[str]:
    """Return the lines of a value that a diff compares: YAML, indented JSON, text, or else a size and a hash."""
    if (document := object_yaml(kv, revision=False)) is not None:
        return document.split("\n")[:-1]
    if (
        len(kv.value) <= TEXT_BYTES
        and kv.value.lstrip().startswith((b"{", b"["))
        and (text := formatted_json(kv.value))
    ):
        return text.split("\n")
    return _stored_lines(kv)


def _stored_lines(kv: KeyValue) -> list[str]:
    try:
        text = None if b"\0" in kv.value else kv.value.decode()
    except UnicodeDecodeError:
        text = None
    if text is not None and len(kv.value) <= TEXT_BYTES:
        return text.split("\n")
    digest = hashlib.sha256(kv.value).hexdigest()[:16]
    return [f"({'binary' if text is None else 'text'}, {size(len(kv.value))}, SHA-256 {digest}…)"]


def diff(before: KeyValue | None, after: KeyValue | None, render: Render = lines) -> Iterator[str]:
    """Yield the hunks of a unified diff, in lines that are safe for a terminal. None: the key does not exist."""
    old, new = ([] if kv is None else render(kv) for kv in (before, after))
    if old == new and before is not None and after is not None and before.value != after.value:
        # The same object can have several encodings, and fields that we do not know.
        old, new = _stored_lines(before), _stored_lines(after)
    for line in islice(difflib.unified_diff(old, new, lineterm=""), 2, None):
        yield line if line.isprintable() else "".join(map(_escaped, line))


def _escaped(character: str) -> str:
    return character if character.isprintable() or character == "\t" else name(character.encode())


def change(event: Event, render: Render = lines) -> Iterator[str]:
    """Yield the lines of a unified diff for an event with `prev_kv`. Its revisions appear only in the heading."""
    key, revision = name(event.kv.key), event.kv.mod_revision
    before = event.prev_kv if event.HasField("prev_kv") else None
    after = event.kv if event.type == Event.PUT else None
    if after is not None and after.create_revision == revision:
        yield "--- /dev/null"
    else:
        yield f"--- {key}\t{'compacted' if before is None else f'revision {before.mod_revision}'}"
    yield f"+++ {'/dev/null' if after is None else key}\trevision {revision}"
    yield from diff(before, after, render)
