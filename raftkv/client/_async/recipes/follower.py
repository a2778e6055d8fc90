"""Follow the keys with a prefix: list them, watch from that revision, and list them again after a compaction."""

import contextlib

from raftkv import errors
from raftkv.client._async.keyspace import AsyncKeyspace
from raftkv.client._async.session import AsyncSession
from raftkv.client._async.watch import AsyncWatch
from raftkv.client._core.deadline import Deadline
from raftkv.client._core.scope import AnyKey, Scope
from raftkv.client._results import Batch, Range
from raftkv.client.errors import WatchCompacted


class AsyncFollower[V]:
    """The listings and changes of a prefix, without gaps. Only one task may read them."""

    def __init__(self, session: AsyncSession, scope: Scope[V], prefix: AnyKey) -> None:
        # Keep the current connections. A forked child's session gets new ones, which must not continue the parent's
        # watch.
        self._connections = session.connections
        self._keys = AsyncKeyspace(session, scope)
        self._prefix = prefix
        self._listed = 0
        """Revision of the last listing; 0: a new one is needed."""
        self.watch: AsyncWatch[V] | None = None
        """The watch that continues the last listing, once it has been created."""

    async def read(self, timeout: float | None = None) -> Range[V]:
        """Return all keys at the current revision, from which `next` continues. `timeout` applies to each page."""
        await self.close()
        while True:
            with contextlib.suppress(errors.Compacted):
                pages = [page async for page in self._keys.pages(prefix=self._prefix, timeout=timeout)]
                self._listed = pages[0].revision
                return Range([item for page in pages for item in page.items], pages[0].count, False, self._listed)

    async def next(self, deadline: Deadline, timeout: float) -> Range[V] | Batch[V] | None:
        """Return the next changes, or all keys if changes were missed; None: nothing happened before the deadline.

        `timeout` applies to each request. After an error, another call continues without a gap.
        """
        self._connections.check()
        if self._listed:
            with contextlib.suppress(WatchCompacted):
                watch = self.watch = self.watch or await self._watch(timeout)
                return await watch.next_batch() if await watch.wait(deadline.remaining) else None
        return await self.read(timeout)

    async def close(self) -> None:
        """End the watch. A later call of `next` begins with a listing."""
        watch, self.watch, self._listed = self.watch, None, 0
        if watch is not None:
            await watch.close()

    async def _watch(self, timeout: float) -> AsyncWatch[V]:
        return await self._keys.watch(prefix=self._prefix, start_revision=self._listed + 1, timeout=timeout)
