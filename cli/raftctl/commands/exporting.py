"""export: the keys with a prefix, as lines of JSON."""

import contextlib
import sys
from collections.abc import Callable, Iterable
from functools import cache, partial

import click

from raftctl.flags import INT, Command, from_file
from raftctl.golang import raw
from raftctl.printers import write
from raftctl.revert import sources
from raftctl.revert.plan import Selection
from raftctl.session import session
from raftctl.transfer.lines import Record, encode
from raftkv.client import Client
from raftkv.system.progress_bars import ProgressBars, progress_bars


@click.command("export", cls=Command, arguments="PREFIX")
@click.option("--rev", type=INT, default=0, metavar="REVISION", help="Read at this revision; 0: the current one.")
@from_file
def export(prefix: str, *, rev: int, source: str | None, skip_hash_check: bool) -> None:
    """Print the keys with a prefix as JSON lines, for `import`.

    All keys are read at one revision, and their bytes are kept exactly. A key with a lease gets the time that the lease
    has left. The last line has the revision and the number of keys. An export has no history, users or roles: for a
    backup, use `snapshot save`. An empty PREFIX selects all keys.

    \b
    Examples:
      raftctl export /registry/ > registry.jsonl
      raftctl export /app/ --rev 1200 | gzip > app.jsonl.gz
      raftctl export /app/ --from backup.db > app.jsonl
      raftctl export /app/ | raftctl --endpoints 10.0.0.1:2379 import
    """
    session().printer("simple", "json")
    selection, rev = Selection(raw(prefix), prefix=True), max(rev, 0)
    with contextlib.ExitStack() as stack:
        remaining: Callable[[int], int]
        if source is None:
            client = stack.enter_context(session().client())
            remaining = cache(partial(_remaining, client))
            with progress_bars(transient=True) as bars:
                found = stack.enter_context(
                    sources.from_cluster(client, selection, rev, bars, remedy="use a later --rev")
                )
        else:
            # Imported here because it is slow, and a cluster does not need it.
            from raftctl.reading.files import opened

            file = stack.enter_context(opened(source, skip_hash_check=skip_hash_check))
            found, remaining = sources.from_file(file.read, selection, rev), file.remaining
        lines = encode((Record(kv, remaining(kv.lease)) for kv in found), found.revision, selection.key)
        _print(lines, found.count)


def _remaining(client: Client, lease: int) -> int:
    info = client.lease_info(lease) if lease else None
    return info.remaining if info else 0


def _print(lines: Iterable[bytes], keys: int) -> None:
    # A bar would garble the lines on a terminal.
    with contextlib.nullcontext(ProgressBars(None)) if sys.stdout.isatty() else progress_bars(transient=True) as bars:
        show = bars.counter("writing")
        for done, line in enumerate(lines):
            write(line)
            show(done, keys)
