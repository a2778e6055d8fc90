"""history: the retained changes of a key, or a summary of those of a prefix."""

import contextlib
import json
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

import click

from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import UINT, Command, from_file, switch
from raftctl.golang import name, raw
from raftctl.printers import Printer, Row, write_line, write_lines
from raftctl.printers.columns import columns
from raftctl.reading.changes import Changes, ClusterChanges
from raftctl.session import OBJECT_FORMATS, session
from raftkv.admin.wording import plural, size
from raftkv.pb.kv_pb2 import Event
from raftkv.pb.rpc_pb2 import ResponseHeader, WatchResponse
lazy from raftctl.reading.files import opened


@click.command("history", cls=Command, arguments="KEY")
@switch("--summary", help="Print one line for each changed key, the busiest first.")
@switch("--prefix", help="Summarize all keys with the prefix KEY.")
@click.option("--limit", type=UINT, default=0, metavar="N", help="Maximum number of changes or keys; 0: no limit.")
@from_file
def history(key: str, *, summary: bool, prefix: bool, limit: int, source: str | None, skip_hash_check: bool) -> None:
    """Print the retained changes of a key as diffs, the newest first.

    Deletions are included, and so are the versions before them. The last line says where the history ends: a compaction
    removes all versions that were replaced up to its revision. With -w json or -w decoded, each change is a line of
    JSON as from `watch --prev-kv`, and that last line goes to stderr.

    --summary counts the changes of each key since the last compaction, and the bytes that they wrote. It also prints
    the revision of the last deletion, and the managers that have changed a Kubernetes object.

    \b
    Examples:
      raftctl history /registry/pods/default/nginx
      raftctl history /app/config --limit 3 --from backup.db
      raftctl history /registry/deployments/default/web -w decoded | jq .value.spec.replicas
      raftctl history /registry/deployments/default/web --summary
      raftctl history /registry/ --prefix --summary --limit 20
    """
    if prefix and not summary:
        raise Failure("--prefix needs --summary: diffs are printed for one key at a time", BAD_ARGUMENTS)
    if not key and not prefix:
        raise Failure("KEY is empty", BAD_ARGUMENTS)
    printer = session().printer("simple", "json", *(() if summary else OBJECT_FORMATS))
    tell = partial(print, file=sys.stderr) if session().form in ("json", "decoded") else write_line
    with _opened(source, skip_hash_check=skip_hash_check) as changes:
        if summary:
            _summarize(changes, raw(key), min(limit, sys.maxsize), tell, prefix=prefix)
        else:
            _print_changes(changes, raw(key), min(limit, sys.maxsize), tell, printer)


def _opened(path: str | None, *, skip_hash_check: bool) -> contextlib.AbstractContextManager[Changes]:
    if path is None:
        return ClusterChanges()
    return opened(path, skip_hash_check=skip_hash_check)


def _print_changes(changes: Changes, key: bytes, limit: int, tell: Callable[[str], None], printer: Printer) -> None:
    count, oldest = 0, None
    view = None if session().form in ("json", "decoded") else session().view
    for oldest in islice(changes.history(key), limit or None):
        if view is None:
            printer.keys(WatchResponse(header=ResponseHeader(revision=oldest.kv.mod_revision), events=[oldest]))
        else:
            write_lines(view.change(oldest))
        count += 1
    if limit and count == limit:
        tell(f"{plural(count, 'change')}. Any earlier ones are omitted because of --limit.")
    elif changes.confirmed or changes.compacted_revision:
        tell(_ending(name(key), count, oldest, changes.compacted_revision))


def _ending(key: str, count: int, oldest: Event | None, compacted_revision: int) -> str:
    """Return the last line, which says whether earlier changes are lost."""
    compaction = f"the compaction at revision {compacted_revision}"
    if oldest is None:
        return f"{key} has not existed since {compaction}." if compacted_revision else f"{key} has never existed."
    changes = plural(count, "change")
    if not compacted_revision:
        return f"{changes}. The history is complete."
    if oldest.type == Event.DELETE:
        return f"{changes}. The earlier versions were removed by {compaction}."
    if lost := oldest.kv.version - 1:
        were = "was" if lost == 1 else "were"
        return f"{changes}. At least {plural(lost, 'earlier version')} {were} removed by {compaction}."
    return f"{changes}, back to the key's creation. If it existed before, that was removed by {compaction}."


@dataclass(slots=True)
class _Activity:
    """The changes of one key."""

    key: bytes
    changes: int = 0
    written_bytes: int = 0
    deleted_at: int = 0
    """Revision of the last deletion; 0: there is none."""
    exists: bool = True
    managers: dict[str, int] = field(default_factory=dict)

    def row(self) -> Row:
        deletion = f"{self.deleted_at}{', recreated' * self.exists}" if self.deleted_at else "-"
        busiest = Counter(self.managers).most_common() if self.managers else ()
        managers = ", ".join([f"{manager} ({count})" for manager, count in busiest])
        return f"{self.changes:,}", size(self.written_bytes), deletion, name(self.key), managers

    def record(self) -> dict[str, object]:
        counts = {"key": name(self.key), "changes": self.changes, "bytes": self.written_bytes}
        return counts | {"deleted_at": self.deleted_at or None, "exists": self.exists, "managers": self.managers}


def _summarize(changes: Changes, key: bytes, limit: int, tell: Callable[[str], None], *, prefix: bool) -> None:
    found: dict[bytes, _Activity] = {}
    view = session().view
    for event in changes.replay(key, prefix=prefix):
        kv = event.kv
        if (activity := found.get(kv.key)) is None:
            activity = found[kv.key] = _Activity(kv.key)
        activity.changes += 1
        activity.written_bytes += len(kv.value)
        activity.exists = event.type == Event.PUT
        if not activity.exists:
            activity.deleted_at = kv.mod_revision
        elif author := view.author(event):
            manager, _ = author
            activity.managers[manager] = activity.managers.get(manager, 0) + 1
    busiest = sorted(found.values(), key=lambda one: (-one.changes, -one.written_bytes, one.key))[: limit or None]
    if session().form == "json":
        encode = json.JSONEncoder(separators=(",", ":")).encode
        write_lines(encode(activity.record()) for activity in busiest)
    elif busiest:
        headings = ("CHANGES", "BYTES", "DELETED AT", "KEY", "MANAGERS")
        write_lines(columns([headings, *(activity.row() for activity in busiest)], ">><<<"))
    total = plural(sum(activity.changes for activity in found.values()), "change")
    start = f"the compaction at revision {changes.compacted_revision}" if changes.compacted_revision else "the start"
    tell(f"{total} of {plural(len(found), 'key')} since {start}.")
