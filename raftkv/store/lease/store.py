"""The replicated state of leases: which exist, and which keys are attached to each.

It depends on the log alone, so all members have the same leases with the same keys. Time ends a lease only through an
entry that the leader proposes, and the remaining time is known only as of the leader's last checkpoint.

A checkpoint is a deadline by the lease clock, which counts the seconds for which leaders have kept time. Logging that
clock therefore updates the remaining time of all idle leases at once.

Each lease has a record in the backend, in the same flush as the keys. The attached keys are not recorded, because the
newest version of every key names its lease.
"""

import struct
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Protocol

from raftkv import errors
from raftkv.load.tasks import OPERATION_COST, Task
from raftkv.store.engine import LEASES, META, Backend, Tables
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.attachments import AttachedKeys
from raftkv.store.mvcc.interval import Interval
from raftkv.store.mvcc.loading import leased_keys

MAX_TTL_SECONDS = 9_000_000_000
"""Maximum TTL of a lease, as in etcd."""

_ID = struct.Struct(">q")
_RECORD = struct.Struct(">qqQ")
_GRANTS = b"lease_grants"
_CLOCK = b"lease_clock"
_NUMBER = struct.Struct(">Q")


@dataclass(slots=True)
class Lease(AttachedKeys):
    """One lease and its keys. Times are whole seconds."""

    id: int
    ttl: int
    serial: int
    """Number of the grant in this cluster. A lease id can be reused, a serial cannot."""
    deadline: int = 0
    """The checkpoint: when the lease expires by the lease clock; 0: none since the last renewal."""
    creator: str = field(default="", compare=False)
    """The user who asked for the lease. It is not stored, so it must never affect the result of a log entry."""

    def remaining_ttl(self, clock: int) -> int:
        """Return the time that the checkpoint leaves at this reading of the lease clock; 0: there is no checkpoint."""
        return max(self.deadline - clock, 1) if self.deadline else 0


def write_leases(backend: Backend, leases: Iterable[tuple[int, int, int]]) -> None:
    """Store leases (id, TTL, remaining TTL) in an empty backend, before a `LeaseStore` is opened on it."""
    grants = 0
    # The lease clock starts at 0, so a remaining TTL is also a deadline.
    for grants, (lease_id, ttl, remaining_ttl) in enumerate(leases, 1):
        backend.put(LEASES, _ID.pack(lease_id), _RECORD.pack(ttl, remaining_ttl, grants))
    backend.put(META, _GRANTS, _NUMBER.pack(grants))


def stored_leases(tables: Tables) -> Iterator[Lease]:
    """Iterate over the leases in these tables, without their keys."""
    for packed, record in tables.scan(LEASES):
        ttl, deadline, serial = _RECORD.unpack(record)
        yield Lease(_ID.unpack(packed)[0], ttl, serial, deadline)


def stored_clock(tables: Tables) -> int:
    """Return the last logged reading of the lease clock in these tables (seconds)."""
    return int.from_bytes(tables.get(META, _CLOCK) or b"", "big")


class LeaseObserver(Protocol):
    """Learns of each change of the leases when it is applied. `Lessor` sets its timers accordingly."""

    def granted(self, lease: Lease) -> None:
        """Record a new lease."""

    def revoked(self, lease_id: int) -> None:
        """Record that a lease was revoked or has expired."""

    def checkpointed(self, lease: Lease) -> None:
        """Record that the `deadline` of a lease was set or reset."""


