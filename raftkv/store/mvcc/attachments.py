"""The keys that are attached to each lease. A key is attached to the lease that its newest version names.

The keyspace maintains them while it writes. `raftkv.store.lease` decides which leases exist.
"""

from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class AttachedKeys:
    """The keys of one lease."""

    keys: dict[bytes, None] | None = None
    """Attached keys; None until the first is attached.

    A dict, because the garbage collector does not traverse a dict of bytes, but does traverse a set: with a hundred
    thousand leases that takes longer than a heartbeat interval. Python 3.14 and later traverse both.
    """
    lowest: bytes = b""
    highest: bytes = b""
    """Bounds of `keys`. Detaching a key does not narrow them, so they may differ between members."""


class LeaseAttachments:
    """The leases that keys may be attached to, and their keys."""

    def __init__(self) -> None:
        self._leases: dict[int, AttachedKeys] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def exists(self, lease_id: int) -> bool:
        """Return whether keys may be attached to a lease."""
        return lease_id in self._leases

    def add(self, lease_id: int, keys: AttachedKeys) -> None:
        """Accept keys for a lease, and record them in `keys`."""
        self._leases[lease_id] = keys

    def remove(self, lease_id: int) -> None:
        """Stop tracking a lease. The caller deletes its keys."""
        del self._leases[lease_id]

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach a key to a lease that exists."""
        lease = self._leases[lease_id]
        if not lease.keys:
            lease.keys = {}
            lease.lowest = lease.highest = key
        elif key > lease.highest:
            lease.highest = key
        elif key < lease.lowest:
            lease.lowest = key
        lease.keys[key] = None

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach a key from a lease. Do nothing if the lease does not exist or lacks the key."""
        lease = self._leases.get(lease_id)
        if lease is not None and lease.keys is not None:
            lease.keys.pop(key, None)
