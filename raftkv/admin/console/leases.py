"""The calls that list leases, and the locks and elections that are built on them."""

import asyncio
import contextlib
import re
import time
from collections import defaultdict
from collections.abc import AsyncGenerator, Collection, Sequence
from itertools import batched

from raftkv import errors
from raftkv.admin.browse.tree import read_pages
from raftkv.admin.console.changes import Changes
from raftkv.admin.console.rights import Rights
from raftkv.admin.console.site import Json
from raftkv.admin.console.values import key_text
from raftkv.admin.wording import lease_id
from raftkv.client import AsyncClient, rpcs
from raftkv.client.internal import RECIPE_MARK, key_bytes, key_range, lock_owner
from raftkv.pb.kv_pb2 import KeyValue
from raftkv.pb.rpc_pb2 import RangeRequest, RequestOp, TxnRequest

LEASE_PAGE = 50
OWNER_CHARACTERS = 80
"""Maximum length of an owner. That of an election is its value, which may be large."""
SHOWN_KEYS = 3
"""Maximum number of keys listed for a lease."""
LOCKS_SECONDS = 0.5
"""Minimum time between two tables of locks."""
TXN_READS = 64
"""Number of reads in one request."""
_PLACE = re.compile(rb"(.*?)(?:%s|/)(-?[0-9a-f]{1,16})" % re.escape(RECIPE_MARK), re.DOTALL)
"""The form NAME/LEASE of a place in the queue of a lock or an election."""
_UNLISTED = (
    "Listing leases needs permission to read all keys that are attached to them. "
    "Start the console with a --user who has the role root."
)


class Leases:
    """Lists leases and locks for the page. Methods may raise `SiteError` or `ClientError`.

    IDs are hexadecimal text, because JavaScript's numbers have only 53 bits.
    """

    def __init__(self, client: AsyncClient, rights: Rights, changes: Changes) -> None:
        self._client = client
        self._rights = rights
        self._changes = changes

    async def leases(self, page: int = 0, known: str = "") -> Json:
        """Return the `ids` on a page of leases, and the `details` of those that are not among the words of `known`."""
        try:
            ids = sorted(await self._client.lease_ids())
        except errors.PermissionDenied:
            return {"refusal": _UNLISTED}
        shown = {lease_id(lease): lease for lease in ids[page * LEASE_PAGE :][:LEASE_PAGE]}
        details = await asyncio.gather(*(self._lease(shown[name]) for name in shown.keys() - known.split()))
        paging = {"total": len(ids), "more": len(ids) > (page + 1) * LEASE_PAGE}
        return {"ids": list(shown), "details": list(filter(None, details))} | paging

    async def _lease(self, lease: int) -> Json | None:
        try:
            found, hidden = await self._client.lease_info(lease, keys=True), False
        except errors.PermissionDenied:
            found, hidden = await self._client.lease_info(lease), True
        if found is None:
            return None
        keys = {"count": len(found.keys), "keys": list(map(key_text, found.keys[:SHOWN_KEYS])), "hidden": hidden}
        return {"id": lease_id(lease), "ttl": found.remaining, "granted": found.ttl} | keys

    async def locks(self) -> AsyncGenerator[Json]:
        """Yield all locks and elections that the user may read, and again whenever they have changed."""
        async with contextlib.aclosing(self._changes.follow(b"")) as updates:
            partial = (await anext(updates)).partial
            queues, sent, problem = _Queues(await self._places()), None, ""
            while True:
                due = time.monotonic() + LOCKS_SECONDS
                if not problem:
                    queues.set_oldest(await self._read(queues.unknown_oldest()))
                message: Json = {"problem": problem} if problem else {"locks": queues.rows(), "partial": partial}
                if message != sent:
                    yield (sent := message)
                await asyncio.sleep(due - time.monotonic())
                events, _, _, problem = await anext(updates)
                for event in events:
                    key, item = key_bytes(event.key), event.item
                    if item is None:
                        queues.delete(key)
                    else:
                        queues.put(key, item.lease, item.create_revision, item.value)

    async def _places(self) -> list[KeyValue]:
        """Return the keys that may be places in a queue. etcd does not tell their leases in a list of keys."""
        leases: Collection[int] | None = None
        with contextlib.suppress(errors.PermissionDenied):
            leases = set(await self._client.lease_ids())
        if leases == set():
            return []
        found: list[KeyValue] = []
        async for page in read_pages(self._rights, b"", keys_only=True):
            forms = filter(None, (_PLACE.fullmatch(kv.key) for kv in page.kvs))
            reads = [RangeRequest(key=form[0]) for form in forms if leases is None or int(form[2], 16) in leases]
            found += (kv for _, kv in await self._read(reads) if kv and kv.lease)
        return found

    async def _read(self, reads: Sequence[RangeRequest]) -> list[tuple[bytes, KeyValue | None]]:
        """Return the `key` of each request with the first key that it finds; None also if the user may not read it."""
        found: list[tuple[bytes, KeyValue | None]] = []
        for part in batched(reads, TXN_READS):
            request = TxnRequest(success=[RequestOp(request_range=read) for read in part])
            try:
                responses = (await self._client.call(rpcs.REPEATABLE_TXN, request)).responses
            except errors.PermissionDenied:
                for read in part:
                    found += await self._read([read]) if len(part) > 1 else [(read.key, None)]
            else:
                pairs = zip(part, responses, strict=True)
                found += ((read.key, next(iter(one.response_range.kvs), None)) for read, one in pairs)
        return found


