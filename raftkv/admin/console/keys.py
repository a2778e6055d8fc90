"""The calls that browse, compare, search and edit keys. Keys are in the form of `values.key_text`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from raftkv.admin.browse.diff import hunks
from raftkv.admin.browse.history import History
from raftkv.admin.browse.tree import MAX_PAGE_KEYS, PAGE_KEYS, TreePage, list_children
from raftkv.admin.console.rights import Rights
from raftkv.admin.console.search import find
from raftkv.admin.console.site import Json, SiteError
from raftkv.admin.console.values import ObjectFormat, key_bytes, key_text, parse, show, with_line_ends
from raftkv.admin.wording import lease_id
from raftkv.client import AsyncClient, Conflict, Item

HISTORY_PAGE = 12
"""Maximum number of changes that one call returns."""
HISTORY_SECONDS = 5.0
"""Time to wait for each response of the watch that finds the deletions of a key."""


class KeyBrowser:
    """Reads, searches and edits keys for the page.

    In reads, revision 0 means the current revision. Methods may raise `SiteError` or `ClientError`.
    """

    def __init__(self, client: AsyncClient, objects: ObjectFormat | None, rights: Rights) -> None:
        self._client = client
        self._rights = rights
        self._objects = objects or ObjectFormat()

    async def children(self, prefix: str, start: str = "", size: int = 0) -> Json:
        """Return a page of the folders and keys directly below a prefix. `size` asks for a larger page than usual."""
        page_keys = min(max(size, PAGE_KEYS), MAX_PAGE_KEYS)
        return _page(await list_children(self._rights, key_bytes(prefix), key_bytes(start), page_keys=page_keys))

    async def value(self, key: str, revision: int = 0) -> Json | None:
        """Return a key with its value as `Shown`, or None if it does not exist."""
        item = await self._get(key, revision)
        if item is None:
            return None
        shown = await asyncio.to_thread(show, key_bytes(key), item.value, self._objects)
        facts = {
            "created": item.create_revision,
            "lease": lease_id(item.lease) if item.lease else "",
            "encryption": self._objects.encryption(item.value),
        }
        return _version(item) | facts | shown._asdict()

    async def conflict(self, key: str, text: str) -> Json | None:
        """Return the current `value`, with the `lines` of a diff from the `text` that the user has started from.

        Unlike `diff`, this needs no history, and hides nothing that the editor shows.
        """
        if (found := await self.value(key)) is None:
            return None
        return found | {"lines": await asyncio.to_thread(list, hunks(text.split("\n"), found["text"].split("\n")))}

    async def history(self, key: str, revision: int = 0) -> Json:
        """Return the changes of a key up to `revision`, newest first. Version 0 marks a deletion.

        Each can be read at its `readAt`, even if its own revision is compacted. `end` says why the list ends:
        complete, compacted, unconfirmed or more.
        """
        name = key_bytes(key)
        _, now = await self._rights.readable(name, prefix=False)
        read_at = revision or now
        history = History(self._client, name, HISTORY_SECONDS)
        found: list[Json] = []
        async with contextlib.aclosing(history.changes(read_at)) as events:
            async for event in events:
                version = _version(event.item) if event.item else {"revision": event.revision, "version": 0}
                found.append(version | {"readAt": read_at})
                read_at = event.revision - 1
                # The search for what came before a creation is slow, so it gets a call of its own.
                if len(found) == HISTORY_PAGE or version["version"] == 1:
                    return {"versions": found, "end": "more"}
        end = "compacted" if history.compacted_revision else "complete" if history.confirmed else "unconfirmed"
        return {"versions": found, "end": end}

    async def diff(self, key: str, before: int, after: int) -> list[str]:
        """Return the lines of a unified diff between the values at two revisions."""
        items = [await self._get(key, revision) for revision in (before, after)]
        old, new = (item.value if item else None for item in items)
        return await asyncio.to_thread(self._objects.diff, key_bytes(key), old, new)

    async def search(self, prefix: str, text: str) -> AsyncIterator[Json]:
        """Yield the results of `find`."""
        async for result in find(self._rights, key_bytes(prefix), self._objects.matcher(text.encode(errors="replace"))):
            yield result

    async def save(self, key: str, text: str, revision: int, form: str = "text", deleted: str = "") -> None:
        """Write a key if its mod revision is still `revision`; 0: if it does not exist. It keeps its lease.

        Args:
            key, revision: the key, and the version that the user has seen.
            text, form: the new value, and its `Shown.form`.
            deleted: the text of a version that was deleted during the edit, whose line ends `text` then gets.

        Raises:
            SiteError: the key has changed, or the text is invalid.
        """
        async with self._writing(key, revision):
            stored = await self._client.get(key_bytes(key))
        if (stored.revision if stored else 0) != revision:
            raise _conflict(revision)
        text, before = (text, stored.value) if stored else (with_line_ends(text, deleted), b"")
        value = await asyncio.to_thread(parse, key_bytes(key), text, form, before, self._objects)
        async with self._writing(key, revision):
            await self._client.put(key_bytes(key), value, lease=stored.lease if stored else None, if_revision=revision)

    async def delete(self, key: str, revision: int) -> None:
        """Delete a key if its mod revision is still `revision`.

        Raises:
            SiteError: the key has changed.
        """
        async with self._writing(key, revision):
            await self._client.delete(key_bytes(key), if_revision=revision)

    async def _get(self, key: str, revision: int = 0) -> Item[bytes] | None:
        async with self._rights.explaining("read", key_bytes(key)):
            return await self._client.get(key_bytes(key), revision=revision)

    @contextlib.asynccontextmanager
    async def _writing(self, key: str, revision: int) -> AsyncIterator[None]:
        try:
            async with self._rights.explaining("write", key_bytes(key)):
                yield
        except Conflict:
            raise _conflict(revision) from None


def _page(page: TreePage) -> Json:
    return {
        "children": [(key_text(name), count) for name, count in page.children.items()],
        "next": key_text(page.next),
        "revision": page.revision,
        "inner": page.inner and _page(page.inner),
    }


def _version(item: Item[bytes]) -> Json:
    return {"revision": item.revision, "version": item.version, "size": len(item.value)}


def _conflict(revision: int) -> SiteError:
    reason = f"was changed after revision {revision}" if revision else "already exists"
    return SiteError(f"The key {reason}, so nothing was written.", 409)
