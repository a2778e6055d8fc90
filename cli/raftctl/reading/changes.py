"""The retained changes of keys, from a cluster or a file."""

import contextlib
from collections.abc import AsyncGenerator, Callable, Iterator
from itertools import chain, takewhile
from typing import Protocol

from raftctl.failure import warn
from raftctl.printers.messages import event_message
from raftctl.reading.blocking import iterating
from raftctl.reading.ranges import Spool
from raftctl.session import session
from raftkv.admin.browse.history import History
from raftkv.client import AsyncClient
from raftkv.client.internal import key_range
from raftkv.client.rpcs import RANGE
from raftkv.pb.kv_pb2 import Event
from raftkv.pb.rpc_pb2 import RangeRequest, WatchResponse

SINGLE_READS = 64
"""Number of small versions in a row after which a watch replaces the reads. The server then searches all revisions."""
SMALL_BYTES = 16 << 10
"""Maximum size of a small version. etcd sends up to 1,000 of them in one response of a watch."""
_UNCONFIRMED = (
    "the server did not confirm that it has sent all events, so changes may be missing; "
    "that needs etcd 3.4.31, 3.5.13 or later"
)


class Changes(Protocol):
    """A source of events, each with its previous version if that is retained.

    The attributes are those of `History`, and final once an iteration has ended.
    """

    compacted_revision: int
    confirmed: bool

    def history(self, key: bytes) -> Iterator[Event]:
        """Yield the changes of a key, newest first."""

    def histories(self, prefix: bytes, wanted: Callable[[bytes], bool]) -> dict[bytes, Iterator[Event]]:
        """Return the `history` of at least those `wanted` keys with a prefix that have been deleted."""

    def replay(self, key: bytes, *, prefix: bool) -> Iterator[Event]:
        """Yield the changes of a key or a prefix since the last compaction, oldest first."""


class ClusterChanges(contextlib.ExitStack):
    """The `Changes` of the running command's cluster. Closing it ends all iterations, and warns unless `confirmed`."""

    def __init__(self) -> None:
        super().__init__()
        self.compacted_revision, self.confirmed = 0, True
        self.callback(self._warn)

    def history(self, key: bytes) -> Iterator[Event]:
        """See `Changes`. The newest versions are read singly, and so are large ones. One watch fetches all others."""
        small = 0
        for event in self._singly(key):
            small = small + 1 if len(event.kv.value) <= SMALL_BYTES else 0
            if small > SINGLE_READS and len(event.prev_kv.value) <= SMALL_BYTES:
                yield from self._watched(event)
                return
            yield event

    def _singly(self, key: bytes, revision: int = 0) -> Iterator[Event]:
        return map(event_message, self._results(key, lambda _, found: found.changes(revision)))

    def _watched(self, newest: Event) -> Iterator[Event]:
        """Yield a change and those before it. A watch delivers them oldest first, so they wait in a `Spool`."""
        key, last = newest.kv.key, newest.kv.mod_revision
        spool = self.enter_context(contextlib.closing(Spool()))
        for response in self._results(key, lambda _, found: found.replay(last)):
            spool.add(response.SerializeToString())
        responses = (WatchResponse.FromString(spool.page(number)) for number in reversed(range(len(spool))))
        events = (event for response in responses for event in reversed(response.events))
        # After a compaction during the watch, a gap follows the events that it had already delivered.
        for event in takewhile(lambda event: event.kv.mod_revision >= self.compacted_revision, events):
            if _position(event) < _position(newest):
                yield Event(type=newest.type, kv=newest.kv, prev_kv=event.kv if event.type == Event.PUT else None)
                newest = event
        if not self.compacted_revision:
            yield newest
            return
        # The version that was current at the compaction is retained, but no watch reports it.
        yield from (one for one in self._singly(key, newest.kv.mod_revision) if _position(one) <= _position(newest))

    def histories(self, prefix: bytes, wanted: Callable[[bytes], bool]) -> dict[bytes, Iterator[Event]]:
        """See `Changes`."""
        deleted = (event.kv.key for event in self.replay(prefix, prefix=True, puts=False))
        return {key: self.history(key) for key in filter(wanted, deleted)}

    def replay(self, key: bytes, *, prefix: bool, puts: bool = True) -> Iterator[Event]:
        """See `Changes`. Without `puts`, yield only deletions."""

        async def read(client: AsyncClient, found: History) -> AsyncGenerator[WatchResponse]:
            now = await client.call(RANGE, RangeRequest(key=key_range(None, prefix=key)[0], count_only=True))
            async for response in found.replay(now.header.revision, prefix=prefix, puts=puts, previous=puts):
                yield response

        return chain.from_iterable(response.events for response in self._results(key, read))

    def _results[T](self, key: bytes, read: Callable[[AsyncClient, History], AsyncGenerator[T]]) -> Iterator[T]:
        """Yield the results of `read` for the `History` of a key, and take over its attributes."""
        client = session().async_client()
        found = History(client, key, session()["command-timeout"])

        async def results() -> AsyncGenerator[T]:
            async with client, contextlib.aclosing(read(client, found)) as source:
                async for result in source:
                    yield result

        for result in self.enter_context(iterating(results())):
            self.confirmed &= found.confirmed
            yield result
        self.confirmed &= found.confirmed
        self.compacted_revision = found.compacted_revision

    def _warn(self) -> None:
        if not self.confirmed:
            warn(_UNCONFIRMED)


def _position(event: Event) -> tuple[int, bool]:
    """Return the order of a change of one key. A revision can delete a key and put it again."""
    return event.kv.mod_revision, event.type == Event.PUT
