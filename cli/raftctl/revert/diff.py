"""Describes the plan of a revert, in lines that are safe to print to a terminal. Without I/O."""

from collections.abc import Iterator

from raftctl.printers.values import diff, name
from raftctl.revert.plan import Change, Plan
from raftkv.tools.doctor.wording import plural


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
    yield from diff(present, past)
