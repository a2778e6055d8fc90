"""Follows the keys that the user may read, and says when their changes are delayed."""

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator
from typing import NamedTuple

from raftkv import errors
from raftkv.admin.console.rights import Rights
from raftkv.admin.console.site import Json, SiteError
from raftkv.admin.console.values import key_bytes, key_text
from raftkv.client import AsyncClient, ClientError, Event
from raftkv.client.internal import key_range

BATCH_SECONDS = 0.1
"""Minimum time between two batches of changes."""
BATCH_CHANGES = 10_000
"""Number of changes at which a batch ends. Later ones wait in the watch, or in the cluster's history."""
MAX_REPLAY = 100_000
"""Maximum number of revisions that are read from the history to resume a watch."""
CHECK_SECONDS = 3.0
"""Time between two requests for progress, and between two checks of a restricted user's permissions."""


class Update(NamedTuple):
    """What has happened since the previous update."""

    events: list[Event[bytes]]
    revision: int
    """Revision that the watch has reached."""
    partial: bool
    """Whether the user may read only some of the keys."""
    problem: str = ""
    """Why changes are delayed; empty if they are not."""


class Changes:
    """Watches keys for the page."""

    def __init__(self, client: AsyncClient, rights: Rights) -> None:
        self._client = client
        self._rights = rights

    async def changes(self, prefix: str, after: int = 0, *, single: bool = False) -> AsyncGenerator[Json]:
        """Yield an empty batch once the keys are watched, and then all their changes. Version 0 marks a deletion.

        Args:
            after: the revision after which changes are wanted; 0: from now on. If the history lacks it, the changes
                go on from now, and those batches have a `gap`.
            single: whether `prefix` is the only key.
        """
        gap = False
        while True:
            try:
                async with contextlib.aclosing(self.follow(key_bytes(prefix), after, single=single)) as updates:
                    async for events, revision, partial, problem in updates:
                        facts = {"revision": revision, "partial": partial, "gap": gap}
                        if events or not problem:
                            yield {"changes": list(map(_change, events))} | facts
                        if problem:
                            yield {"problem": problem}
            except errors.Compacted, errors.FutureRev:
                if not after:
                    raise
                after, gap = 0, True

    async def follow(self, prefix: bytes, after: int = 0, *, single: bool = False) -> AsyncGenerator[Update]:
        """Yield an update once the keys are watched, and whenever there is news. The arguments are those of `changes`.

        Raises:
            SiteError: the user may read none of the keys, or the keys that the user may read have changed.
            ClientError: the watch has failed, or the history lacks the revision `after`.
        """
        spans, revision = await self._rights.readable(prefix, prefix=not single)
        if after > revision:
            raise errors.FutureRev
        if 0 < after < revision - MAX_REPLAY:
            raise errors.Compacted
        partial = not single and spans != [key_range(None, prefix=prefix)]
        last = Update([], after or revision, partial)
        async with self._rights.explaining("read", prefix, prefix=not single), contextlib.AsyncExitStack() as stack:
            opened = (self._client.watch(key, end or None, start_revision=last.revision + 1) for key, end in spans)
            watches = [await stack.enter_async_context(await watch) for watch in opened]
            yield last
            due = time.monotonic() + CHECK_SECONDS
            while True:
                await asyncio.sleep(BATCH_SECONDS)
                events: list[Event[bytes]] = []
                revision = last.revision
                for watch in watches:
                    try:
                        while len(events) < BATCH_CHANGES and await watch.wait(0):
                            batch = await watch.next_batch()
                            events += batch.events
                            revision = max(revision, batch.revision)
                    except ClientError:
                        # Deliver the changes collected so far. The watch raises its error again.
                        if not events:
                            raise
                problem = f"Changes are delayed: {delay}." if (delay := watches[0].problem) else ""
                if events or (revision, problem) != (last.revision, last.problem):
                    last = Update(sorted(events, key=lambda event: event.revision), revision, partial, problem)
                    yield last
                if time.monotonic() >= due and not problem:
                    due = time.monotonic() + CHECK_SECONDS
                    watches[0].request_progress()
                    if partial and spans != (await self._rights.readable(prefix))[0]:
                        raise SiteError(f"The permissions of user {self._rights.user} have changed.")


def _change(event: Event[bytes]) -> Json:
    version, size = (event.item.version, len(event.item.value)) if event.item else (0, 0)
    return {"key": key_text(event.key), "revision": event.revision, "version": version, "size": size}
