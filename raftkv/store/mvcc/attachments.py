"""The keys that are attached to each lease. A key is attached to the lease that its newest version names.

The keyspace maintains them while it writes. `raftkv.store.lease` decides which leases exist.
"""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class AttachedKeys:
    """The keys of one lease."""

    keys: dict[bytes, None] | tuple[bytes, ...] = ()
    """Attached keys. Most leases have at most one, and a tuple takes a fifth of the memory of a dict.

    More are in a dict, which is smaller than a set.
    """
    lowest: bytes = b""
    highest: bytes = b""
    """Bounds of `keys`. Detaching a key does not narrow them, so they may differ between members."""


class LeaseAttachments:
    """The leases that keys may be attached to, and their keys."""

    def __init__(self) -> None:
        self._leases: Mapping[int, AttachedKeys] = {}

    def __len__(self) -> int:
        return len(self._leases)

    def exists(self, lease_id: int) -> bool:
        """Return whether keys may be attached to a lease."""
        return lease_id in self._leases

    def track(self, leases: Mapping[int, AttachedKeys]) -> None:
        """Accept keys for these leases. The caller keeps adding and removing them."""
        self._leases = leases

    def attach(self, lease_id: int, key: bytes) -> None:
        """Attach a key to a lease that exists."""
        lease = self._leases[lease_id]
        if not lease.keys:
            lease.keys = (key,)
            lease.lowest = lease.highest = key
            return
        if isinstance(lease.keys, tuple):
            lease.keys = dict.fromkeys(lease.keys)
        if key > lease.highest:
            lease.highest = key
        elif key < lease.lowest:
            lease.lowest = key
        lease.keys[key] = None

    def detach(self, lease_id: int, key: bytes) -> None:
        """Detach a key from a lease. Do nothing if the lease does not exist or lacks the key."""
        lease = self._leases.get(lease_id)
        if lease is None or key not in lease.keys:
            return
        if isinstance(lease.keys, tuple):
            lease.keys = ()
        else:
            del lease.keys[key]
