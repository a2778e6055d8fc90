"""export: the keys with a prefix, as lines of JSON."""

import contextlib
import sys
from collections.abc import Callable, Iterator
from functools import partial

import click

from raftctl.flags import INT, Command, from_file
from raftctl.golang import raw
from raftctl.printers import write
from raftctl.revert import sources
from raftctl.session import session
from raftctl.transfer import leases
from raftctl.transfer.lines import encode
from raftkv.pb.rpc_pb2 import RangeResponse
from raftkv.system.progress_bars import ProgressBars, progress_bars
lazy from raftctl.reading.files import opened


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
    selection, rev = sources.Selection(raw(prefix), prefix=True), max(rev, 0)
    with contextlib.ExitStack() as stack:
        remaining: Callable[[int], int]
        if source is None:
            remaining = partial(leases.remaining, stack.enter_context(session().connections()))
            with progress_bars(transient=True) as bars:
                found = stack.enter_context(sources.from_cluster(selection, rev, bars, remedy="use a later --rev"))
        else:
            file = stack.enter_context(opened(source, skip_hash_check=skip_hash_check))
            found, remaining = sources.from_file(file.read, selection, rev), file.remaining
        _print(found, selection.key, remaining)


def _print(found: sources.Fetched, prefix: bytes, remaining: Callable[[int], int]) -> None:
    ttls = {0: 0}

    def pages(show: Callable[[int, int], None]) -> Iterator[RangeResponse]:
        done = 0
        for page in found.pages:
            ttls.update(leases.for_each(remaining, (one for one in {kv.lease for kv in page.kvs} if one not in ttls)))
            yield page
            show(done := done + len(page.kvs), found.count)

    # A bar would garble the lines on a terminal.
    with contextlib.nullcontext(ProgressBars(None)) if sys.stdout.isatty() else progress_bars(transient=True) as bars:
        for lines in encode(pages(bars.counter("writing")), ttls, found.revision, prefix):
            write(lines)
