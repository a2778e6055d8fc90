"""The calls that browse, compare, edit and watch keys. Keys are in the form of `values.key_text`."""

import asyncio
import difflib
from collections.abc import AsyncIterator

from raftkv import errors
from raftkv.client import AsyncClient
from raftkv.console.site import Json, SiteError
from raftkv.console.tree import TreePage, list_children
from raftkv.console.values import ObjectFormat, key_bytes, key_text, parse, show
from raftkv.pb import kv_pb2, rpc_pb2

HISTORY_PAGE = 12
"""Number of versions that one call returns."""
BATCH_SECONDS = 0.1
"""Minimum time between two batches of changes."""
QUEUED_CHANGES = 10_000
"""Maximum number of changes that wait for a slow browser. Later ones wait in the cluster's history."""


class KeyBrowser:
    """Methods raise `SiteError` or the client's errors. Revision 0 is the current one."""

    def __init__(self, client: AsyncClient, objects: ObjectFormat | None) -> None:
        self._client = client
        self._objects = objects

    async def children(self, prefix: str, start: str = "") -> Json:
        """Return a page of the folders and keys directly below a prefix."""
        return _page(await list_children(self._client, key_bytes(prefix), key_bytes(start)))

    async def value(self, key: str, revision: int = 0) -> Json | None:
        """Return a key with its value as text, or None if it does not exist."""
        kv = await self._client.get(key_bytes(key), revision=revision)
        if kv is None:
            return None
        form, text = await asyncio.to_thread(show, kv.value, self._objects)
        lease = f"{kv.lease:x}" if kv.lease else ""
        return _version(kv) | {"created": kv.create_revision, "lease": lease, "form": form, "text": text}

    async def history(self, key: str, revision: int = 0) -> Json:
        """Return the versions of a key up to `revision`, newest first, and why they end: created, compacted or more."""
        versions: list[Json] = []
        while len(versions) < HISTORY_PAGE:
            try:
                # The past does not change, so only the first read needs a quorum.
                found = await self._client.range(key_bytes(key), revision=revision, serializable=bool(versions))
            except errors.Compacted:
                return {"versions": versions, "end": "compacted"}
            if not found.kvs:
                return {"versions": versions, "end": "created"}
            # The mod revision itself may be compacted, so the page must ask for this version as it was found.
            versions.append(_version(found.kvs[0]) | {"readAt": revision or found.header.revision})
            revision = found.kvs[0].mod_revision - 1
        return {"versions": versions, "end": "more"}

    async def diff(self, key: str, before: int, after: int) -> list[str]:
        """Return the lines of a unified diff between the values at two revisions."""
        values = [await self.value(key, revision) for revision in (before, after)]
        old, new = (value["text"].split("\n") if value else [] for value in values)
        return await asyncio.to_thread(lambda: list(difflib.unified_diff(old, new, lineterm=""))[2:])

    async def save(self, key: str, text: str, revision: int) -> None:
        """Write a key if its mod revision is still `revision`; 0: if it does not exist. It keeps its lease."""
        stored = await self._client.get(key_bytes(key)) or kv_pb2.KeyValue()
        if stored.mod_revision != revision:
            raise _conflict(revision)
        value = parse(text, stored.value, self._objects)
        put = rpc_pb2.PutRequest(key=key_bytes(key), value=value, lease=stored.lease)
        await self._if_unchanged(key, revision, rpc_pb2.RequestOp(request_put=put))

    async def delete(self, key: str, revision: int) -> None:
        """Delete a key if its mod revision is still `revision`."""
        delete = rpc_pb2.DeleteRangeRequest(key=key_bytes(key))
        await self._if_unchanged(key, revision, rpc_pb2.RequestOp(request_delete_range=delete))

    async def _if_unchanged(self, key: str, revision: int, operation: rpc_pb2.RequestOp) -> None:
        request = rpc_pb2.TxnRequest(success=[operation])
        request.compare.add(key=key_bytes(key), target="MOD", result="EQUAL", mod_revision=revision)
        if not (await self._client.txn(request)).succeeded:
            raise _conflict(revision)

    async def changes(self, prefix: str) -> AsyncIterator[Json]:
        """Yield an empty batch once the prefix is watched, and then all its changes. Version 0 marks a deletion."""
        queue: asyncio.Queue[Json] = asyncio.Queue(QUEUED_CHANGES)

        async def receive() -> None:
            async for response in watch:
                for event in response.events:
                    await queue.put(_version(event.kv) | {"key": key_text(event.kv.key)})

        async with self._client.watch(key_bytes(prefix), prefix=True) as watch:
            # Without a leader, a watch would wait silently. A read reports the problem.
            await self._client.health()
            await watch.ready()
            yield {"changes": []}
            receiving = asyncio.create_task(receive())
            try:
                while not receiving.done():
                    await asyncio.sleep(BATCH_SECONDS)
                    if not queue.empty():
                        yield {"changes": [queue.get_nowait() for _ in range(queue.qsize())]}
                receiving.result()
            finally:
                receiving.cancel()


def _page(page: TreePage) -> Json:
    return {
        "children": [(key_text(name), count) for name, count in page.children.items()],
        "next": key_text(page.next),
        "revision": page.revision,
        "inner": page.inner and _page(page.inner),
    }


def _version(kv: kv_pb2.KeyValue) -> Json:
    return {"revision": kv.mod_revision, "version": kv.version, "size": len(kv.value)}


def _conflict(revision: int) -> SiteError:
    reason = f"was changed after revision {revision}" if revision else "already exists"
    return SiteError(f"The key {reason}, so nothing was written.", 409)