class LeaseStore:
    """The leases of one member.

    Invariants:
    1. A key is in the `keys` of exactly the lease that its newest version names, if that lease exists.
    2. Leases and keys on disk come from the same flush.
    3. `grants` counts all leases ever granted.
    """

    def __init__(self, store: Store, observer: LeaseObserver | None = None) -> None:
        """Load the leases and their keys."""
        self._store = store
        self._observer = observer
        self.leases = {lease.id: lease for lease in stored_leases(store.backend)}
        """All leases by id."""
        grants = store.get_meta(_GRANTS)
        self.grants = 0 if grants is None else _NUMBER.unpack(grants)[0]
        self.clock = stored_clock(store.backend)
        """The last logged reading of the lease clock (seconds)."""
        self.checkpointed = sum(lease.deadline != 0 for lease in self.leases.values())
        """Number of leases that have a checkpoint."""
        self.granted_here = self.revoked_here = self.expired_here = 0
        """Operations that this member applied since it started."""
        store.leases.track(self.leases)
        self.orphans: dict[int, list[bytes]] = {}
        """The keys whose lease did not exist at the start, by its id. A snapshot of etcd may have some, which etcd
        ignores as well."""
        for lease_id, key in leased_keys(store.history, store.index):
            if lease_id in self.leases:
                store.leases.attach(lease_id, key)
            else:
                self.orphans.setdefault(lease_id, []).append(key)

    def replace(self, other: LeaseStore) -> None:
        """Take over the leases of another store, which must not be used afterwards, together with its keyspace.

        The observer is not notified: only the leader has timers, and a leader never installs a snapshot.
        """
        self.leases, self.grants, self.orphans = other.leases, other.grants, other.orphans
        self.clock, self.checkpointed = other.clock, other.checkpointed

    def _save(self, lease: Lease) -> None:
        record = _RECORD.pack(lease.ttl, lease.deadline, lease.serial)
        self._store.backend.put(LEASES, _ID.pack(lease.id), record)

    # Reads

    def __len__(self) -> int:
        return len(self.leases)

    def get(self, lease_id: int) -> Lease | None:
        """Return the lease with this ID, or None."""
        return self.leases.get(lease_id)

    def keys_of(self, lease_id: int) -> Collection[bytes]:
        """Return the keys attached to a lease, unordered; empty if the lease does not exist.

        A write in progress may have attached or detached some already.
        """
        lease = self.leases.get(lease_id)
        return () if lease is None else lease.keys

    def span_of(self, lease_id: int) -> Interval:
        """Return an interval that contains all keys attached to a lease, and possibly more."""
        lease = self.leases.get(lease_id)
        return (b"", None) if lease is None else (lease.lowest, lease.highest + b"\0")

    def exists(self, lease_id: int) -> bool:
        """Return whether a lease has this ID."""
        return lease_id in self.leases

    # Log entries

    def grant(self, lease_id: int, ttl: int) -> Lease:
        """Create a lease.

        Raises:
            LeaseNotFound: the id is 0.
            LeaseTTLTooLarge: the TTL exceeds the maximum.
            LeaseExist: a lease has this id.
        """
        if not lease_id:
            raise errors.LeaseNotFound
        if ttl > MAX_TTL_SECONDS:
            raise errors.LeaseTTLTooLarge
        if lease_id in self.leases:
            raise errors.LeaseExist
        self.grants += 1
        self.granted_here += 1
        self._store.set_meta(_GRANTS, _NUMBER.pack(self.grants))
        lease = self.leases[lease_id] = Lease(lease_id, ttl, self.grants)
        # Attach the orphaned keys that still name this ID. A member that restarts would attach them while loading, so
        # without this, members would delete different keys when the lease ends.
        for key in self.orphans.pop(lease_id, []):
            if (number := self._store.newest(key)) and self._store.history.column("lease", [number]) == [lease_id]:
                self._store.leases.attach(lease_id, key)
        self._save(lease)
        if self._observer is not None:
            self._observer.granted(lease)
        return lease

    def revoke(self, lease_id: int) -> Task[None]:
        """Remove a lease and delete its keys, in key order and at one revision. Both become visible in the last step.

        Raises:
            LeaseNotFound: the lease does not exist.
        """
        lease = self.leases.get(lease_id)
        if lease is None:
            raise errors.LeaseNotFound
        if lease.keys:
            yield from self._store.delete_attached(lease.keys)
        del self.leases[lease_id]
        self.revoked_here += 1
        self.checkpointed -= int(lease.deadline != 0)
        self._store.backend.delete(LEASES, _ID.pack(lease_id))
        if self._observer is not None:
            self._observer.revoked(lease_id)

    def expire(self, lease_ids: Iterable[int], grants: int) -> Task[None]:
        """Revoke those of the leases that still exist, each at its own revision.

        `grants` is the number of grants when the leader decided this. A lease that was granted later, with a reused ID,
        is kept.
        """
        for lease_id in lease_ids:
            lease = self.leases.get(lease_id)
            if lease is not None and lease.serial <= grants:
                self.expired_here += 1
                yield from self.revoke(lease_id)
                yield OPERATION_COST

    def checkpoint(self, deadlines: Iterable[tuple[int, int]], clock: int, grants: int) -> None:
        """Advance the lease clock, and store pairs of lease ID and deadline (0: none). `grants` is as for `expire`."""
        self.clock = max(self.clock, clock)
        self._store.set_meta(_CLOCK, _NUMBER.pack(self.clock))
        for lease_id, deadline in deadlines:
            lease = self.leases.get(lease_id)
            if lease is not None and lease.serial <= grants and (deadline or lease.deadline):
                self.checkpointed += int(deadline != 0) - int(lease.deadline != 0)
                lease.deadline = deadline
                self._save(lease)
                if self._observer is not None:
                    self._observer.checkpointed(lease)
