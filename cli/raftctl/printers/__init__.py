"""The output formats of --write-out.

`formats` selects a subclass of `Printer` from `simple`, `json`, `fields`, `protobuf`, `table`, `yaml`, `decoded`,
`manifest` or `terminal`. `columns` aligns text for the commands that etcdctl does not have. `values` renders single
values, and `view` decrypts and compares them. `messages` and `backup_listing` prepare results for the formats.
"""

import functools
import sys
from collections.abc import Callable, Iterable, Sequence

from google.protobuf.message import Message

from raftctl.golang import raw
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.enum_names import enum_name
from raftkv.system.terminal import one_line

type Row = tuple[str, ...]
_WRITE_BYTES = 64 << 10


class Printer:
    """Prints responses. `Session.printer` refuses formats that a command does not support.

    `answer` and `table` are not abstract, because a format implements only what its commands need.
    """

    compares = False
    """Whether the format prints changes as diffs, so that a watch must request the previous values."""
    format_page: Callable[[rpc_pb2.RangeResponse], bytes] | None = None
    """The function that formats a page's keys before the range is complete, if there is one."""

    def __init__(self, *, hexadecimal: bool, value_only: bool = False) -> None:
        self.hexadecimal = hexadecimal
        self.value_only = value_only
        """Whether to print values without their keys (simple)."""

    def answer(self, response: Message, *lines: str) -> None:
        """Print a response, or in the simple format the `lines` that describe it."""
        raise NotImplementedError

    def keys(self, response: Message) -> None:
        """Print the response to a put, get, del, txn or watch."""
        self.answer(response)

    def pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse], *, one_key: bool) -> None:
        """Print the keys in `pages` as one response, with the header, `more` and `count` of `summary`."""
        for page in pages:
            self.keys(page)

    def formatted_pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[bytes]) -> None:
        """Like `pages`, for the results of `format_page`."""
        raise NotImplementedError

    def key_pages(self, summary: rpc_pb2.RangeResponse, pages: Iterable[rpc_pb2.RangeResponse]) -> None:
        """Print `pages` whose values were not requested."""
        self.pages(summary, pages, one_key=False)

    def progress(self, revision: int) -> None:
        """Print a progress notification of a watch. etcdctl prints this text in every format."""
        write_line(f"progress notify: {revision}")

    def table(self, headings: Row, rows: Sequence[Row], records: object) -> None:
        """Print a list as a table (table) or as comma-separated lines (simple).

        The other formats print `records`, which are a message, a dictionary or a list of dictionaries.
        """
        raise NotImplementedError


@functools.cache
def event_type(number: int) -> str:
    """Return the name of the type of an event."""
    return enum_name(kv_pb2.Event.EventType.DESCRIPTOR, number)


def shown(data: bytes) -> str:
    """Decode arbitrary bytes losslessly, so that `write_line` prints exactly these bytes."""
    return data.decode("utf-8", "surrogateescape")


def write(data: bytes) -> None:
    """Write bytes to stdout. Values need not be valid UTF-8. Their newlines begin lines even in a terminal."""
    sys.stdout.buffer.write(data)


def write_all(pieces: Iterable[bytes]) -> None:
    """Write pieces to stdout, which has no buffer, with few system calls and little memory."""
    batch = bytearray()
    for piece in pieces:
        batch += piece
        if len(batch) >= _WRITE_BYTES:
            write(bytes(batch))
            batch.clear()
    write(bytes(batch))


def write_line(text: str) -> None:
    """Write a line to stdout in UTF-8, regardless of the locale. A terminal shows a newline within it as an escape."""
    write(raw(one_line(text) if sys.stdout.isatty() else text) + b"\n")


def write_lines(lines: Iterable[str]) -> None:
    """Write several lines, each as by `write_line`, at once."""
    write(raw("\n".join([*map(displayed(), lines), ""])))


def displayed() -> Callable[[str], str]:
    """Return the function that converts a text to the form that it has within a line of stdout."""
    return one_line if sys.stdout.isatty() else str


def in_line() -> Callable[[bytes], bytes]:
    """Like `displayed`, for bytes."""
    return (lambda data: one_line(shown(data)).encode()) if sys.stdout.isatty() else bytes
