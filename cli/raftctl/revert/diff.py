"""Describes the plan of a revert, in lines that are safe to print to a terminal. Without I/O."""

import difflib
import hashlib
from collections.abc import Iterator
from itertools import islice

from raftctl import golang
from raftctl.revert.plan import Change, Plan
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.tools.doctor.wording import plural, size

TEXT_BYTES = 64 << 10
"""Maximum size of a value that is compared line by line, which can take quadratic time."""


def name(key: bytes) -> str:
    """Return a key with Go's escapes, but without quotes."""
    return golang.quote(key)[1:-1]


def describe(plan: Plan, revision: int, transactions: int) -> Iterator[str]:
    """Yield a unified diff of the writes in their order, the keys that are left alone, and a summary."""
    for change in plan.writes:
        yield from _diff(change, revision)
    for key, _, present in plan.leased:
        has_lease = present is not None and present.lease
        yield f"skipped {name(key)}: it {'has a lease' if has_lease else f'had a lease at revision {revision}'}"
    for change in plan.kept:
        yield f"kept {name(change.key)}: it did not exist at revision {revision}; --delete-new deletes it"
    counts = {
        "to create": sum(change.present is None for change in plan.writes),
        "to change": sum(change.present is not None and change.past is not None for change in plan.writes),
        "to delete": sum(change.past is None for change in plan.writes),
        "skipped": len(plan.leased),
        "kept": len(plan.kept),
        "unchanged": plan.unchanged,
    }
    if summary := ", ".join(f"{count:,} {what}" for what, count in counts.items() if count):
        yield f"Keys compared with revision {revision}: {summary}."
    else:
        yield f"No key is selected, now or at revision {revision}. Check KEY, --prefix and --match."
    if transactions > 1:
        yield f"This needs {plural(transactions, 'transaction')}, so clients can see the states in between."


def _diff(change: Change, revision: int) -> Iterator[str]:
    key, past, present = change
    yield f"--- {name(key)}\t" + ("missing" if present is None else f"mod revision {present.mod_revision}")
    yield f"+++ {name(key)}\t" + ("deleted" if past is None else f"as at revision {revision}")
    for line in islice(difflib.unified_diff(_lines(present), _lines(past), lineterm=""), 2, None):
        yield line if line.isprintable() else "".join(map(_escaped, line))


def _lines(kv: KeyValue | None) -> list[str]:
    if kv is None:
        return []
    try:
        text = None if b"\0" in kv.value else kv.value.decode()
    except UnicodeDecodeError:
        text = None
    if text is not None and len(kv.value) <= TEXT_BYTES:
        return text.split("\n")
    digest = hashlib.sha256(kv.value).hexdigest()[:16]
    return [f"({'binary' if text is None else 'text'}, {size(len(kv.value))}, SHA-256 {digest}…)"]


def _escaped(character: str) -> str:
    return character if character.isprintable() or character == "\t" else name(character.encode())