class _Queues:
    """The queues of all locks and elections, by the rules of `raftkv.server.api.lock_queue`.

    A participant has a key NAME/LEASE with that lease. It waits while any older key begins with NAME/, even one of
    another lock, such as NAME/orders/LEASE.
    """

    def __init__(self, keys: Sequence[KeyValue]) -> None:
        self._places: dict[bytes, tuple[bytes, Json]] = {}
        """The prefix NAME/ and the description of each participant, by its key."""
        self._oldest: dict[bytes, KeyValue] = {}
        """The oldest key with each prefix. Only its deletion can change that."""
        self._deleted: set[bytes] = set()
        for kv in keys:
            self.put(kv.key, kv.lease, kv.create_revision, kv.value)

    def put(self, key: bytes, lease: int, create_revision: int, value: bytes) -> None:
        self._places.pop(key, None)
        if lease and key.endswith(b"/%x" % lease) and (form := _PLACE.fullmatch(key)):
            place = {"key": key_text(key), "lease": lease_id(lease), "revision": create_revision}
            self._places[key] = form[1] + b"/", place | {"owner": key_text(lock_owner(value)[:OWNER_CHARACTERS])}

    def delete(self, key: bytes) -> None:
        self._places.pop(key, None)
        self._deleted.add(key)

    def unknown_oldest(self) -> list[RangeRequest]:
        """Return the reads whose results `set_oldest` needs."""
        prefixes = {prefix for prefix, _ in self._places.values()}
        self._oldest = {at: kv for at, kv in self._oldest.items() if at in prefixes and kv.key not in self._deleted}
        self._deleted.clear()
        return [
            RangeRequest(key=first, range_end=end, sort_target="CREATE", sort_order="ASCEND", limit=1, keys_only=True)
            for first, end in (key_range(None, prefix=prefix) for prefix in prefixes - self._oldest.keys())
        ]

    def set_oldest(self, found: Sequence[tuple[bytes, KeyValue | None]]) -> None:
        self._oldest |= {prefix: kv for prefix, kv in found if kv}

    def rows(self) -> list[Json]:
        """Return each queue. One without `holders` is blocked by its `oldest` key."""
        queues: defaultdict[bytes, list[Json]] = defaultdict(list)
        for prefix, place in sorted(self._places.values(), key=lambda pair: (pair[0], pair[1]["revision"])):
            # A place that is older than the oldest key is gone, and its deletion is on the way.
            if prefix in self._oldest and place["revision"] >= self._oldest[prefix].create_revision:
                queues[prefix].append(place)
        return [
            {
                "name": key_text(prefix[:-1]),
                "oldest": key_text((oldest := self._oldest[prefix]).key),
                "holders": [place for place in queue if place["revision"] == oldest.create_revision],
                "waiting": [place for place in queue if place["revision"] > oldest.create_revision],
            }
            for prefix, queue in queues.items()
        ]
