"""history: the retained changes of a key."""

import sys
from collections.abc import AsyncGenerator
from functools import partial
from itertools import islice

import click

from raftctl.blocking import iterating
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import UINT, Command
from raftctl.golang import raw
from raftctl.messages import event_message
from raftctl.printers import write_line
from raftctl.printers.values import change, name
from raftctl.session import OBJECT_FORMATS, session
from raftkv.client import Event
from raftkv.pb.rpc_pb2 import ResponseHeader, WatchResponse
from raftkv.tools.browse.history import History
from raftkv.tools.doctor.wording import plural

_UNCONFIRMED = (
    "Warning: the server did not confirm that it has sent all deletions, so earlier changes may be missing; "
    "that needs etcd 3.4.31, 3.5.13 or later"
)


@click.command("history", cls=Command, arguments="KEY")
@click.option("--limit", type=UINT, default=0, metavar="N", help="Maximum number of changes; 0: no limit.")
def history(key: str, *, limit: int) -> None:
    """Print the retained changes of a key as diffs, the newest first.

    Deletions are included, and so are the versions before them. The last line says where the history ends: a compaction
    removes all versions that were replaced up to its revision. With -w json or -w decoded, each change is a line of
    JSON as from `watch --prev-kv`, and that last line goes to stderr.

    \b
    Examples:
      raftctl history /registry/pods/default/nginx
      raftctl history /app/config --limit 3
      raftctl history /registry/deployments/default/web -w decoded | jq .value.spec.replicas
    """
    if not key:
        raise Failure("KEY is empty", BAD_ARGUMENTS)
    printer = session().printer("simple", "json", *OBJECT_FORMATS)
    is_json = session().form in ("json", "decoded")
    tell = partial(print, file=sys.stderr) if is_json else write_line
    client = session().async_client()
    found = History(client, raw(key), session()["command-timeout"])

    async def read() -> AsyncGenerator[Event[bytes], None]:
        async with client:
            async for event in found.changes():
                yield event

    count, oldest = 0, None
    with iterating(read()) as events:
        for oldest in islice(events, min(limit, sys.maxsize) or None):
            if is_json:
                header = ResponseHeader(revision=oldest.revision)
                printer.keys(WatchResponse(header=header, events=[event_message(oldest)]))
            else:
                write_line("\n".join(change(event_message(oldest))))
            count += 1
    if limit and count == limit:
        tell(f"{plural(count, 'change')}. Any earlier ones are omitted because of --limit.")
    elif found.confirmed or found.compacted_revision:
        tell(_ending(name(raw(key)), count, oldest, found.compacted_revision))
    if not found.confirmed:
        print(_UNCONFIRMED, file=sys.stderr)


def _ending(key: str, count: int, oldest: Event[bytes] | None, compacted_revision: int) -> str:
    """Return the last line, which says whether earlier changes are lost."""
    compaction = f"the compaction at revision {compacted_revision}"
    if oldest is None:
        return f"{key} has not existed since {compaction}." if compacted_revision else f"{key} has never existed."
    changes = plural(count, "change")
    if not compacted_revision:
        return f"{changes}. The history is complete."
    if oldest.item is None:
        return f"{changes}. The earlier versions were removed by {compaction}."
    if lost := oldest.item.version - 1:
        were = "was" if lost == 1 else "were"
        return f"{changes}. At least {plural(lost, 'earlier version')} {were} removed by {compaction}."
    return f"{changes}, back to the key's creation. If it existed before, that was removed by {compaction}."
