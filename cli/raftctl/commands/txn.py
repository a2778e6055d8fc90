"""txn, and the text format of transactions, which is etcdctl's.

A transaction has three parts, each terminated by an empty line: comparisons, the requests to run if all of them are
true, and the requests to run otherwise.

    compare = target '("' key '")' space operator space '"' value '"'
    request = ("put" | "get" | "del") arguments and flags of the command of that name

Keys and values in comparisons are Go string literals. Arguments of a request can be in double quotes with Go's escapes,
or in single quotes without escapes. Unlike in etcdctl, text that is left over is an error.
"""

import queue
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from io import BufferedReader
from typing import cast

import click

from raftctl import golang
from raftctl.commands import deleting, kv
from raftctl.failure import BAD_ARGUMENTS, INVALID_INPUT, Failure, UsageFailure, warn
from raftctl.flags import Command, Line, switch
from raftctl.printers import write_line
from raftctl.script import SEPARATORS, numbered, split_words, text_of
from raftctl.session import session
from raftctl.startup import when_ready
from raftkv.client import rpcs
from raftkv.pb import rpc_pb2
from raftkv.system.text import TooLong, read_line

BYTES_PER_LINE = 512
"""Bytes of the limit on the input for which a transaction may have one line."""
PIPE_SECONDS, TERMINAL_SECONDS = 1.0, 0.1
"""Silence after the third part that counts as the end of an input that stays open."""

