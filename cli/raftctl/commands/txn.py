"""txn, and the text format of transactions, which is etcdctl's.

A transaction has three parts, each terminated by an empty line: comparisons, the requests to run if all of them are
true, and the requests to run otherwise.

    compare = target '("' key '")' space operator space '"' value '"'
    request = ("put" | "get" | "del") arguments and flags of the command of that name

Keys and values in comparisons are Go string literals. Arguments of a request can be in double quotes with Go's escapes,
or in single quotes without escapes.
"""

import re
import sys
from collections.abc import Callable, Iterator
from typing import IO

import click

from raftctl import golang
from raftctl.commands import kv
from raftctl.failure import INVALID_INPUT, Failure, UsageFailure
from raftctl.flags import Command, Line, switch
from raftctl.printers import write_line
from raftctl.session import session
from raftctl.startup import when_ready
from raftkv.client import rpcs
from raftkv.pb import rpc_pb2

_TARGETS = {"ver": "VERSION", "c": "CREATE", "m": "MOD", "val": "VALUE"}
_TARGETS |= {"version": "VERSION", "create": "CREATE", "mod": "MOD", "value": "VALUE", "lease": "LEASE"}
_FIELDS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "LEASE": "lease"}
_RESULTS = {"=": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER"}
_WORD = re.compile(r""""(?:\\.|[^"\\])*"|'[^']*'|[^\s'"]\S*""")
_OPERATOR = re.compile(r"\)[ \t]+(\S+)(?:[ \t]+|$)")


@click.command("txn", cls=Command)
@switch("-i", "--interactive", help="Prompt for each part.")
def txn(*, interactive: bool) -> None:
    """Run a transaction, read from standard input.

    The input has three parts: comparisons, the requests to run if all comparisons are true, and the requests to run
    otherwise. Write one per line, and an empty line after each part.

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

    def part(prompt: str) -> Iterator[str]:
        if interactive:
            write_line(prompt)
        return read_part(sys.stdin.buffer)

    request = rpc_pb2.TxnRequest()
    request.compare.extend(map(parse_compare, part("compares:")))
    request.success.extend(map(parse_request, part("success requests (get, put, del):")))
    request.failure.extend(map(parse_request, part("failure requests (get, put, del):")))
    with client:
        printer.keys(when_ready(lambda: client.call(rpcs.txn_rpc(request), request)))


def read_part(source: IO[bytes]) -> Iterator[str]:
    """Yield the lines before the next empty line.

    Raises:
        Failure: the input ends without an empty line. An incomplete transaction must not run.
    """
    while True:
        line = source.readline()
        if not line.endswith(b"\n"):
            raise Failure(
                "the transaction is incomplete: write an empty line after each of its three parts", INVALID_INPUT
            )
        text = line.decode("utf-8", "surrogateescape").strip()
        if not text:
            return
        yield text


def parse_compare(line: str) -> rpc_pb2.Compare:
    """Parse `target("key") op "value"`.

    Raises:
        Failure: the line is malformed.
    """
    name, opened, rest = line.partition("(")
    if opened and name not in _TARGETS:
        raise Failure(f"{line}: unknown target {name}, expected create, mod, version, lease or value", INVALID_INPUT)
    try:
        key, rest = golang.scan_quoted(rest.lstrip(" \t"))
        match = _OPERATOR.match(rest)
        value, _ = golang.scan_quoted(rest[match.end() :] if match else "")
    except ValueError:
        match = None
    if match is None:
        raise Failure(f'{line}: a comparison has the form mod("key") = "value"', INVALID_INPUT)
    operator = match[1]
    if operator not in _RESULTS:
        raise Failure(f"{line}: unknown operator {operator}, expected =, !=, < or >", INVALID_INPUT)
    target = _TARGETS[name]
    compare = rpc_pb2.Compare(key=key, target=target, result=_RESULTS[operator])
    if target == "VALUE":
        compare.value = value
        return compare
    try:
        number = golang.parse_int(value.decode("utf-8", "replace"), 16 if target == "LEASE" else 10)
    except ValueError as error:
        raise Failure(f"{line}: {error}", INVALID_INPUT) from error
    setattr(compare, _FIELDS[target], number)
    return compare


def split_words(line: str) -> list[str]:
    """Split a request into arguments. Bytes that are not UTF-8 become surrogate escapes.

    Raises:
        Failure: an escape is invalid.
    """
    words = []
    for word in _WORD.findall(line):
        if word[0] == "'":
            words.append(word[1:-1])
        elif word[0] == '"':
            try:
                unquoted, _ = golang.scan_quoted(word)
                words.append(unquoted.decode("utf-8", "surrogateescape"))
            except ValueError as error:
                raise Failure(f"{word}: {error}", INVALID_INPUT) from error
        else:
            words.append(word)
    return words


_REQUESTS: dict[str, tuple[Line, Callable[..., rpc_pb2.RequestOp]]] = {
    "put": (
        Line(kv.put, without=("file", "dry_run", "force", "ttl")),
        lambda *words, **flags: rpc_pb2.RequestOp(request_put=kv.put_request(bytes, *words, **flags)),
    ),
    "get": (
        Line(kv.get, without=("source", "skip_hash_check", "globs")),
        lambda *words, **flags: rpc_pb2.RequestOp(request_range=kv.range_request(*words, **flags)),
    ),
    "del": (
        Line(kv.delete),
        lambda *words, **flags: rpc_pb2.RequestOp(request_delete_range=kv.delete_request(*words, **flags)),
    ),
}


def parse_request(line: str) -> rpc_pb2.RequestOp:
    """Parse a put, get or del line.

    Raises:
        Failure: the request is malformed.
    """
    name, *words = split_words(line) or [""]
    if not words or name not in _REQUESTS:
        raise Failure(f"{line}: expected put, get or del with a key", INVALID_INPUT)
    parser, build = _REQUESTS[name]
    try:
        arguments, flags = parser.parse(words)
        return build(*arguments, **flags)
    except Failure as error:
        status = INVALID_INPUT if isinstance(error, UsageFailure) else error.status
        raise Failure(f"{line}: {error}", status) from error
