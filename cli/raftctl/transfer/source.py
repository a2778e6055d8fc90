"""The keys of an export or a folder, with the names that they get at the destination."""

import os
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from io import BufferedReader
from pathlib import Path
from typing import IO

from raftctl import golang
from raftctl.failure import BAD_ARGUMENTS, ERROR, Failure
from raftctl.golang import name, raw
from raftctl.reading.ranges import Spool
from raftctl.session import session
from raftctl.transfer.folder import Folder
from raftctl.transfer.lines import Reader, Record
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeResponse
from raftkv.system import packing, quoting
from raftkv.system.progress_bars import ProgressBars
from raftkv.system.text import TooLong, read_line

_PAGE_BYTES = 256 << 10
"""Size from which the keys in memory go to the spool."""


class Source:
    """Reads and checks all of its input once, and keeps the keys in a spool. They can be iterated repeatedly.

    Args:
        given: a directory, or a file or pipe with an export, which may be in gzip.
        dest_prefix: the prefix at the destination; None: that of the export.
        spool: keeps the keys, which are valid while it is open.

    Raises:
        Failure: the input is unreadable, invalid or incomplete, or does not suit `dest_prefix`.
    """

    def __init__(self, given: Path | BufferedReader, dest_prefix: str | None, spool: Spool, bars: ProgressBars) -> None:
        self._spool = spool
        self._keyring = session().view.keyring
        self.keys = 0
        self.ttls: dict[int, int] = {}
        """Seconds that each lease had left, by its ID at the source."""
        self.folder: Folder | None = None
        self.old_prefix = b""
        self.prefix = raw(dest_prefix or "")
        """Prefix at the destination."""
        if isinstance(given, Path):
            if dest_prefix is None:
                raise Failure("a folder needs the prefix of its keys, as in --dest-prefix /app/", BAD_ARGUMENTS)
            if dest_prefix[-1:].isalnum():
                raise self._missing_slash("the file ")
            self.folder = folder = Folder(given)
            show = bars.counter("reading")
            self._keep(folder, lambda: show(self.keys, len(folder)))
            return
        label = "standard input" if given.name == "<stdin>" else str(given.name)
        reader = Reader(partial(_lines, packing.contents(given), label), label)
        size, show = os.fstat(given.fileno()).st_size, bars.counter("checking", golang.humanize)
        self._keep(reader, lambda: show(given.tell(), size) if given.seekable() else None)
        self.old_prefix = reader.summary.prefix
        if dest_prefix is None:
            self.prefix = self.old_prefix
        elif self.prefix and self.old_prefix.endswith(b"/") and not self.prefix.endswith(b"/"):
            raise self._missing_slash(f"the key {name(self.old_prefix)}")

    @property
    def kind(self) -> str:
        """What messages call the source."""
        return "the export" if self.folder is None else "the folder"

    def origin(self, key: bytes) -> bytes:
        """Return the name that a key has in the export. A file does not tell under which key it was stored."""
        return self.old_prefix + key[len(self.prefix) :] if self.folder is None else key

    def __iter__(self) -> Iterator[KeyValue]:
        is_renamed, start = self.prefix != self.old_prefix, len(self.old_prefix)
        for page in self._spool:
            for kv in page.kvs:
                if is_renamed:
                    kv.key = key = self.prefix + kv.key[start:]
                    if not key:
                        old = name(self.old_prefix)
                        raise Failure(f"the key {old} would become empty: give a --dest-prefix that is not")
                    if self._keyring.path and self.folder is None:
                        kv.value = self._keyring.move(self.origin(key), key, kv.value)
                yield kv

    def _keep(self, records: Iterable[Record], report: Callable[[], None]) -> None:
        page, size = RangeResponse(), 0
        for key, value, lease, ttl in records:
            kv = page.kvs.add()
            kv.key, kv.value = key, value
            if lease:
                kv.lease = lease
                self.ttls.setdefault(lease, ttl)
            size += len(key) + len(value)
            if size >= _PAGE_BYTES:
                self._add(page, report)
                page, size = RangeResponse(), 0
        self._add(page, report)

    def _add(self, page: RangeResponse, report: Callable[[], None]) -> None:
        self._spool.add(page.SerializeToString())
        self.keys += len(page.kvs)
        report()

    def _missing_slash(self, old: str) -> Failure:
        remedy = quoting.command("--dest-prefix", self.prefix + b"/")
        return Failure(f"{old}a would become {name(self.prefix)}a: use {remedy}", BAD_ARGUMENTS)


def _lines(stream: IO[bytes], label: str) -> Iterator[bytes]:
    source = f"a line of {label}"
    try:
        yield from iter(partial(read_line, stream, source, session().input_bytes), b"")
    except TooLong as error:
        raise session().too_long(source, ERROR) from error
    except packing.UNPACKING_ERRORS as error:
        raise Failure(f"cannot unpack {label} ({error}): copy it again, or export the keys again") from error
    except OSError as error:
        raise Failure(f"cannot read {label}: {error.strerror}") from error
