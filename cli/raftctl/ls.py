"""ls: one level of the keys, as a tree that is split at slashes."""

import json
import sys
from collections.abc import AsyncGenerator

import click

from raftctl.blocking import iterating
from raftctl.flags import INT, Command
from raftctl.golang import raw
from raftctl.printers import write_line
from raftctl.printers.values import name
from raftctl.session import session
from raftkv.client import AsyncClient, rpcs
from raftkv.errors import PermissionDenied
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.protocol.prefix import prefix_end
from raftkv.tools.browse.tree import all_children

_COUNT_COLUMNS = 7
"""Width of the counts. It is fixed, because lines are printed before the largest count is known."""


@click.command("ls", cls=Command, arguments="[PREFIX]")
@click.option("--rev", type=INT, default=0, metavar="REVISION", help="List at this revision; 0: the current one.")
def ls(prefix: str = "", *, rev: int) -> None:
    """List the folders and keys directly below a prefix, with counts.

    A folder is a prefix that ends with a slash, and its count includes the keys of its subfolders. The slash may be
    left out of PREFIX. If there is no such folder, the names that begin with PREFIX are listed. No values are read.

    \b
    Examples:
      raftctl ls /registry
      raftctl ls /registry/pods/default/ --rev 1200
      raftctl ls /registry -w json | jq -r 'select(.keys > 1000).name'
    """
    session().printer("simple", "json")
    line = _json_line if session().form == "json" else _line
    is_empty = True
    with iterating(_entries(session().async_client(), raw(prefix), max(rev, 0))) as pages:
        for page in filter(None, pages):
            write_line("\n".join(line(key, count) for key, count in page))
            is_empty = False
    if is_empty:
        print(f"No key begins with {name(raw(prefix))}." if prefix else "There are no keys.", file=sys.stderr)


async def _entries(client: AsyncClient, prefix: bytes, revision: int) -> AsyncGenerator[list[tuple[bytes, int]], None]:
    """Yield pages of whole names with their numbers of keys."""
    async with client:
        folder, is_key = await _resolve(client, prefix, revision)
        if is_key:
            yield [(prefix, 1)]
        async for page in all_children(client, folder, revision):
            yield [(folder + child, count) for child, count in page.children.items()]


async def _resolve(client: AsyncClient, prefix: bytes, revision: int) -> tuple[bytes, bool]:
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
