"""Decides which keys a revert writes, and in which order."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from raftctl.kubernetes.encryption import Keyring
from raftctl.kubernetes.rules import is_stale
from raftctl.reading.ranges import Spool
from raftkv.pb.kv_pb2 import Event, KeyValue


class Change(NamedTuple):
    """A key in the source of a revert or an import (`past`), and in the cluster. None: it is missing on that side.

    A nested protobuf message keeps its whole page in memory, so do not collect these.
    """

    key: bytes
    past: KeyValue | None
    present: KeyValue | None


class Writes:
    """Puts in the order in which their keys were first created, and then deletions in the same order.

    A key is usually created after the keys that it refers to, so this order spares watchers dangling references.
    The values are kept in a spool.
    """

    def __init__(self, spool: Spool) -> None:
        self._spool = spool
        self._order: list[tuple[bool, int]] = []

    def append(self, change: Change) -> None:
        """Add a write, before any iteration."""
        _, past, present = change
        self._spool.add(Event(kv=past, prev_kv=present).SerializeToString())
        oldest = present if past is None else past
        assert oldest is not None
        self._order.append((past is None, oldest.create_revision))

    def __len__(self) -> int:
        return len(self._order)

    def __iter__(self) -> Iterator[Change]:
        for number in sorted(range(len(self)), key=self._order.__getitem__):
            sides = Event.FromString(self._spool.page(number))
            past, present = sides.kv, sides.prev_kv
            old, new = past.key, present.key
            yield Change(old or new, past if old else None, present if new else None)


@dataclass
class Plan:
    """The selected keys, by what a revert does with them."""

    writes: Writes
    leased: dict[bytes, bool] = field(default_factory=dict)
    """Keys that are skipped because they have a lease, or had one at the restore point (False).

    Restored without its lease, a key would never expire. A key with a live lease belongs to the lease's holder.
    """
    kept: list[bytes] = field(default_factory=list)
    """Keys that were created after the restore point, and stay because --delete-new was not given."""
    unchanged: int = 0


def make_plan(changes: Iterable[Change], spool: Spool, keyring: Keyring, *, delete_new: bool) -> Plan:
    """Decide what to do with each key.

    Args:
        changes: the `pairs` of the keys.
        spool: keeps the values of the writes. The plan is valid while it is open.
        keyring: decrypts the values for the comparison.
        delete_new: whether to delete keys that were created since.
    """
    plan = Plan(Writes(spool))
    for change in changes:
        key, old, new = change
        # Ignore revisions in the comparison, so that a repeated revert skips the keys that it has already written.
        if old is not None and new is not None and old.lease == new.lease and is_same(old, new, keyring):
            if keyring.path and is_stale(keyring, key, new.value):
                # The contents and the lease stay, so no reason to skip a key applies.
                plan.writes.append(Change(key, new, new))
            else:
                plan.unchanged += 1
        elif (old is not None and old.lease) or (new is not None and new.lease):
            plan.leased[key] = bool(new and new.lease)
        elif old is None and not delete_new:
            plan.kept.append(key)
        else:
            plan.writes.append(change)
    return plan


def is_same(one: KeyValue, other: KeyValue, keyring: Keyring) -> bool:
    """Return whether two versions of a key have the same plain text."""
    if (is_equal := one.value == other.value) or not keyring.path:
        return is_equal
    return keyring.decrypt(one.key, one.value) == keyring.decrypt(other.key, other.value)


def pairs(past: Iterable[KeyValue], present: Iterable[KeyValue]) -> Iterator[Change]:
    """Yield each key of two sorted sets once, with both of its sides, even if they are equal."""
    others = iter(present)
    other = next(others, None)
    for kv in past:
        key = kv.key
        while other is not None and other.key < key:
            yield Change(other.key, None, other)
            other = next(others, None)
        if other is not None and other.key == key:
            yield Change(key, kv, other)
            other = next(others, None)
        else:
            yield Change(key, kv, None)
    while other is not None:
        yield Change(other.key, None, other)
        other = next(others, None)
