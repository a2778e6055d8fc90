"""The stream that finds text in keys and their decoded values."""

import asyncio
from collections.abc import AsyncIterator, Iterable

from raftkv.admin.browse.tree import read_pages
from raftkv.admin.console.rights import Rights
from raftkv.admin.console.site import Json, SiteError
from raftkv.admin.console.values import Matcher, key_text
from raftkv.client import ClientError
from raftkv.client.internal import key_range
from raftkv.pb.kv_pb2 import KeyValue

MAX_HITS = 1000
"""Number of hits at which a search ends."""


async def find(rights: Rights, prefix: bytes, matcher: Matcher) -> AsyncIterator[Json]:
    """Yield the new hits and the progress after each page of the keys with a prefix, all at one revision.

    The last result has an `ending`, which says why hits may be missing, or else is empty.
    """
    state, room, ending = {"done": 0, "total": 0, "revision": 0}, MAX_HITS, ""
    try:
        spans, _ = await rights.readable(prefix)
        if spans != [key_range(None, prefix=prefix)]:
            ending = f"User {rights.user} may not read the other keys. "
        async for page in read_pages(rights, prefix):
            state["revision"], state["total"] = state["revision"] or page.header.revision, state["total"] or page.count
            hits, searched = await asyncio.to_thread(_hits, page.kvs, matcher, room)
            state["done"] += searched
            room -= len(hits)
            yield state | {"hits": hits}
            if not room and state["done"] < state["total"]:
                ending += "The search stopped here. Enter a longer text or a prefix. "
                break
    except (ClientError, SiteError) as error:
        ending = f"The search failed: {error}\n"
    yield state | {"hits": [], "ending": ending + matcher.summary()}


def _hits(kvs: Iterable[KeyValue], matcher: Matcher, limit: int) -> tuple[list[str], int]:
    """Return up to `limit` keys that match, and the number of keys that were searched."""
    hits: list[str] = []
    searched = 0
    for kv in kvs:
        if len(hits) == limit:
            break
        searched += 1
        if matcher.matches(kv.key, kv.value):
            hits.append(key_text(kv.key))
    return hits, searched
