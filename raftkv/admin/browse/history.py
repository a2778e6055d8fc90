"""Finds the retained versions and deletions of one key, newest first, with only two values in memory.

A read just below the revision of a version returns the version before it. That chain ends where the key was created,
and no read shows whether it existed earlier. A watch that reports only deletions finds the ends of the earlier chains.
A watch of the puts needs no call for each version, but etcd sends up to 1,000 values in one response. The changes of
a whole prefix can only be found that way.
"""

import time
from collections.abc import AsyncGenerator
from typing import NamedTuple

from raftkv import errors
from raftkv.client import AsyncClient, AsyncWatch, Event, Item, Unavailable, WatchCompacted
from raftkv.pb.rpc_pb2 import WatchResponse
from raftkv.protocol.status import Code

PROGRESS_SECONDS = 0.05
"""Time between requests for progress. etcd drops a request while the watcher is still catching up."""


class Version(NamedTuple):
    """A value that a key has had."""

    item: Item[bytes]
    read_at: int
    """A revision at which this version can be read. Its mod revision may be compacted."""


async def versions(client: AsyncClient, key: bytes, revision: int = 0) -> AsyncGenerator[Version]:
    """Yield the version of a key at `revision` (0: now), and then the earlier ones, back to the key's creation.

    Raises:
        Compacted: the next version is no longer retained.
        ClientError: a request fails.
    """
    # The past does not change, so only the first read needs a quorum.
    serializable = False
    while (found := await client.range(key, key + b"\0", revision=revision, serializable=serializable)).items:
        item = found.items[0]
        yield Version(item, found.revision)
        if item.version == 1:
            return
        revision, serializable = item.revision - 1, True


class History:
    """The changes of a key, across its deletions. The attributes are final once `changes` or `replay` has ended.

    Args:
        timeout: seconds to wait for each response of the watch.
    """

    def __init__(self, client: AsyncClient, key: bytes, timeout: float) -> None:
        self._client = client
        self._key = key
        self._timeout = timeout
        self.compacted_revision = 0
        """Revision of the compaction at which the history ends; 0: it reaches back to the start of the cluster."""
        self.confirmed = True
        """False if deletions may be missing: etcd before 3.4.31 or 3.5.13 cannot say that it has sent all events."""

    async def changes(self, revision: int = 0) -> AsyncGenerator[Event[bytes]]:
        """Yield the puts and deletions up to `revision` (0: now), newest first.

        `previous` is None if it is not retained.

        Raises:
            ClientError: a request fails.
        """
        name = self._key.decode(errors="surrogateescape")
        deletions: list[int] | None = None
        newer: Event[bytes] | None = None
        while True:
            is_cut = False
            try:
                async for item, _ in versions(self._client, self._key, revision):
                    if newer is not None:
                        yield Event(name, newer.revision, newer.item, item)
                    newer, revision = Event(name, item.revision, item, None), item.revision
            except errors.Compacted:
                is_cut = True
            if newer is not None:
                yield newer
            if is_cut:
                # Only a watch reports the compacted revision.
                await self._deletions(1)
                return
            if deletions is None:
                revision = revision or (await self._client.range(self._key, self._key + b"\0")).revision
                deletions = await self._deletions(revision)
            if not deletions:
                return
            newer = Event(name, deletions.pop(), None, None)
            revision = newer.revision - 1

    async def _deletions(self, last: int) -> list[int]:
        """Return the retained revisions up to `last` that deleted the key, ascending. Set the attributes."""
        found = [event.kv.mod_revision async for batch in self.replay(last, puts=False) for event in batch.events]
        return [revision for revision in found if revision >= self.compacted_revision]

    async def replay(
        self, last: int, *, prefix: bool = False, puts: bool = True, previous: bool = False
    ) -> AsyncGenerator[WatchResponse]:
        """Yield the retained events up to revision `last` in batches, oldest first.

        Args:
            prefix: whether to include all keys that begin with the key.
            puts: False for only the deletions.
            previous: whether to include the previous versions.

        Raises:
            ClientError: a request fails.
        """
        key, keys = (None, self._key) if prefix else (self._key, None)
        while (first := self.compacted_revision or 1) <= last:
            try:
                async with self._client.watch(
                    key, prefix=keys, start_revision=first, puts=puts, previous=previous
                ) as watch:
                    async for batch in self._batches(watch, last):
                        yield batch
                return
            except WatchCompacted as error:
                self.compacted_revision = error.compact_revision

    async def _batches(self, watch: AsyncWatch[bytes], last: int) -> AsyncGenerator[WatchResponse]:
        has_responded, deadline = False, time.monotonic() + self._timeout
        while time.monotonic() < deadline:
            if not await watch.wait(PROGRESS_SECONDS):
                watch.request_progress()
                continue
            batch = await watch.next_response()
            events = batch.events
            reached = events[-1].kv.mod_revision if events else batch.header.revision
            while events and events[-1].kv.mod_revision > last:
                del events[-1]
            yield batch
            if reached >= last:
                return
            if events:
                deadline = time.monotonic() + self._timeout
            else:
                has_responded = True
        if watch.problem or not has_responded:
            raise watch.problem or Unavailable(Code.DEADLINE_EXCEEDED, "the watch did not catch up in time")
        self.confirmed = False
