"""The calls that browse, compare, edit and watch keys. Keys are in the form of `values.key_text`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from raftkv import errors
from raftkv.admin.browse.history import versions
from raftkv.admin.browse.tree import TreePage, list_children
from raftkv.admin.console.site import Json, SiteError
from raftkv.admin.console.values import ObjectFormat, diff, key_bytes, key_text, parse, show
from raftkv.client import AsyncClient, ClientError, Conflict, Event, Item

HISTORY_PAGE = 12
"""Number of versions that one call returns."""
BATCH_SECONDS = 0.1
"""Minimum time between two batches of changes."""
BATCH_CHANGES = 10_000
"""Number of changes at which a batch ends. Later ones wait in the watch, or in the cluster's history."""


class KeyBrowser:
    """Reads, edits and watches keys for the page.

    In reads, revision 0 means the current revision. Methods may raise `SiteError` or `ClientError`.
    """

    def __init__(self, client: AsyncClient, objects: ObjectFormat | None) -> None:
        self._client = client
        self._objects = objects

    async def children(self, prefix: str, start: str = "") -> Json:
        """Return a page of the folders and keys directly below a prefix."""
        return _page(await list_children(self._client, key_bytes(prefix), key_bytes(start)))

    async def value(self, key: str, revision: int = 0) -> Json | None:
        """Return a key with its value as text, or None if it does not exist."""
        item = await self._client.get(key_bytes(key), revision=revision)
        if item is None:
            return None
        form, text = await asyncio.to_thread(show, key_bytes(key), item.value, self._objects)
        lease = f"{item.lease:x}" if item.lease else ""
        return _version(item) | {"created": item.create_revision, "lease": lease, "form": form, "text": text}

    async def history(self, key: str, revision: int = 0) -> Json:
        """Return the versions of a key up to `revision`, newest first, and why they end: created, compacted or more."""
        found: list[Json] = []
        try:
            async with contextlib.aclosing(versions(self._client, key_bytes(key), revision)) as earlier:
                async for item, read_at in earlier:
                    found.append(_version(item) | {"readAt": read_at})
                    if len(found) == HISTORY_PAGE and item.version > 1:
                        return {"versions": found, "end": "more"}
        except errors.Compacted:
            return {"versions": found, "end": "compacted"}
        return {"versions": found, "end": "created"}

    async def diff(self, key: str, before: int, after: int) -> list[str]:
        """Return the lines of a unified diff between the values at two revisions."""
        items = [await self._client.get(key_bytes(key), revision=revision) for revision in (before, after)]
        old, new = (item.value if item else None for item in items)
        return await asyncio.to_thread(diff, key_bytes(key), old, new, self._objects)

    async def save(self, key: str, text: str, revision: int) -> None:
        """Write a key if its mod revision is still `revision`; 0: if it does not exist. It keeps its lease.

        Raises:
            SiteError: the key has changed, or the text is invalid.
        """
        stored = await self._client.get(key_bytes(key))
        if (stored.revision if stored else 0) != revision:
            raise _conflict(revision)
        value = await asyncio.to_thread(parse, key_bytes(key), text, stored.value if stored else b"", self._objects)
        try:
            await self._client.put(key_bytes(key), value, lease=stored.lease if stored else None, if_revision=revision)
        except Conflict:
            raise _conflict(revision) from None

    async def delete(self, key: str, revision: int) -> None:
        """Delete a key if its mod revision is still `revision`.

        Raises:
            SiteError: the key has changed.
        """
        try:
            await self._client.delete(key_bytes(key), if_revision=revision)
        except Conflict:
            raise _conflict(revision) from None

    async def changes(self, prefix: str) -> AsyncIterator[Json]:
        """Yield an empty batch once the prefix is watched, and then all its changes. Version 0 marks a deletion."""
        async with self._client.watch(prefix=key_bytes(prefix)) as watch:
            yield {"changes": []}
            while True:
                events = (await watch.next_batch()).events
                await asyncio.sleep(BATCH_SECONDS)
                # Send the changes collected so far even if the watch fails. The next `next_batch` raises the error
                # again.
                with contextlib.suppress(ClientError):
                    while len(events) < BATCH_CHANGES and await watch.wait(0):
                        events += (await watch.next_batch()).events
                yield {"changes": list(map(_change, events))}


def _page(page: TreePage) -> Json:
    return {
        "children": [(key_text(name), count) for name, count in page.children.items()],
        "next": key_text(page.next),
        "revision": page.revision,
        "inner": page.inner and _page(page.inner),
    }


def _version(item: Item[bytes]) -> Json:
    return {"revision": item.revision, "version": item.version, "size": len(item.value)}


def _change(event: Event[bytes]) -> Json:
    version = _version(event.item) if event.item else {"revision": event.revision, "version": 0, "size": 0}
    return version | {"key": key_text(event.key)}


def _conflict(revision: int) -> SiteError:
    reason = f"was changed after revision {revision}" if revision else "already exists"
    return SiteError(f"The key {reason}, so nothing was written.", 409)
