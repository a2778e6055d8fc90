"""top: the clients that cause the most load."""

import asyncio
import json
import os
import sys
from collections.abc import Awaitable, Callable
from functools import partial

import click
lazy from rich.console import Console, Group
lazy from rich.live import Live
lazy from rich.table import Table
lazy from rich.text import Text

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import DURATION, POSITIVE, Command
from raftctl.printers import write_line, write_lines
from raftctl.printers.columns import columns
from raftctl.progress import waiting
from raftctl.session import session
from raftkv.admin.relays import cause
from raftkv.admin.top import HEADINGS, LIMIT, MAX_SECONDS, SECONDS, Top, gather
from raftkv.client import ClientError
from raftkv.system import stdio
from raftkv.system.terminal import one_line

REFRESH_SECONDS = 2.0
_CELL_CHARACTERS = 60
"""Longest key or user name in a terminal. A longer one could push the other measures off the screen."""


@click.command("top", cls=Command)
@click.option(
    "--since", type=DURATION, metavar="DURATION", help="Start the period this long ago.  [default: 5m before its end]"
)
@click.option("--until", type=DURATION, default="0s", metavar="DURATION", help="End the period this long ago.")
@click.option("--limit", type=POSITIVE, default=LIMIT, metavar="N", help=f"Rows per measure.  [default: {LIMIT}]")
def top(*, since: float | None, until: float, limit: int) -> None:
    """Print the clients that cause the most load, with their keys.

    A client is a host and a user. Behind a proxy, the host is the proxy's. Each row shows a client's load at one key or
    prefix, and its share of the measure. A client can have several rows, and no load counts in two of them. The
    heaviest client comes first, even if its rows are small. Calls without a key show their method, such as (Snapshot).

    \b
      calls      calls, watch requests and renewals
      writes     successful calls that put or delete keys
      written    bytes of those calls, and of writes whose comparison failed
      read       bytes of responses, watch events and snapshots
      watchers   watchers that exist now; none with --until
      grants     granted leases
      failures   calls, watches and renewals that failed with an unexpected error

    HTTP pages, such as /metrics, do not count. The rates are estimated from at most about one in 32
    calls, and one response per 64 KiB, so light clients may be missing. Short periods long ago are rough. Each member
    remembers the last hour, but nothing from before its start. Unreachable members are named below the table.

    In a terminal, the table is refreshed until Ctrl-C. It is printed once into a pipe, or with -w or --until. The
    command needs raftkv and, with authentication, the role root.

    \b
    Examples:
      raftctl top
      raftctl top --since 10m --limit 10 --user root
      raftctl top --since 42m --until 38m
      raftctl top -w json | jq -r '.measures.writes[0].host'
    """
    session().printer("simple", "json")
    since = min(max(until, 0) + SECONDS, MAX_SECONDS) if since is None else since
    if not 1 <= since <= MAX_SECONDS:
        raise Failure(f"--since {since:g}s is out of range: give a duration from 1s to 1h", BAD_ARGUMENTS)
    if not 0 <= until < since:
        raise Failure(f"--until {until:g}s is out of range: give 0s or more, and less than {since:g}s", BAD_ARGUMENTS)
    client = session().async_client()
    refreshes = sys.stdout.isatty() and not session().is_set("write-out") and os.environ.get("TERM") != "dumb"

    async def run() -> None:
        async with client:
            with waiting("asking the members"):
                found = await gather(client, since, limit, until)
            if refreshes and not until:
                await _refresh(found, partial(gather, client, since, limit))
            elif session().form == "json":
                measures = {name: [one._asdict() for one in loads] for name, loads in found.measures.items()}
                write_line(json.dumps(found._asdict() | {"measures": measures}))
            else:
                write_lines([*columns([HEADINGS, *found.rows()], "<>><<<"), found.summary(), *found.gaps()])

    asyncio.run(run())


async def _refresh(found: Top, ask: Callable[[], Awaitable[Top]]) -> None:
    """Redraw the table until the task is cancelled. The last one stays on the screen."""
    problems: list[str] = []
    with Live(
        console=Console(file=stdio.unescaped(sys.stdout)),
        auto_refresh=False,
        redirect_stdout=False,
        redirect_stderr=False,
    ) as live:
        # rich hides the cursor, which would stay hidden if the command is killed or suspended.
        live.console.show_cursor()
        while True:
            live.update(_screen(live.console, found, problems), refresh=True)
            await asyncio.sleep(REFRESH_SECONDS)
            try:
                found, problems = await ask(), []
            except ClientError as error:
                problems = [f"This table is out of date: {cause(error)}."]


def _screen(console: Console, found: Top, problems: list[str]) -> Group:
    """Return the table with as many rows as fit on the screen. Long keys and user names wrap in their columns."""
    warnings = [Text(one_line(line), "yellow") for line in (*found.gaps(), *problems)]
    most = min(console.height, max(1, *map(len, found.measures.values())))
    for limit, length in [*((rows, _CELL_CHARACTERS) for rows in range(most, 0, -1)), (1, _CELL_CHARACTERS // 2)]:
        table = Table(box=None, pad_edge=False)
        for number, heading in enumerate(HEADINGS):
            table.add_column(
                heading, justify="right" if number in (1, 2) else "left", no_wrap=number < 3, overflow="fold"
            )
        for row in found.rows(limit):
            cells = (cell if len(cell) <= length else f"{cell[: length - 3]}..." for cell in map(one_line, row))
            # Unlike a string, a `Text` is not parsed as markup.
            table.add_row(*map(Text, cells), style="" if row[0] else "dim")
        screen = Group(table, Text(one_line(found.summary())), *warnings)
        if len(console.render_lines(screen)) < console.height:
            break
    return screen
