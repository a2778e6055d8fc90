"""The output in a terminal without -w: the simple format, made readable."""

import sys
from collections.abc import Iterable

from raftctl.printers import shown, write, write_lines
from raftctl.printers.simple import SimplePrinter
from raftctl.printers.view import ViewPrinter
from raftkv.pb import kv_pb2
from raftkv.system.terminal import escaped


class TerminalPrinter(SimplePrinter, ViewPrinter):
    """Prints Kubernetes objects as YAML, and says once how to get the stored bytes if they are escaped."""

    _has_noted = False

    def _kvs(self, kvs: Iterable[kv_pb2.KeyValue]) -> None:
        for kv in kvs:
            document = self.view.document(kv)
            value = shown(kv.value) if document is None else document.removesuffix("\n")
            key = [] if self.value_only else [shown(kv.key)]
            if not self._has_noted and any(escaped(text) != text for text in (*key, value)):
                self._has_noted = True
                print("Note: control bytes are escaped in a terminal; a pipe gets them unchanged", file=sys.stderr)
            write_lines(key)
            write(kv.value + b"\n" if document is None else f"{value}\n".encode())
