"""The interface to the storage that holds an archive."""

from collections.abc import Sequence
from typing import Protocol


class Bucket(Protocol):
    """A flat folder of objects that fit into memory. All methods block, and several threads may call them at once."""

    url: str
    """The location, without credentials."""

    def put(self, name: str, data: bytes) -> None:
        """Store an object atomically and durably, replacing one with the same name.

        Raises:
            ArchiveError: the object may or may not have been stored, or may appear later.
        """

    def get(self, name: str) -> bytes:
        """Return the contents of an object.

        Raises:
            ObjectMissing: there is no such object.
            Damaged: it is larger than `limits` allows, so it was not loaded.
            ArchiveError: it cannot be read.
        """

    def list(self, prefix: str = "", after: str = "") -> dict[str, int]:
        """Return the sizes (bytes) of the objects whose names begin with `prefix` and sort after `after`, in order.

        Raises:
            ArchiveError: the folder cannot be read.
        """

    def delete(self, names: Sequence[str]) -> None:
        """Delete objects. Missing ones are ignored.

        Raises:
            ArchiveError: some of them may remain.
        """
