"""What the clients of a workload share: where they connect, and what they have observed."""

from collections.abc import Sequence

from raftkv.testing.checkers.history import History
from raftkv.testing.checkers.linearizability import Access


class Recording:
    """The observations of all clients. Only their event loop adds to it."""

    def __init__(self, endpoints: str | Sequence[str], seed: str = "") -> None:
        """Start an empty recording.

        `endpoints` may be separated by commas. `seed` determines the random choices of the clients.
        """
        self.endpoints = endpoints.split(",") if isinstance(endpoints, str) else list(endpoints)
        self.seed = seed
        self.history = History()
        self.accesses: dict[bytes, list[Access]] = {}
        self.definite: set[int] = set()
        """Numbers of the operations that had no effect according to the client."""
        self.revision = 1
        """Highest revision in any response."""
        self.seen_at: dict[int, int] = {}
        """Time (ns) at which a watcher first received each revision."""
        self.stopping = False
        """Whether the clients must end after their current operations."""

    def note_revision(self, revision: int) -> None:
        """Record the revision of a response."""
        self.revision = max(self.revision, revision)
