"""Adds up keys and bytes by prefix, like `du` for files. A prefix ends with a slash."""

import heapq
from collections.abc import AsyncGenerator, Iterable
from dataclasses import dataclass, field

from raftkv.admin.browse.tree import Caller, read_pages
from raftkv.client import rpcs
from raftkv.client.internal import MissingKeys
from raftkv.pb.rpc_pb2 import RangeRequest

DEPTH, TOP = 2, 20
"""Default number of levels below the prefix, and of entries listed under each one."""
BATCH_BYTES = 4 << 20
"""Size of the values that one request should return."""
BATCH_KEYS = 256
"""Maximum number of values in one request. It bounds the response when large values follow small ones."""


@dataclass(slots=True)
class Usage:
    """The number and size of the keys with one prefix, or the size of a single key."""

    prefix: bytes
    keys: int = 0
    size: int = 0
    """Bytes of the current keys and values."""
    history: int = 0
    """Bytes of earlier versions and deleted keys, which a compaction would free. Known only for snapshots."""
    children: list[Usage] = field(default_factory=list)
    """The largest entries one level down, the largest first."""
    omitted: int = 0
    """Number of smaller entries left out of `children`. They still count in `keys`, `size` and `history`."""

    def rest(self) -> Usage:
        """Return the sums of the omitted entries."""
        keys = self.keys - sum(child.keys for child in self.children)
        size = self.size - sum(child.size for child in self.children)
        return Usage(self.prefix, keys, size, self.history - sum(child.history for child in self.children))


class Tally:
    """Builds a tree of `Usage` from keys that are added in ascending order.

    It lists `depth` levels below `prefix`, and the `top` largest children of each entry. It discards the other entries
    as it goes, so its memory does not grow with the number of keys.
    """

    def __init__(self, prefix: bytes, depth: int = DEPTH, top: int = TOP) -> None:
        self.prefix = prefix
        self.revision = 0
        """Revision at which the keys were read."""
        self._depth = depth
        self._top = top
        self._open = [Usage(prefix)]
        """The entries that contain the last key, outermost first."""

    def add(self, key: bytes, size: int, history: int = 0, *, exists: bool = True) -> None:
        """Count a key towards each of its prefixes.

        Args:
            key: a key that begins with `prefix`, and sorts after all keys added so far.
            size: bytes of the current key and value together.
            history: bytes of its earlier versions.
            exists: False for a deleted key, which has only history.
        """
        end, level = len(self.prefix), 1
        while level <= self._depth and end < len(key):
            # A leading slash is not a level of its own.
            end = key.find(b"/", end or 1) + 1 or len(key)
            if level == len(self._open) or self._open[level].prefix != key[:end]:
                self._close(level)
                self._open.append(Usage(key[:end]))
            level += 1
        self._close(level)
        innermost = self._open[-1]
        innermost.keys += exists
        innermost.size += size
        innermost.history += history

    def result(self) -> Usage:
        """Return the usage of the whole prefix. Call this after adding the last key."""
        self._close(1)
        return self._trim(self._open[0])

    def _close(self, level: int) -> None:
        while len(self._open) > level:
            child, parent = self._trim(self._open.pop()), self._open[-1]
            parent.keys += child.keys
            parent.size += child.size
            parent.history += child.history
            parent.children.append(child)
            if len(parent.children) > 2 * self._top:
                self._trim(parent)

    def _trim(self, usage: Usage) -> Usage:
        if usage.children:
            usage.omitted += max(0, len(usage.children) - self._top)
            usage.children = heapq.nlargest(self._top, usage.children, key=lambda child: child.size + child.history)
        return usage


async def scan(client: Caller, tally: Tally) -> AsyncGenerator[tuple[int, int]]:
    """Add the keys of a cluster at one revision. Yield the number of keys so far and their total after each request.

    Raises:
        Compacted: that revision was compacted meanwhile.
        ClientError: a request failed.
    """
    # etcd counts every key of a range even if the request has a limit, so many small pages would be slow. List only the
    # keys in large pages, and use them to read the values in short ranges that need no limit.
    done, total, batch = 0, 0, 1
    async for page in read_pages(client, tally.prefix, keys_only=True):
        tally.revision, total = tally.revision or page.header.revision, total or page.count
        keys, start = [kv.key for kv in page.kvs], 0
        while part := keys[start : start + batch]:
            request = RangeRequest(key=part[0], range_end=part[-1] + b"\0", revision=tally.revision)
            kvs = (await client.call(rpcs.RANGE, request)).kvs
            if len(kvs) < len(part):
                raise MissingKeys(done + len(kvs), total)
            received = 0
            for kv in kvs:
                size = len(kv.key) + len(kv.value)
                tally.add(kv.key, size)
                received += size
            start, done = start + len(part), done + len(part)
            batch = max(1, min(2 * batch, BATCH_KEYS, len(part) * BATCH_BYTES // max(received, 1)))
            yield done, total


def add_history(tally: Tally, changes: Iterable[tuple[int, bytes, int | None]]) -> None:
    """Add the keys of a snapshot, whose names must fit in memory.

    `changes` has the revision, the key and the size of the value (None: a deletion), ordered by revision.
    """
    sizes: dict[bytes, tuple[int, int]] = {}
    for revision, key, value_size in changes:
        tally.revision = max(tally.revision, revision)
        if key and key.startswith(tally.prefix):
            earlier = sum(sizes.get(key, ()))
            sizes[key] = (0, earlier + len(key)) if value_size is None else (len(key) + value_size, earlier)
    for key in sorted(sizes):
        size, history = sizes[key]
        tally.add(key, size, history, exists=size > 0)
