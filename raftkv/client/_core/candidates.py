"""Determine the leader of an election from the keys of its candidates. Without I/O."""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import groupby

from raftkv.client._results import Event, Item


class Candidates[V]:
    """The candidates of an election, and the leader after each revision.

    Each leader is reported once for every value that it proclaims, in order. If several keys change in one revision,
    only the result counts.
    """

    def __init__(self) -> None:
        self._candidates: OrderedDict[str, Item[V]] = OrderedDict()
        """The candidates in the order of their creation."""
        self._reported: tuple[str, int] | None = None

    def reset(self, items: Iterable[Item[V]]) -> Iterator[Item[V]]:
        """Replace all candidates; yield the leader unless it was reported before."""
        self._candidates = OrderedDict((one.key, one) for one in sorted(items, key=lambda one: one.create_revision))
        yield from self._changed_leader()

    def apply(self, events: Iterable[Event[V]]) -> Iterator[Item[V]]:
        """Apply events in order; yield the leader after each revision that changed it or its value."""
        for _, revision in groupby(events, key=lambda event: event.revision):
            for event in revision:
                if event.item is None:
                    self._candidates.pop(event.key, None)
                else:
                    self._candidates[event.key] = event.item
            yield from self._changed_leader()

    def _changed_leader(self) -> Iterator[Item[V]]:
        leader = next(iter(self._candidates.values()), None)
        if leader is not None and (leader.key, leader.revision) != self._reported:
            self._reported = leader.key, leader.revision
            yield leader
