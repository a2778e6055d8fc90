"""Divides the writes of a revert or an import into transactions."""

from collections.abc import Iterator

from raftctl.kubernetes.encryption import Keyring
from raftctl.kubernetes.rules import stored_form
from raftctl.reading.ranges import Spool
from raftctl.revert.plan import Change
from raftkv.pb.rpc_pb2 import Compare, TxnRequest

_FRAMING_BYTES = 72
"""Maximum bytes that a write adds to a transaction, apart from its value and three copies of its key."""


class Transactions:
    """As few transactions as the order of the writes allows. Deletions come last, so an interruption loses no key.

    Each transaction writes its keys if none has changed since the plan was made, and otherwise reads them. Call
    `finish` after the last `add`, and before any other use.

    Args:
        spool: keeps the transactions, which are valid while it is open.
        keyring: gives values the form in which the API server would store them.
        max_ops: maximum keys of a transaction.
        max_bytes: maximum size of a transaction. A larger write is sent alone.
    """

    def __init__(self, spool: Spool, keyring: Keyring, *, max_ops: int, max_bytes: int) -> None:
        self._spool, self._keyring = spool, keyring
        self._max_ops, self._max_bytes = max_ops, max_bytes
        self._deletions: list[tuple[bytes, int]] = []
        self._sizes: list[int] = []
        self._begin()
        self.keys = 0
        """Number of keys that are written or deleted."""

    def add(self, change: Change) -> None:
        """Add the write that gives a key its `past`."""
        key, past, present = change
        revision = 0 if present is None else present.mod_revision
        if past is None:
            self._deletions.append((key, revision))
            return
        value = stored_form(self._keyring, key, past.value) if self._keyring.path else past.value
        self._guard(key, revision, len(value))
        put = self._success().request_put
        put.key, put.value, put.lease = key, value, past.lease

    def finish(self) -> None:
        """Add the deletions, and end the last transaction."""
        for key, revision in self._deletions:
            self._guard(key, revision, 0)
            self._success().request_delete_range.key = key
        self._end()

    def __len__(self) -> int:
        return len(self._sizes)

    def __iter__(self) -> Iterator[TxnRequest]:
        return map(TxnRequest.FromString, self._spool.stored())

    def oversized(self) -> TxnRequest | None:
        """Return the largest transaction, if its one write exceeds `max_bytes`."""
        size = max(self._sizes, default=0)
        return TxnRequest.FromString(self._spool.page(self._sizes.index(size))) if size > self._max_bytes else None

    def _guard(self, key: bytes, revision: int, value_bytes: int) -> None:
        """Make room for a write, and require that its key still has a mod revision; 0: that it is still missing."""
        size = 3 * len(key) + value_bytes + _FRAMING_BYTES
        if self._ops == self._max_ops or self._bytes + size > self._max_bytes:
            self._end()
        self._ops += 1
        self._bytes += size
        compare = self._compare()
        compare.key, compare.target, compare.mod_revision = key, Compare.MOD, revision
        read = self._failure().request_range
        read.key, read.keys_only = key, True

    def _begin(self) -> None:
        self._request = request = TxnRequest()
        self._compare, self._success, self._failure = request.compare.add, request.success.add, request.failure.add
        self._ops = self._bytes = 0

    def _end(self) -> None:
        if self._ops:
            self._spool.add(data := self._request.SerializeToString())
            self._sizes.append(len(data))
            self.keys += self._ops
            self._begin()
