"""Decides which keys a revert writes, in which order, and in which transactions."""

import heapq
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import groupby
from typing import NamedTuple

from raftctl.kubernetes.encryption import Keyring
from raftctl.kubernetes.rules import is_stale
from raftctl.reading.ranges import Spool
from raftkv.pb.kv_pb2 import Event, KeyValue
from raftkv.pb.rpc_pb2 import Compare, RangeRequest, TxnRequest


class Selection(NamedTuple):
    """The keys to revert: one key, or all with a prefix. With globs, the whole key must also match one of them."""

    key: bytes
    prefix: bool = False
    globs: Sequence[bytes] = ()

    def contains(self, key: bytes) -> bool:
        """Return whether a key is selected.

        >>> [Selection(b"a/", True, [b"*/x"]).contains(key) for key in (b"a/b/c/x", b"a/xy", b"b/x")]
        [True, False, False]
        """
        in_range = key.startswith(self.key) if self.prefix else key == self.key
        return in_range and (not self.globs or any(fnmatchcase(key, glob) for glob in self.globs))


class Change(NamedTuple):
    """A key that differs from what it was. None: the key does not exist on that side."""

    key: bytes
    past: KeyValue | None
    present: KeyValue | None

    @property
    def mod_revision(self) -> int:
        """The revision that the key must still have when it is written; 0: it must still be missing."""
        return 0 if self.present is None else self.present.mod_revision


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
        self._spool.add(Event(kv=change.past, prev_kv=change.present).SerializeToString())
        self._order.append(_creation(change))

    def __len__(self) -> int:
        return len(self._order)

    def __iter__(self) -> Iterator[Change]:
        for number in sorted(range(len(self)), key=self._order.__getitem__):
            sides = Event.FromString(self._spool.page(number))
            past, present = (kv if kv.key else None for kv in (sides.kv, sides.prev_kv))
            yield Change(sides.kv.key or sides.prev_kv.key, past, present)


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
            if is_stale(keyring, key, new.value):
                # The contents and the lease stay, so no reason to skip a key applies.
                plan.writes.append(Change(key, new, new))
            else:
                plan.unchanged += 1
        elif any(kv is not None and kv.lease for kv in (old, new)):
            plan.leased[key] = bool(new and new.lease)
        elif old is None and not delete_new:
            plan.kept.append(key)
        else:
            plan.writes.append(change)
    return plan


def is_same(one: KeyValue, other: KeyValue, keyring: Keyring) -> bool:
    """Return whether two versions of a key have the same plain text."""
    return one.value == other.value or keyring.decrypt(one.key, one.value) == keyring.decrypt(other.key, other.value)


def pairs(past: Iterable[KeyValue], present: Iterable[KeyValue]) -> Iterator[Change]:
    """Yield each key of two sorted sets once, with both of its sides, even if they are equal."""
    merged = heapq.merge(((kv.key, "past", kv) for kv in past), ((kv.key, "present", kv) for kv in present))
    for key, group in groupby(merged, key=lambda entry: entry[0]):
        # Copy each KeyValue, because a nested protobuf message keeps its whole response in memory.
        sides = {side: KeyValue.FromString(kv.SerializeToString()) for _, side, kv in group}
        yield Change(key, sides.get("past"), sides.get("present"))


def _creation(change: Change) -> tuple[bool, int]:
    kv = change.present if change.past is None else change.past
    assert kv is not None
    return change.past is None, kv.create_revision


def split(writes: Iterable[Change], *, max_ops: int, max_bytes: int) -> Iterator[list[Change]]:
    """Divide writes into as few transactions as their order allows. A write above `max_bytes` is sent alone."""
    batch: list[Change] = []
    total = 0
    for change in writes:
        size = transaction([change]).ByteSize()
        if batch and (len(batch) == max_ops or total + size > max_bytes):
            yield batch
            batch, total = [], 0
        batch.append(change)
        total += size
    if batch:
        yield batch


def check(batch: Iterable[Change]) -> TxnRequest:
    """Return a transaction that succeeds if no key has changed since the plan was made, and otherwise reads them."""
    request = TxnRequest()
    for change in batch:
        request.compare.add(key=change.key, target=Compare.MOD, result=Compare.EQUAL, mod_revision=change.mod_revision)
        request.failure.add(request_range=RangeRequest(key=change.key, keys_only=True))
    return request


def transaction(batch: Sequence[Change]) -> TxnRequest:
    """Return a transaction that makes the comparisons of `check`, and writes the keys if they all hold."""
    request = check(batch)
    for key, past, _ in batch:
        operation = request.success.add()
        if past is None:
            operation.request_delete_range.key = key
        else:
            put = operation.request_put
            put.key, put.value, put.lease = key, past.value, past.lease
    return request
