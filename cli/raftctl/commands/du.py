"""du: keys and bytes by prefix."""

import asyncio
import contextlib
import json
import os
from collections.abc import Iterator

import click

from raftctl.failure import Failure
from raftctl.flags import POSITIVE, Command, from_file
from raftctl.printers import Row, write_line, write_lines
from raftctl.printers.columns import columns
from raftctl.session import session
from raftkv import errors
from raftkv.admin.browse.usage import DEPTH, TOP, Tally, Usage, add_history, scan
from raftkv.admin.wording import printable, size
from raftkv.client import Refused
from raftkv.system.progress_bars import progress_bars
lazy from raftctl.reading.files import opened


@click.command("du", cls=Command, arguments="[PREFIX]")
@click.option("--depth", type=POSITIVE, default=DEPTH, metavar="N", help=f"Levels to list.  [default: {DEPTH}]")
@click.option("--top", type=POSITIVE, default=TOP, metavar="N", help=f"Entries under each prefix.  [default: {TOP}]")
@from_file
def du(prefix: str = "", *, depth: int, top: int, source: str | None, skip_hash_check: bool) -> None:
    """Print the number and size of the keys by prefix, the largest first.

    Keys are split at slashes. A size is that of the current keys and values. All values below PREFIX are read, in pages
    at one revision. Without PREFIX, a last line shows the rest of the store: history, which a compaction would free,
    and overhead, which it would not. For a snapshot, the column HISTORY shows the history of each prefix.

    \b
    Examples:
      raftctl du
      raftctl du /registry/ --depth 1 --top 5
      raftctl du --from backup.db -w json
    """
    printer = session().printer("simple", "table", "json")
    tally = Tally(os.fsencode(prefix), depth, top)
    if source is None:
        store = _read_cluster(tally)
    else:
        store = None
        _read_snapshot(tally, source, skip_hash_check=skip_hash_check)
    total, history = tally.result(), source is not None
    rest = max(0, (store or 0) - total.size)
    if session().form == "json":
        sizes = {"store_bytes": store, "history_and_overhead_bytes": rest} if store else {}
        write_line(json.dumps({"revision": tally.revision} | sizes | _record(total, history=history)))
        return
    headings = ("SIZE", *(["HISTORY"] if history else []), "KEYS", "PREFIX")
    rows = [*_rows(total, history=history), _row(total, f"total at revision {tally.revision}", history=history)]
    if session().form == "table":
        width = max(len(row[-1]) for row in rows)
        printer.table(headings, [(*row[:-1], row[-1].ljust(width)) for row in rows], None)
    else:
        write_lines(columns([headings, *rows], ">" * (len(headings) - 1) + "<"))
    if store:
        write_line(f"History and overhead: {size(rest)}, or {rest / store:.0%} of the {size(store)} in the store.")


def _read_cluster(tally: Tally) -> int | None:
    """Add the keys to the tally. Return the bytes that the store uses, unless there is a prefix or that is refused."""
    client = session().async_client()

    async def read() -> int | None:
        async with client:
            async for done, total in scan(client, tally):
                bars.show("reading", done, total, f"{done:,} of {total:,} keys")
            with contextlib.suppress(Refused):
                return None if tally.prefix else (await client.admin.status()).db_size_in_use
        return None

    try:
        with progress_bars(transient=True) as bars:
            return asyncio.run(read())
    except errors.Compacted as error:
        remedy = "try again with a longer prefix, or save a snapshot and use --from"
        raise Failure(f"revision {tally.revision} was compacted while it was read: {remedy}") from error


def _read_snapshot(tally: Tally, path: str, *, skip_hash_check: bool) -> None:
    with opened(path, skip_hash_check=skip_hash_check) as file:
        add_history(tally, file.sizes())


def _row(usage: Usage, name: str, *, history: bool) -> Row:
    return size(usage.size), *([size(usage.history)] if history else []), f"{usage.keys:,}", name


def _rows(parent: Usage, indent: str = "", *, history: bool) -> Iterator[Row]:
    for child in parent.children:
        yield _row(child, indent + printable(child.prefix), history=history)
        yield from _rows(child, indent + "  ", history=history)
    if parent.omitted:
        yield _row(parent.rest(), f"{indent}({parent.omitted:,} more)", history=history)


def _record(usage: Usage, *, history: bool) -> dict[str, object]:
    return {
        "prefix": printable(usage.prefix),
        "keys": usage.keys,
        "bytes": usage.size,
        **({"history_bytes": usage.history} if history else {}),
        "omitted": usage.omitted,
        "children": [_record(child, history=history) for child in usage.children],
    }
