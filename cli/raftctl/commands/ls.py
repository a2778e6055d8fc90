"""ls: one level of the keys, as a tree that is split at slashes."""

import contextlib
import json
import sys
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager

import click

from raftctl.flags import INT, Command, from_file
from raftctl.golang import name, raw
from raftctl.printers import write_lines
from raftctl.reading.blocking import iterating
from raftctl.session import session
from raftkv.admin.browse.tree import Caller, all_children
from raftkv.client import rpcs
from raftkv.errors import PermissionDenied
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.protocol.prefix import prefix_end
lazy from raftctl.reading.files import opened

_COUNT_COLUMNS = 7
"""Width of the counts. It is fixed, because lines are printed before the largest count is known."""


@click.command("ls", cls=Command, arguments="[PREFIX]")
@click.option("--rev", type=INT, default=0, metavar="REVISION", help="List at this revision; 0: the current one.")
@from_file
def ls(prefix: str = "", *, rev: int, source: str | None, skip_hash_check: bool) -> None:
    """List the folders and keys directly below a prefix, with counts.

    A folder is a prefix that ends with a slash, and its count includes the keys of its subfolders. The slash may be
    left out of PREFIX. If there is no such folder, the names that begin with PREFIX are listed. No values are read.

    \b
    Examples:
      raftctl ls /registry
      raftctl ls /registry/pods/default/ --rev 1200
      raftctl ls /registry --from backup.db
      raftctl ls /registry -w json | jq -r 'select(.keys > 1000).name'
    """
    session().printer("simple", "json")
    line = _json_line if session().form == "json" else _line
    is_empty = True
    reader = session().async_client() if source is None else _file(source, raw(prefix), max(rev, 0), skip_hash_check)
    with iterating(_entries(reader, raw(prefix), max(rev, 0))) as pages:
        for page in filter(None, pages):
            write_lines(line(key, count) for key, count in page)
            is_empty = False
    if is_empty:
        print(f"No key begins with {name(raw(prefix))}." if prefix else "There are no keys.", file=sys.stderr)


def _file(path: str, prefix: bytes, revision: int, skip_hash_check: bool) -> AbstractAsyncContextManager[Caller]:
    with opened(path, skip_hash_check=skip_hash_check) as file:
        keys = RangeRequest(key=prefix or b"\0", range_end=prefix_end(prefix), revision=revision)
        return contextlib.nullcontext(file.listing(keys))


async def _entries(
    reader: AbstractAsyncContextManager[Caller], prefix: bytes, revision: int
) -> AsyncGenerator[list[tuple[bytes, int]]]:
    """Yield pages of whole names with their numbers of keys."""
    async with reader as client:
        folder, is_key = await _resolve(client, prefix, revision)
        if is_key:
            yield [(prefix, 1)]
        async for page in all_children(client, folder, revision):
            yield [(folder + child, count) for child, count in page.children.items()]


async def _resolve(client: Caller, prefix: bytes, revision: int) -> tuple[bytes, bool]:
    """Return the prefix to list, and whether a key that it omits has the name of the folder."""

    async def exists(key: bytes, end: bytes = b"") -> bool:
        request = RangeRequest(key=key, range_end=end, count_only=True, revision=revision)
        try:
            return (await client.call(rpcs.RANGE, request)).count > 0
        except PermissionDenied:
            # A role often covers only the folder. If it does not, the listing itself reports the denial.
            return False

    folder = prefix + b"/"
    if prefix[-1:] in (b"", b"/") or not await exists(folder, prefix_end(folder)):
        return prefix, False
    return folder, await exists(prefix)


def _line(key: bytes, count: int) -> str:
    return f"{count:>{_COUNT_COLUMNS}}  {name(key)}"


def _json_line(key: bytes, count: int) -> str:
    return json.dumps({"name": name(key), "keys": count}, separators=(",", ":"))
