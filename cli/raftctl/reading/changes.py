"""The retained changes of keys, from a cluster or a file."""

import contextlib
from collections.abc import AsyncGenerator, Callable, Iterator
from typing import Protocol

from raftctl.failure import warn
from raftctl.printers.messages import event_message
from raftctl.reading.blocking import iterating
from raftctl.session import session
from raftkv.admin.browse.history import History
from raftkv.client import AsyncClient
from raftkv.client._core.scope import key_range
from raftkv.client.rpcs import RANGE
from raftkv.pb.kv_pb2 import Event
from raftkv.pb.rpc_pb2 import RangeRequest

_UNCONFIRMED = (
    "the server did not confirm that it has sent all events, so changes may be missing; "
    "that needs etcd 3.4.31, 3.5.13 or later"
)
_Read = Callable[[AsyncClient, History], AsyncGenerator[list[Event], None]]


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
        """See `Changes`."""

        async def read(_: AsyncClient, found: History) -> AsyncGenerator[list[Event], None]:
            async for event in found.changes():
                yield [event_message(event)]

        return self._events(key, read)

    def histories(self, prefix: bytes, wanted: Callable[[bytes], bool]) -> dict[bytes, Iterator[Event]]:
        """See `Changes`."""
        deleted = (event.kv.key for event in self.replay(prefix, prefix=True, puts=False))
        return {key: self.history(key) for key in filter(wanted, deleted)}

    def replay(self, key: bytes, *, prefix: bool, puts: bool = True) -> Iterator[Event]:
        """See `Changes`. Without `puts`, yield only deletions."""

        async def read(client: AsyncClient, found: History) -> AsyncGenerator[list[Event], None]:
            now = await client.call(RANGE, RangeRequest(key=key_range(None, prefix=key)[0], count_only=True))
            async for batch in found.replay(now.header.revision, prefix=prefix, puts=puts):
                yield list(map(event_message, batch))

        return self._events(key, read)

    def _events(self, key: bytes, read: _Read) -> Iterator[Event]:
        client = session().async_client()
        found = History(client, key, session()["command-timeout"])

        async def batches() -> AsyncGenerator[list[Event], None]:
            async with client, contextlib.aclosing(read(client, found)) as source:
                async for batch in source:
                    yield batch

        for batch in self.enter_context(iterating(batches())):
            self.confirmed &= found.confirmed
            yield from batch
        self.confirmed &= found.confirmed
        self.compacted_revision = found.compacted_revision

    def _warn(self) -> None:
        if not self.confirmed:
            warn(_UNCONFIRMED)