_EMPTY_LINE_BYTES = 64 << 10
"""Maximum size of a line that is decoded to see if it has only spaces. That takes several times its memory."""
_TARGETS = {"ver": "VERSION", "c": "CREATE", "m": "MOD", "val": "VALUE"}
_TARGETS |= {"version": "VERSION", "create": "CREATE", "mod": "MOD", "value": "VALUE", "lease": "LEASE"}
_FIELDS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "LEASE": "lease"}
_RESULTS = {"=": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER"}
_SPACES = SEPARATORS + "\v\x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
"""Go's white space, which etcdctl allows around a line and within a comparison."""
_OPERATOR = re.compile(f"\\)[{_SPACES}]++([^{_SPACES}]++)[{_SPACES}]*+")


@click.command("txn", cls=Command)
@switch("-i", "--interactive", help="Prompt for each part.")
def txn(*, interactive: bool) -> None:
    """Run a transaction, read from standard input.

    The input has three parts: comparisons, the requests to run if all comparisons are true, and the requests to run
    otherwise. Write one per line, and an empty line after each part. Put quotes around a key or a value with spaces.
    Nothing is sent if any text is left over.

    \b
    Comparisons:  create("k") mod("k") version("k") lease("k") value("k"), then = != < or >, then a "value"
    Requests:     put, get and del, with their flags
    \b
    Examples:
      raftctl txn < transaction.txt
      printf 'mod("k") = "0"\\n\\nput k "first"\\n\\nget k\\n\\n' | raftctl txn
      raftctl txn -i
    """
    printer = session().printer()
    client = session().client()
    request = read_transaction(cast(BufferedReader, sys.stdin.buffer), interactive=interactive)
    with client:
        printer.keys(when_ready(lambda: client.call(rpcs.txn_rpc(request), request)))


def read_transaction(file: BufferedReader, *, interactive: bool = False) -> rpc_pb2.TxnRequest:
    """Read the three parts, with a prompt for each if `interactive`.

    Raises:
        Failure: the input is malformed, incomplete or too long, or text follows it.
    """
    source = _Input(file, session().input_bytes)

    def part[T](prompt: str, parse: Callable[[str], T]) -> Iterable[T]:
        if interactive:
            write_line(prompt)
        first, lines = source.count + 1, source.part()
        # A person gets each error immediately. Parsing is slow, so a pipe is first read up to the limits.
        return list(_parsed(lines, first, parse)) if file.isatty() else _parsed(list(lines), first, parse)

    request = rpc_pb2.TxnRequest(
        compare=part("compares:", parse_compare),
        success=part("success requests (get, put, del):", parse_request),
        failure=part("failure requests (get, put, del):", parse_request),
    )
    if not source.ends() and not (interactive or file.isatty()):
        warn("standard input is still open, but the transaction is complete, so nothing more is read")
    return request


def _parsed[T](lines: Iterable[bytes], first: int, parse: Callable[[str], T]) -> Iterator[T]:
    for number, line in enumerate(lines, first):
        with numbered(number):
            parsed = parse(text_of(line))
        yield parsed


class _Input:
    """The text of a transaction, of at most `limit` bytes."""

    def __init__(self, file: BufferedReader, limit: int) -> None:
        self._file = file
        self._left = limit
        self._max_lines = limit // BYTES_PER_LINE
        self.count = 0
        """Number of complete lines that were read."""

    def part(self) -> Iterator[bytes]:
        """Yield the lines before the next empty line.

        Raises:
            Failure: the input is too long, in another encoding, or ends early. An incomplete transaction must not run.
        """
        while len(line := self._read()) > _EMPTY_LINE_BYTES or text_of(line).lstrip(_SPACES):
            yield line

    def _read(self) -> bytes:
        if self.count == self._max_lines:
            remedy = "split it, or raise --max-request-bytes"
            raise Failure(f"the transaction has more than {self._max_lines:,} lines: {remedy}", INVALID_INPUT)
        try:
            line = read_line(self._file, "the transaction", self._left)
        except TooLong as error:
            raise session().too_long("the transaction", INVALID_INPUT) from error
        if not line.endswith(b"\n"):
            # An encoding with other line ends is the more useful cause.
            text_of(line[:_EMPTY_LINE_BYTES])
            remedy = "write an empty line after each of its three parts"
            raise Failure(f"the transaction is incomplete: {remedy}", INVALID_INPUT)
        self._left -= len(line)
        self.count += 1
        return line

    def ends(self) -> bool:
        """Read what follows the third part. Return whether the input has ended, rather than fallen silent.

        etcdctl does not wait for the end, so a person or a program may keep the input open until the response arrives.

        Raises:
            Failure: there is more than empty lines.
        """
        pieces = queue.Queue[bytes](1)

        def read() -> None:
            while piece := self._file.read1():
                pieces.put(piece)
            pieces.put(b"")

        seconds = TERMINAL_SECONDS if self._file.isatty() else PIPE_SECONDS
        # Windows can wait for a pipe with a timeout only in another thread.
        threading.Thread(target=read, daemon=True).start()
        try:
            while piece := pieces.get(timeout=seconds):
                rest = piece.lstrip()
                self.count += piece.count(b"\n", 0, len(piece) - len(rest))
                self._left -= len(piece)
                if rest:
                    problem = "text follows the third part: write exactly one empty line after each part"
                    raise Failure(f"line {self.count + 1}: {problem}", INVALID_INPUT)
                if self._left < 0:
                    raise session().too_long("the transaction", INVALID_INPUT)
        except queue.Empty:
            return False
        return True


def parse_compare(line: str) -> rpc_pb2.Compare:
    """Parse `target("key") op "value"`.

    Raises:
        Failure: the line is malformed.
    """
    name, opened, rest = line.strip(_SPACES).partition("(")
    if opened and name not in _TARGETS:
        raise Failure(f"unknown target {name}, expected create, mod, version, lease or value", INVALID_INPUT)
    try:
        key, rest = golang.scan_quoted(rest.lstrip(_SPACES))
        match = _OPERATOR.match(rest)
        value, rest = golang.scan_quoted(rest[match.end() :] if match else "")
    except ValueError:
        match = None
    if match is None:
        raise Failure(
            'expected a comparison such as mod("key") = "value", or an empty line before the requests', INVALID_INPUT
        )
    if rest:
        problem = f"{rest.lstrip(_SPACES)} follows the comparison"
        raise Failure(f"{problem}: write each comparison on its own line; all of them must be true", INVALID_INPUT)
    operator = match[1]
    if operator not in _RESULTS:
        raise Failure(f"unknown operator {operator}, expected =, !=, < or >", INVALID_INPUT)
    target = _TARGETS[name]
    compare = rpc_pb2.Compare(key=key, target=target, result=_RESULTS[operator])
    if target == "VALUE":
        compare.value = value
        return compare
    try:
        number = golang.parse_int(value.decode("utf-8", "replace"), 16 if target == "LEASE" else 10)
    except ValueError as error:
        raise Failure(str(error), INVALID_INPUT) from error
    setattr(compare, _FIELDS[target], number)
    return compare


def _no_value() -> bytes:
    raise Failure('missing VALUE: write it after the key, or "" for an empty one', BAD_ARGUMENTS)


_REQUESTS: dict[str, tuple[Line, Callable[..., rpc_pb2.RequestOp]]] = {
    "put": (
        Line(kv.put, without=("file", "dry_run", "force", "ttl")),
        lambda *words, **flags: rpc_pb2.RequestOp(request_put=kv.put_request(_no_value, *words, **flags)),
    ),
    "get": (
        Line(kv.get, without=("source", "skip_hash_check", "globs", "grep")),
        lambda *words, **flags: rpc_pb2.RequestOp(request_range=kv.range_request(*words, **flags)),
    ),
    "del": (
        Line(deleting.delete, without=("dry_run",)),
        lambda *words, **flags: rpc_pb2.RequestOp(request_delete_range=deleting.delete_request(*words, **flags)),
    ),
}


def parse_request(line: str) -> rpc_pb2.RequestOp:
    """Parse a put, get or del line.

    Raises:
        Failure: the request is malformed.
    """
    trimmed = line.rstrip(_SPACES)
    # etcdctl would cut it off, so that `del --prefix` would delete more than was typed.
    if (space := line[len(trimmed) : len(trimmed) + 1]) not in SEPARATORS:
        raise Failure(
            f"the last word ends with the space U+{ord(space):04X}: remove it, or put it in quotes", INVALID_INPUT
        )
    name, *words = split_words(trimmed.lstrip(_SPACES)) or [""]
    if not words or name not in _REQUESTS:
        raise Failure("expected put, get or del with a key", INVALID_INPUT)
    parser, build = _REQUESTS[name]
    try:
        arguments, flags = parser.parse(words)
        return build(*arguments, **flags)
    except UsageFailure as error:
        remedy = "see `raftctl txn --help`, or put -- before a word that begins with a dash"
        raise Failure(f"{error}: {remedy}", INVALID_INPUT) from error
