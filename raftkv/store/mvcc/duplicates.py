"""The check that no branch of a transaction writes a key twice.

As in etcd, the writes of a branch are taken in this order: its own deletions, then its nested transactions, then its
own puts. Each put is compared with everything before it. Only one branch of a nested transaction runs, so its two
branches may write the same keys.

A request can hold a hundred thousand writes. Each of n writes is handled O(log n) times, however they are nested.
"""

from sortedcontainers import SortedList

from raftkv import errors
from raftkv.load.tasks import OPERATION_COST, Task


class Writes:
    """The writes of one branch of a transaction."""

    __slots__ = ("count", "deletes", "put_cost", "puts", "txns")

    def __init__(self) -> None:
        self.deletes: list[tuple[bytes, bytes]] = []
        """First key and end of each deletion."""
        self.txns: list[tuple[Writes, Writes]] = []
        """The branches of each nested transaction that writes, the one with fewer writes first."""
        self.puts: list[bytes] = []
        self.count = 0
        """Number of writes, including those in both branches of nested transactions."""
        self.put_cost = 0
        """Bytes that the puts count towards the quota, at most."""

    def add_put(self, key: bytes, cost: int) -> None:
        """Record a put that counts `cost` bytes towards the quota."""
        self.puts.append(key)
        self.count += 1
        self.put_cost += cost

    def add_delete(self, key: bytes, range_end: bytes) -> None:
        """Record the deletion of a key or a range."""
        self.count += 1
        # etcd compares range_end literally here, so a deletion without an end (range_end "\0") overlaps with nothing.
        end = range_end or key + b"\0"
        if key < end:
            self.deletes.append((key, end))

    def add_txn(self, then: Writes, otherwise: Writes) -> None:
        """Record the two branches of a nested transaction."""
        if then.count or otherwise.count:
            self.txns.append((then, otherwise) if then.count < otherwise.count else (otherwise, then))
            self.count += then.count + otherwise.count
            self.put_cost += max(then.put_cost, otherwise.put_cost)


def check_duplicates(branch: Writes) -> Task[None]:
    """Check a branch of a transaction for conflicting writes.

    Raises:
        DuplicateKey: a key would be put twice, or both put and deleted.
    """
    return _Written().check(branch)


class _Written:
    """The writes that run before the one being checked."""

    __slots__ = ("_deletes", "_puts")

    def __init__(self) -> None:
        self._puts: dict[bytes, int] = {}
        """Number of puts by key."""
        self._deletes: tuple[SortedList[bytes], SortedList[bytes]] | None = None
        """Sorted starts and sorted ends of the deleted ranges. A key is deleted if more starts than ends are at or
        below it.
        """

    def check(self, branch: Writes) -> Task[None]:
        """Check the writes of a branch, and add them."""
        for first, end in branch.deletes:
            self._count_delete(first, end, 1)
            yield OPERATION_COST
        for smaller, larger in branch.txns:
            # The two branches may write the same keys, so remove one's writes while checking the other. Removing the
            # smaller one keeps deep nesting from multiplying the work.
            yield from self.check(smaller)
            yield from self._count(smaller, -1)
            yield from self.check(larger)
            yield from self._count(smaller, 1)
            yield OPERATION_COST
        puts = self._puts
        for key in branch.puts:
            if puts.get(key):
                raise errors.DuplicateKey
            if self._deletes is not None:
                firsts, ends = self._deletes
                if firsts.bisect_right(key) > ends.bisect_right(key):
                    raise errors.DuplicateKey
            puts[key] = 1
            yield OPERATION_COST

    def _count(self, branch: Writes, change: int) -> Task[None]:
        """Add (1) or remove (-1) the writes of a branch that has been checked."""
        for first, end in branch.deletes:
            self._count_delete(first, end, change)
            yield OPERATION_COST
        for smaller, larger in branch.txns:
            yield from self._count(smaller, change)
            yield from self._count(larger, change)
        for key in branch.puts:
            self._puts[key] += change
            yield OPERATION_COST

    def _count_delete(self, first: bytes, end: bytes, change: int) -> None:
        if self._deletes is None:
            self._deletes = SortedList(), SortedList()
        firsts, ends = self._deletes
        if change > 0:
            firsts.add(first)
            ends.add(end)
        else:
            firsts.remove(first)
            ends.remove(end)
