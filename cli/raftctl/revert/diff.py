"""Describes the plan of a revert, in lines that are safe to print to a terminal. Without I/O."""

from collections import Counter
from collections.abc import Iterator

from raftctl.golang import name
from raftctl.printers.view import View
from raftctl.revert.plan import Change, Plan
from raftkv.admin.wording import plural


def describe(plan: Plan, revision: int, transactions: int, view: View) -> Iterator[str]:
    """Yield a unified diff of the writes in their order, the keys that are left alone, and a summary.

    Args:
        plan: the plan.
        revision: the revision that it goes back to.
        transactions: number of its transactions.
        view: compares the values.
    """
    actions = Counter[str]()
    for change in plan.writes:
        actions["to delete" if change.past is None else "to create" if change.present is None else "to change"] += 1
        yield from _diff(change, revision, view)
    for key, has_lease in plan.leased.items():
        yield f"skipped {name(key)}: it {'has a lease' if has_lease else f'had a lease at revision {revision}'}"
    for key in plan.kept:
        yield f"kept {name(key)}: it did not exist at revision {revision}; --delete-new deletes it"
    counts = {action: actions[action] for action in ("to create", "to change", "to delete")} | {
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


def _diff(change: Change, revision: int, view: View) -> Iterator[str]:
    key, past, present = change
    yield f"--- {name(key)}\t" + ("missing" if present is None else f"mod revision {present.mod_revision}")
    yield f"+++ {name(key)}\t" + ("deleted" if past is None else f"as at revision {revision}")
    yield from [" (the same contents, with the current encryption)"] if past == present else view.diff(present, past)
