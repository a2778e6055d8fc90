"""Who has changed an object, according to its managedFields (Kubernetes' "Server-Side Apply"). Without I/O.

The API server updates the time of an entry when its manager changes a field. That time is in seconds, so a change in
the same second shows only if the manager gains a field. Deletions and writes that bypass the API server leave no trace.

Some entries have no time, such as those of the subresource `scale`. A manager owns each field that it changes, so such
an entry shows a change if it gains a field, or if one of its fields has a new value. An edit of such a field
that bypasses the API server looks the same.
"""

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from raftctl.golang import name
from raftctl.kubernetes.objects import NotAnObject, decode, outline


class _Owner(NamedTuple):
    manager: str
    operation: str
    subresource: str


class _Entry(NamedTuple):
    time: str
    """Empty if the entry has none."""
    fields: Any
    """Its fieldsV1."""

    def follows(self, earlier: _Entry | None) -> bool:
        """Return whether it is new, has another time, or has gained fields."""
        if earlier is None or self.time != earlier.time:
            return True
        return self.fields != earlier.fields and len(str(self.fields)) > len(str(earlier.fields))


def author(before: bytes, after: bytes) -> tuple[str, str] | None:
    """Return the manager that has changed one plain value into another, and the time. None if that is not clear.

    Both texts are safe for a terminal. The time is empty if it is not recorded. `before` is empty for a new object.
    """
    old, new = _entries(before), _entries(after)
    latest = max((entry.time for entry in old.values()), default="")
    changed = {(owner.manager, entry.time) for owner, entry in new.items() if entry.follows(old.get(owner))}
    found = (
        {(manager, time) for manager, time in changed if time and time >= latest}
        or {(manager, time) for manager, time in changed if not time}
        or {(manager, "") for manager in _untimed_writers(new, before, after)}
    )
    if len(found) != 1:
        return None
    manager, time = (name(text.encode(errors="replace")) for text in found.pop())
    # The API server never lowers a generation, so an old version was put back, with the entries that it had.
    return None if not time and 0 < _generation(after) < _generation(before) else (manager, time)


def _generation(value: bytes) -> int:
    match outline(value):
        case {"metadata": {"generation": int(generation)}}:
            return generation
    return 0


def _entries(value: bytes) -> dict[_Owner, _Entry]:
    entries = {}
    match outline(value):
        case {"metadata": {"managedFields": list(listed)}}:
            for entry in listed:
                if isinstance(entry, dict):
                    owner = _Owner(*(str(entry.get(field, "")) for field in _Owner._fields))
                    entries[owner] = _Entry(str(entry.get("time") or ""), entry.get("fieldsV1"))
    return entries


def _untimed_writers(entries: dict[_Owner, _Entry], before: bytes, after: bytes) -> list[str]:
    """Return the managers of the entries without a time that own a field whose value has changed."""
    if not (untimed := [(owner.manager, entry.fields) for owner, entry in entries.items() if not entry.time]):
        return []
    try:
        old, new = decode(before), decode(after)
        return [manager for manager, fields in untimed if list(_values(fields, old)) != list(_values(fields, new))]
    except NotAnObject, ValueError, RecursionError:
        return []


def _values(fields: Any, value: Any) -> Iterator[Any]:
    """Yield the parts of a value that a fieldsV1 lists; None for a missing one."""
    for step, inner in fields.items() if isinstance(fields, dict) else ():
        # A dot stands for the existence of a part, whose other fields may belong to others.
        if step != ".":
            part = _part(value, step)
            yield from _values(inner, part) if inner else [part]


def _part(value: Any, step: str) -> Any:
    """Return the field (f:NAME), or the item of a list (k:KEYS), that a step of a path names."""
    kind, _, text = step.partition(":")
    match kind, value:
        case "f", dict():
            return value.get(text)
        case "k", list() if isinstance(keys := json.loads(text), dict):
            return next((item for item in value if isinstance(item, dict) and keys.items() <= item.items()), None)
    return None
