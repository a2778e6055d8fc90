"""The output in a terminal without -w: the simple format, made readable."""

import sys

from google.protobuf.message import Message

from raftctl.golang import raw
from raftctl.printers import displayed, shown, write
from raftctl.printers.simple import SimplePrinter
from raftctl.printers.view import ViewPrinter
from raftkv.pb import kv_pb2
from raftkv.system.terminal import escaped


class TerminalPrinter(SimplePrinter, ViewPrinter):
    """Prints Kubernetes objects as YAML, and says once how to get the stored bytes if they are escaped."""

    _has_noted = False

    def keys(self, response: Message) -> None:
        # Write each key at once, so that the note and warnings appear beside the key that has caused them.
        for piece in self._pieces(response, self._readable):
            write(piece)

    def _readable(self, kv: kv_pb2.KeyValue) -> bytes:
        document = self.view.document(kv)
        value = shown(kv.value) if document is None else document.removesuffix("\n")
        key = [] if self.value_only else [shown(kv.key)]
        if not self._has_noted and any(escaped(text) != text for text in (*key, value)):
            self._has_noted = True
            print("Note: control bytes are escaped in a terminal; a pipe gets them unchanged", file=sys.stderr)
        return raw("\n".join([*map(displayed(), key), value, ""]))
