"""The fields that the versions of a key have in common, stored once for many segments (`compression`)."""

import sys
from array import array


class KeyTable:
    """Entries of a key, its create revision and its lease.

    Entries are only appended, so threads can read them. The table is freed with the last segment that uses it.
    """

    def __init__(self, first: int) -> None:
        self.first = first
        """Number of the first uncompacted record that may use the table."""
        self.keys: list[bytes] = []
        self.create_revision = array("q")
        self.lease = array("q")

    @property
    def memory_bytes(self) -> int:
        """Memory without the key objects, which the key index holds too."""
        return sum(map(sys.getsizeof, (self.keys, self.create_revision, self.lease)))

    def place(self, entry: tuple[bytes, int, int], guess: int) -> int:
        """Return `guess` if the entry is at that place. Otherwise, or if it is -1, append the entry."""
        if guess >= 0 and entry == (self.keys[guess], self.create_revision[guess], self.lease[guess]):
            return guess
        key, create_revision, lease = entry
        self.keys.append(key)
        self.create_revision.append(create_revision)
        self.lease.append(lease)
        return len(self.keys) - 1
