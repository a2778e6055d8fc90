"""Who has changed an object, according to its managedFields (Kubernetes' "Server-Side Apply"). Without I/O.

The API server updates the time of an entry when its manager changes a field. That time is in seconds, so a change in
the same second shows only if the manager gains a field. Deletions and writes that bypass the API server leave no trace.
"""

from typing import NamedTuple

from raftctl.golang import quote
from raftctl.kubernetes.objects import outline


class _Entry(NamedTuple):
    time: str
    size: int
    """Length of the description of its fields."""


def author(before: bytes, after: bytes) -> tuple[str, str] | None:
    """Return the manager that has changed one plain value into another, and the time. None if that is not clear.

    Both texts are safe for a terminal. `before` is empty for a new object.
    """
    old, new = _entries(before), _entries(after)
    latest = max((entry.time for entry in old.values()), default="")
    found = {
        (owner.manager, entry.time)
        for owner, entry in new.items()
        if entry.time >= latest and entry > old.get(owner, _Entry("", 0))
    }
    if len(found) != 1:
        return None
    manager, time = (quote(text.encode(errors="replace"))[1:-1] for text in found.pop())
    return manager, time


class _Owner(NamedTuple):
    manager: str
    operation: str
    subresource: str


def _entries(value: bytes) -> dict[_Owner, _Entry]:
    entries = {}
    match outline(value):
        case {"metadata": {"managedFields": list(listed)}}:
            for entry in listed:
                if isinstance(entry, dict) and entry.get("time"):
                    owner = _Owner(*(str(entry.get(name, "")) for name in _Owner._fields))
                    entries[owner] = _Entry(str(entry["time"]), len(str(entry.get("fieldsV1"))))
    return entries
