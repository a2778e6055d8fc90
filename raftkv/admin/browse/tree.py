"""Lists one level of the key space as a tree, without reading the keys below that level.

The API has no folders, so a folder here is a prefix that ends with a slash. The listing reads a few keys. If the last
one is inside a folder, it counts that folder's keys and skips past them. etcd counts all keys of a range even if the
request has a limit, so most requests are narrowed to the common prefix of the last two children.
"""

import time
from collections import Counter
from collections.abc import AsyncGenerator
from typing import NamedTuple, Protocol

from raftkv import errors
from raftkv.client import rpcs
from raftkv.client.internal import Pages, key_range
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse
from raftkv.protocol.prefix import common_prefix, prefix_end

PAGE_KEYS = 100
"""Maximum number of keys in one response, and the number of children after which a page ends."""
MAX_PAGE_KEYS = 10_000
"""Size up to which the pages of `all_children` grow."""
PAGE_SECONDS = 0.1
"""Time after which a page ends, so that the browser can show it."""
MAX_DESCENT = 8
"""Depth of a prefix, in slashes, from which `TreePage.inner` is no longer filled in."""


class Caller(Protocol):
    """An `AsyncClient`, or a stand-in that answers from a file."""

    async def call(self, rpc: rpcs.Rpc[RangeRequest, RangeResponse], request: RangeRequest, /) -> RangeResponse:
        """Return the response to a Range request."""


async def read_pages(client: Caller, prefix: bytes, *, keys_only: bool = False) -> AsyncGenerator[RangeResponse]:
    """Yield the keys with a prefix in pages, all at the revision of the first.

    Raises:
        ClientError: a request failed, or that revision was compacted meanwhile.
    """
    first, end = key_range(None, prefix=prefix)
    pages = Pages(RangeRequest(key=first, range_end=end, keys_only=keys_only))
    while True:
        page = await client.call(rpcs.RANGE, pages.request)
        yield page
        if not pages.take(page):
            return


class TreePage(NamedTuple):
    """Some children of a prefix, at one revision."""

    children: dict[bytes, int]
    """Number of keys in each child, by the text after the prefix. The name of a folder ends with a slash."""
    next: bytes
    """Key at which the next page starts; empty on the last page."""
    revision: int
    inner: TreePage | None = None
    """First page of the only child, if that is a large folder."""


async def all_children(client: Caller, prefix: bytes, revision: int = 0) -> AsyncGenerator[TreePage]:
    """Yield all pages of the folders and keys directly below a prefix, in key order.

    Without a `revision`, each page is read at the current one, so a compaction cannot end a slow listing.

    Raises:
        ClientError: a request fails.
    """
    start, page_keys = b"", PAGE_KEYS
    while True:
        try:
            page = await list_children(client, prefix, start, revision=revision, page_keys=page_keys)
        except errors.Compacted:
            if revision:
                raise
            continue
        yield page
        if not page.next:
            return
        # etcd counts all remaining keys for each page, so many keys need large pages. Large folders need small ones,
        # because the keys inside a folder are read but not used. Such pages reach the time limit with few children.
        start, page_keys = page.next, min(max(2 * len(page.children), PAGE_KEYS), MAX_PAGE_KEYS)


async def list_children(
    client: Caller,
    prefix: bytes,
    start: bytes = b"",
    known: RangeResponse | None = None,
    *,
    revision: int = 0,
    page_keys: int = 0,
) -> TreePage:
    """Return a page of the folders and keys directly below a prefix, in key order.

    Args:
        prefix: the prefix to list; empty: the top level.
        start: `TreePage.next` of the previous page; empty for the first page.
        known: the response to the first Range request, if the caller already has it.
        revision: revision to read at; 0: the current one.
        page_keys: replaces `PAGE_KEYS`, unless it is 0.

    Raises:
        ClientError: a request fails.
    """

    # Use raw Range requests: `keys` and `count` of the client take a prefix, but skipping a folder needs a range.
    async def read(key: bytes, range_end: bytes) -> RangeResponse:
        request = RangeRequest(key=key, range_end=range_end, limit=page_keys, keys_only=True, revision=revision)
        return await client.call(rpcs.RANGE, request)

    async def count(key: bytes, range_end: bytes) -> int:
        request = RangeRequest(key=key, range_end=range_end, count_only=True, revision=revision)
        return (await client.call(rpcs.RANGE, request)).count

    first, end = key_range(None, prefix=prefix)
    cursor, window_end, page_keys = start or first, end, page_keys or PAGE_KEYS
    children: Counter[bytes] = Counter()
    deadline = time.monotonic() + PAGE_SECONDS
    while not children or (len(children) < page_keys and time.monotonic() < deadline):
        found = known or await read(cursor, window_end)
        revision, known = revision or found.header.revision, None
        children.update(b"".join(kv.key[len(prefix) :].partition(b"/")[:2]) for kv in found.kvs)
        if not found.more:
            if window_end == end:
                return TreePage(children, b"", revision)
            cursor, window_end = window_end, end
            continue
        *before, last = children
        cursor = prefix + last + b"\0"
        if last.endswith(b"/"):
            cursor = prefix_end(prefix + last)
            if before:
                children[last] = await count(prefix + last, cursor)
            else:
                # The first folder often holds all keys, so it is faster to count those after it and subtract.
                children[last] = found.count - await count(cursor, end)
            if not before and children[last] == found.count:
                # All keys are in this folder. List it from the same response, so that etcd need not count them again.
                descend = not start and prefix.count(b"/") < MAX_DESCENT
                inner = await list_children(client, prefix + last, known=found, revision=revision) if descend else None
                return TreePage(children, b"", revision, inner)
        if before:
            window_end = prefix_end(prefix + common_prefix(before[-1], last))
    return TreePage(children, cursor, revision)
