"""The contents of a mirror at one revision. Without I/O."""

import logging
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property

from raftkv.client._core.scope import Scope
from raftkv.client._results import Batch, Item, Range
from raftkv.client.errors import DecodeError

log = logging.getLogger("raftkv.client")


# Not frozen, which would make it several times slower to create.
@dataclass(slots=True)
class _Decoded[V]:
    value: V
    revision: int


@dataclass(frozen=True, slots=True)
class _Undecodable:
    stored: bytes
    reason: str
    revision: int


type _Entry[V] = _Decoded[V] | _Undecodable


class MirrorView[V](Mapping[str, V]):
    """The keys of a mirror at one revision, in sorted order. It never changes.

    A key whose value the codec rejects counts as absent, and is listed in `undecodable`.
    """

    def __init__(
        self,
        scope: Scope[V],
        base: dict[str, _Entry[V]],
        recent: dict[str, _Entry[V] | None],
        revision: int,
        changed: int,
        suspects: Iterable[str] = (),
        added: int = 0,
    ) -> None:
        """Create a view. Programs get one from a mirror.

        Args:
            scope: prefix and codec of the mirrored keys.
            base: entries by key, shared with earlier views.
            recent: the changes since `base`; None marks a deleted key.
            revision: revision of the store that the view shows.
            changed: revision of the last change.
            suspects: keys among which are all those that the codec rejects.
            added: number of keys that `recent` adds, less those that it deletes.
        """
        self._scope = scope
        self._base = base
        """Shared with earlier views, so that a change does not copy all keys."""
        self._recent = recent
        """The changes since `_base`; None: the key was deleted."""
        self._added = added
        self.revision = revision
        """The revision of the store that the view shows."""
        self.changed = changed
        """The revision of the last change. A change that was found by listing counts at the revision of the listing."""
        self._rejected = {key: entry for key in suspects if isinstance(entry := self._entry(key), _Undecodable)}

    def __repr__(self) -> str:
        return f"<view of {dict(self)!r} at revision {self.revision}>"

    def __getitem__(self, key: str) -> V:
        entry = self._entry(key)
        if not isinstance(entry, _Decoded):
            raise KeyError(key)
        return entry.value

    def __contains__(self, key: object) -> bool:
        return isinstance(self._entry(key), _Decoded)

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._base) + self._added - len(self._rejected)

    @property
    def undecodable(self) -> dict[str, bytes]:
        """The keys whose values the codec rejects, with the stored bytes."""
        return {key: entry.stored for key, entry in self._rejected.items()}

    def _problem(self) -> DecodeError | None:
        """Return an error that names the keys whose values the codec rejects, if there are any."""
        if not self._rejected:
            return None
        first, *others = sorted(self._rejected)
        entry, more = self._rejected[first], f"; nor those of {', '.join(map(repr, others))}" if others else ""
        return DecodeError(first, entry.stored, entry.reason + more)

    def after(self, update: Range[bytes] | Batch[bytes]) -> MirrorView[V]:
        """Return the view that follows from a new listing, or from the next changes."""
        if isinstance(update, Range):
            base = {item.key: self._decode(item) for item in update if not self._hides(item)}
            old = self._merged()
            same = len(base) == len(old) and _revisions(base.items()) == _revisions(old.items())
            suspects = [key for key, entry in base.items() if isinstance(entry, _Undecodable)]
            changed = self.changed if same else update.revision
            return MirrorView(self._scope, base, {}, update.revision, changed, suspects)
        changes: dict[str, _Entry[V] | None] = {}
        for event in update.events:
            if event.item is not None and not self._hides(event.item):
                changes[event.key] = self._decode(event.item)
            elif event.key in changes or self._entry(event.key) is not None:
                changes[event.key] = None
        changed = update.revision if changes else self.changed
        suspects = [*self._rejected, *changes]
        added = self._added + sum((new is not None) - (self._entry(key) is not None) for key, new in changes.items())
        view = MirrorView(self._scope, self._base, self._recent | changes, update.revision, changed, suspects, added)
        # Merge the recent changes once they exceed sqrt(n) for n keys. Each update copies them and each merge copies
        # all keys, so this keeps the amortized cost of a change at about sqrt(n).
        if len(view._recent) ** 2 > len(self._base):
            return MirrorView(self._scope, view._merged(), {}, update.revision, changed, suspects)
        return view

    @cached_property
    def _names(self) -> list[str]:
        return sorted(key for key, entry in self._merged().items() if isinstance(entry, _Decoded))

    def _entry(self, key: object) -> _Entry[V] | None:
        if not isinstance(key, str):
            raise TypeError(f"the keys of a mirror are str, not {key!r}")
        return self._recent[key] if key in self._recent else self._base.get(key)

    def _merged(self) -> dict[str, _Entry[V]]:
        merged = self._base.copy()
        for key, entry in self._recent.items():
            if entry is None:
                merged.pop(key, None)
            else:
                merged[key] = entry
        return merged

    def _hides(self, item: Item[bytes]) -> bool:
        return self._scope.hides_recipes and self._scope.hides(self._scope.key(item.key), item.value, item.lease)

    def _decode(self, item: Item[bytes]) -> _Entry[V]:
        try:
            return _Decoded(self._scope.decode(item.key, item.value), item.revision)
        except DecodeError as error:
            log.warning("the mirror of %r leaves out a key: %s", self._scope.prefix, error)
            return _Undecodable(item.value, error.reason, item.revision)


def _revisions[V](entries: Iterable[tuple[str, _Entry[V]]]) -> dict[str, int]:
    return {key: entry.revision for key, entry in entries}
