"""The output in a terminal without -w: the simple format, made readable."""

import re
import sys
from collections.abc import Iterable, Sequence

from google.protobuf.message import Message

from raftctl.golang import name, raw
from raftctl.printers import Row, shown, write_line
from raftctl.printers.simple import SimplePrinter
from raftctl.printers.view import ViewPrinter
from raftkv.pb import kv_pb2

_CONTROLS = re.compile("[\0-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\udc80-\udcff]+")
"""Control characters except tab and newline, those that reorder text, and bytes that are not UTF-8."""


class TerminalPrinter(SimplePrinter, ViewPrinter):
    """Prints Kubernetes objects as YAML, and escapes whatever else a terminal would interpret."""

    _has_noted = False

    def answer(self, response: Message, *lines: str) -> None:
        super().answer(response, *map(self._escaped, lines))

    def table(self, headings: Row, rows: Sequence[Row], records: object) -> None:
        super().table(headings, [tuple(map(self._escaped, row)) for row in rows], records)

    def _kvs(self, kvs: Iterable[kv_pb2.KeyValue]) -> None:
        for kv in kvs:
            document = self.view.document(kv)
            value = self._escaped(shown(kv.value) if document is None else document.removesuffix("\n"))
            key = "" if self.value_only else self._escaped(shown(kv.key)).replace("\n", "\\n") + "\n"
            write_line(key + value)

    def _escaped(self, text: str) -> str:
        if not _CONTROLS.search(text):
            return text
        if not self._has_noted:
            self._has_noted = True
            print("Note: control bytes are escaped in a terminal; -w simple prints them unchanged", file=sys.stderr)
        return escaped(text)


def escaped(text: str) -> str:
    """Return text with Go's escapes for whatever a terminal would interpret, except tabs and newlines."""
    # Convert it in parts, because `sub` keeps an object for each match, and a binary value has millions.
    parts = (text[start : start + 65536] for start in range(0, len(text), 65536))
    return "".join(_CONTROLS.sub(lambda found: name(raw(found[0])), part) for part in parts)
