"""Stored values and their changes as people see them: decrypted, and Kubernetes objects as YAML.

YAML and the types of Kubernetes are imported only for a value that needs them, because they would slow down every get.
"""

import re
from collections.abc import Callable, Iterator

from raftctl.failure import warn
from raftctl.golang import name
from raftctl.kubernetes.encryption import Keyring, label, may_be_object
from raftctl.printers import Printer
from raftctl.printers.values import fingerprint, lines, stored_lines
from raftkv.admin.browse.diff import hunks
from raftkv.pb.kv_pb2 import Event, KeyValue
lazy from raftctl.kubernetes.documents import compared_documents, object_document
lazy from raftctl.kubernetes.managers import author

_SECRET_KIND = re.compile(rb'"kind":\s*"Secret"|[\x06Ff]Secret')
"""The kind of a Secret in JSON, or after its length in protobuf and CBOR."""

type Render = Callable[[KeyValue], list[str]]
"""Returns the lines of a value that is no Kubernetes object."""


class View:
    """Decrypts values with a `keyring`, and hides the managedFields of objects unless `managed_fields` is set."""

    def __init__(self, keyring: Keyring, managed_fields: bool = False) -> None:
        self.keyring = keyring
        self._managed_fields = managed_fields
        self._reported: set[str] = set()

    def plain(self, kv: KeyValue) -> KeyValue:
        """Return a key with its decrypted value, if possible. Warn once about each encryption key that is missing."""
        if not self.keyring.path or not label(kv.value):
            return kv
        plain = KeyValue()
        plain.CopyFrom(kv)
        plain.value = self.keyring.decrypt(kv.key, kv.value)
        if (missing := label(plain.value)) and missing not in self._reported:
            self._reported.add(missing)
            warn(f"{self.keyring.path} cannot decrypt {name(kv.key)}, which is encrypted with {missing}")
        return plain

    def document(self, kv: KeyValue) -> str | None:
        """Return a Kubernetes object as YAML, or the name of its key if it stays encrypted. None for other values."""
        kv = self.plain(kv)
        if label(kv.value):
            return f"encrypted ({label(kv.value)})"
        if not may_be_object(kv.value):
            return None
        return object_document(kv, managed_fields=self._managed_fields)

    def diff(self, before: KeyValue | None, after: KeyValue | None, render: Render = lines) -> Iterator[str]:
        """Yield the hunks of a unified diff, in lines that are safe for a terminal. None: the key does not exist."""
        sides = [None if kv is None else self.plain(kv) for kv in (before, after)]
        old, new = _compared(sides, render, managed_fields=self._managed_fields)
        if old == new and before is not None and after is not None and before.value != after.value:
            old, new = _compared(sides, render, managed_fields=True)
            if old != new:
                yield " (only managedFields differ: --show-managed-fields shows them)"
                return
            # The same object can have several encodings, and fields that we do not know.
            old, new = _unless_secret(before, stored_lines), _unless_secret(after, stored_lines)
        for line in hunks(old, new):
            yield line if line.isprintable() else "".join(map(_escaped, line))

    def author(self, event: Event) -> tuple[str, str] | None:
        """Return the manager that has made a change, and its time or an empty text, if managedFields show it."""
        if event.type != Event.PUT or not may_be_object(after := self.plain(event.kv).value):
            return None
        if event.kv.version > 1 and not event.HasField("prev_kv"):
            return None
        return author(self.plain(event.prev_kv).value, after)

    def change(self, event: Event, render: Render = lines) -> Iterator[str]:
        """Yield the lines of a unified diff for an event with `prev_kv`. Its revisions appear only in the heading."""
        key, revision = name(event.kv.key), event.kv.mod_revision
        before = event.prev_kv if event.HasField("prev_kv") else None
        after = event.kv if event.type == Event.PUT else None
        if after is not None and after.create_revision == revision:
            yield "--- /dev/null"
        else:
            yield f"--- {key}\t{'compacted' if before is None else f'revision {before.mod_revision}'}"
        by = "" if (author := self.author(event)) is None else ", by " + " at ".join(filter(None, author))
        yield f"+++ {'/dev/null' if after is None else key}\trevision {revision}{by}"
        yield from self.diff(before, after, render)


class ViewPrinter(Printer):
    """A format that decodes values."""

    def __init__(self, *, hexadecimal: bool, value_only: bool = False, view: View) -> None:
        super().__init__(hexadecimal=hexadecimal, value_only=value_only)
        self.view = view


def _compared(sides: list[KeyValue | None], render: Render, *, managed_fields: bool) -> list[list[str]]:
    documents: list[str | None] = [None, None]
    if any(kv is not None and may_be_object(kv.value) for kv in sides):
        documents = compared_documents(*sides, managed_fields=managed_fields)
    return [
        [] if kv is None else _unless_secret(kv, render) if text is None else text.split("\n")[:-1]
        for kv, text in zip(sides, documents, strict=True)
    ]


def _unless_secret(kv: KeyValue, render: Render) -> list[str]:
    """Render a value, unless it is encrypted, or may be a Secret whose data cannot be masked."""
    is_secret = may_be_object(kv.value) and _SECRET_KIND.search(kv.value)
    return [fingerprint(kv.value, "binary")] if is_secret or label(kv.value) else render(kv)


def _escaped(character: str) -> str:
    return character if character.isprintable() or character == "\t" else name(character.encode())
