"""The diff of a revert or an import, in lines that are safe to print to a terminal."""

import re
from collections.abc import Iterable, Iterator, Mapping

from raftctl.golang import name, raw
from raftctl.kubernetes.encryption import ENCRYPTED
from raftctl.printers import write_all
from raftctl.printers.values import MAX_LINE_CHARACTERS
from raftctl.printers.view import View
from raftctl.revert.plan import Change, Plan
from raftkv.admin.wording import plural
from raftkv.pb.kv_pb2 import KeyValue

_is_plain_line = re.compile(rb"(?!%b| *[\[{])[ -~]{0,%d}" % (ENCRYPTED, MAX_LINE_CHARACTERS)).fullmatch
"""Matches a value that `View.diff` shows as it is, in one line. Most values are such, and it is many times slower."""


def print_diff(texts: Iterable[str]) -> None:
    """Print texts of this module, each of one or more lines."""
    write_all(raw(f"{text}\n") for text in texts)


def diff(change: Change, view: View, source: str) -> str:
    """Return the unified diff from the present of a key to its past. `source` describes the latter in the heading."""
    key, past, present = change
    old = "missing" if present is None else f"mod revision {present.mod_revision}{_lease(present.lease)}"
    new = "deleted" if past is None else source + _lease(past.lease)
    hunks = _hunks(present, past, view)
    if not hunks and past is not None and present is not None:
        has_same_lease = bool(past.lease) == bool(present.lease)
        hunks = f" (the same contents, with {'the current encryption' if has_same_lease else 'another lease'})"
    shown = name(key)
    return f"--- {shown}\t{old}\n+++ {shown}\t{new}\n{hunks}"


def _hunks(before: KeyValue | None, after: KeyValue | None, view: View) -> str:
    old, new = b"" if before is None else before.value, b"" if after is None else after.value
    if not (_is_plain_line(old) and _is_plain_line(new)):
        return "\n".join(view.diff(before, after))
    if before is None:
        return f"@@ -0,0 +1 @@\n+{new.decode()}"
    if after is None:
        return f"@@ -1 +0,0 @@\n-{old.decode()}"
    return "" if old == new else f"@@ -1 +1 @@\n-{old.decode()}\n+{new.decode()}"


def _lease(lease: int) -> str:
    return ", with a lease" if lease else ""


def listed(counts: Mapping[str, int]) -> str:
    """Return the counts that are not 0.

    >>> listed({"to create": 1200, "kept": 0, "unchanged": 1})
    '1,200 to create, 1 unchanged'
    """
    return ", ".join(f"{count:,} {what}" for what, count in counts.items() if count)


def transactions_note(transactions: int) -> list[str]:
    """Return a line if the writes are not atomic."""
    note = f"This needs {plural(transactions, 'transaction')}, so clients can see the states in between."
    return [note] if transactions > 1 else []


def describe(plan: Plan, writes: Iterable[Change], revision: int, view: View) -> Iterator[str]:
    """Yield the diff of a revert, the keys that it leaves alone, and a summary.

    Args:
        writes: the plan's writes in their order.
        revision: the revision that it goes back to.
        view: compares the values.
    """
    counts = {"to create": 0, "to change": 0, "to delete": 0}
    source = f"as at revision {revision}"
    for change in writes:
        counts["to delete" if change.past is None else "to create" if change.present is None else "to change"] += 1
        yield diff(change, view, source)
    for key, has_lease in plan.leased.items():
        yield f"skipped {name(key)}: it {'has a lease' if has_lease else f'had a lease at revision {revision}'}"
    for key in plan.kept:
        yield f"kept {name(key)}: it did not exist at revision {revision}; --delete-new deletes it"
    if summary := listed({**counts, "skipped": len(plan.leased), "kept": len(plan.kept), "unchanged": plan.unchanged}):
        yield f"Keys compared with revision {revision}: {summary}."
    else:
        yield f"No key is selected, now or at revision {revision}. Check KEY, --prefix and --match."
