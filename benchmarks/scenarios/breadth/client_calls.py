"""The operations of each Python client, and the program that measures one client.

The clients need separate processes, because two of them register the same messages. This file is run by its path and
imports nothing of the benchmarks, so that raftkv may come from any tree. It reads one request per line of JSON, and
prints the CPU time and the result of each.
"""

import asyncio
import importlib
import inspect
import io
import itertools
import json
import sys
import time
from collections.abc import AsyncIterable, Callable
from typing import Any, NamedTuple

THREADS, ASYNCIO, AETCD, SDK = "threads", "asyncio", "aetcd", "etcd-sdk-python"
VALUE = b"v" * 64
TTL = 3600
_names = (f"/client/{time.time_ns()}/{number}" for number in itertools.count())


class Stored(NamedTuple):
    """The store's prefix, one of its keys, the numbers of its keys and changes, and the lease of `leased`."""

    prefix: str
    key: str
    keys: int
    events: int
    lease: int


type Call = Callable[[Any, Stored], Any]
"""Receives a client. Its result, which may be awaitable, is a number of keys or changes, or else true."""


class Operation(NamedTuple):
    """What each client calls. One that neither peer has is compared with the operation `beside`."""

    raftkv: Call
    aetcd: Call | None = None
    sdk: Call | None = None
    """None if it is called like aetcd."""
    data: str = "small-writes"
    beside: str = "put"
    many: bool = False
    """Whether the result is the number of all keys. Otherwise the operation is small, and is repeated more often."""


async def _done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def _count(items: Any, most: int = -1, value: Callable[[Any], Any] = lambda item: item.value) -> int:
    """Read the value of each item, as an application would, and return their number."""
    items, count = await _done(items), 0
    if isinstance(items, AsyncIterable):
        async for item in items:
            count += bool(value(item))
            if count == most:
                break
    else:
        for item in items:
            count += bool(value(item))
            if count == most:
                break
    return count


async def _then(first: Any, *steps: Callable[[Any], Any]) -> Any:
    """Pass each result to the next step, and return the last."""
    result = await _done(first)
    for step in steps:
        result = await _done(step(result))
    return result


async def _each(*steps: Callable[[], Any]) -> bool:
    """Make calls that have no result, and raise if they fail."""
    for step in steps:
        await _done(step())
    return True


async def _using(first: Any, use: Callable[[Any], Any], close: str) -> Any:
    resource = await _done(first)
    result = await _done(use(resource))
    await _done(getattr(resource, close)())
    return result


def _first(pair: Any) -> Any:
    return pair[0]


def _watch(client: Any, stored: Stored, **options: Any) -> Any:
    watch = client.watch(prefix=stored.prefix, start_revision=2, **options)
    return _using(watch, lambda events: _count(events, stored.events), "close")


async def _batches(watch: Any, events: int) -> int:
    count = 0
    while count < events:
        count += await _count((await _done(watch.next_batch())).events)
    return count


async def _pages(pages: Any) -> int:
    if isinstance(pages, AsyncIterable):
        return sum([await _count(page) async for page in pages])
    return sum([await _count(page) for page in pages])


def _aetcd_watch(client: Any, stored: Stored, **options: Any) -> Any:
    watch = client.watch_prefix(stored.prefix.encode(), start_revision=2, **options)
    return _using(watch, lambda events: _count(events, stored.events, lambda event: event.kv.value), "cancel")


async def _sdk_watch(client: Any, stored: Stored, **options: Any) -> int:
    events, cancel = client.watch_prefix(stored.prefix, start_revision=2, **options)
    count = await _count(events, stored.events)
    cancel()
    return count


def _aetcd_txn(client: Any, _: Stored) -> Any:
    key, build = next(_names).encode(), client.transactions
    return _then(client.transaction([build.version(key) == 0], [build.put(key, VALUE)], []), _first)


def _txn(client: Any, _: Stored) -> Any:
    key, put = next(_names), sys.modules["raftkv.client"].Put
    return _then(client.txn(when=[client.key(key).missing], then=[put(key, VALUE)]), lambda result: result.succeeded)


def _stm(client: Any, stored: Stored) -> Any:
    def copy(transaction: Any) -> bool:
        transaction.put(next(_names), transaction.get(stored.key))
        return True

    async def copy_async(transaction: Any) -> bool:
        transaction.put(next(_names), await transaction.get(stored.key))
        return True

    return client.stm(copy_async if inspect.iscoroutinefunction(client.stm) else copy)


def _put_and(client: Any, step: Callable[[bytes], Any]) -> Any:
    key = next(_names).encode()
    return _then(client.put(key, VALUE), lambda _: step(key))


def _lease(client: Any, _: Stored) -> Any:
    return _using(client.lease(TTL), lambda lease: lease.id, "revoke")


async def _abandoned_lease(client: Any, _: Stored) -> bool:
    lease = await _done(client.lease(TTL))
    return await _each(lease.abandon, lambda: client.revoke_lease(lease.id))


def _raw(name: str, stored: Stored) -> tuple[Any, Any]:
    rpc = getattr(sys.modules["raftkv.client.rpcs"], name)
    return rpc, rpc.request(key=stored.key.encode())


async def _election(client: Any, _: Stored) -> Any:
    election = client.election(next(_names))
    return await _using(
        election.campaign(VALUE), lambda term: _then(term.proclaim(b"new"), lambda _: election.leader()), "release"
    )


def _peer_lock(lock: Any) -> Any:
    return _using(lock, lambda _: lock.acquire(), "release")


async def _mirror_changes(client: Any, stored: Stored) -> int:
    """Load a mirror, and ask for its size after each of 20 changes."""
    mirror = await _done(client.mirror(stored.prefix))
    value = mirror[stored.key.removeprefix(stored.prefix)]
    for _ in range(20):
        await _each(lambda: client.put(stored.key, value), mirror.catch_up)
        size = len(mirror)
    await _done(mirror.close())
    return size


def _user_and_role(client: Any, stored: Stored) -> Any:
    auth, name = client.auth, next(_names)
    return _each(
        lambda: auth.add_user(name, None),
        lambda: auth.add_role(name),
        lambda: auth.grant_permission(name, "read", stored.key),
        lambda: auth.grant_role(name, name),
        lambda: auth.user_roles(name),
        lambda: auth.permissions(name),
        lambda: auth.revoke_role(name, name),
        lambda: auth.revoke_permission(name, stored.key),
        lambda: auth.delete_role(name),
        lambda: auth.delete_user(name),
    )


def _snapshot(save: Callable[[Any], Any], stored: Stored) -> Any:
    file = io.BytesIO()
    return _then(save(file), lambda _: stored.keys if file.tell() > 64 * stored.keys else 0)


def _range(data: str) -> Operation:
    return Operation(
        lambda c, s: _count(c.range(prefix=s.prefix)),
        lambda c, s: _count(c.get_prefix(s.prefix.encode())),
        lambda c, s: _count(c.get_prefix(s.prefix), value=_first),
        data,
        many=True,
    )


def _same(call: Call) -> Operation:
    return Operation(call, call)


def _like_range(call: Call, data: str = "small") -> Operation:
    return Operation(call, data=data, beside="range", many=True)


def _like_get(call: Call) -> Operation:
    return Operation(call, data="small", beside="get")


OPERATIONS = {
    "get": Operation(
        lambda c, s: c.get(s.key), lambda c, s: c.get(s.key.encode()), lambda c, s: c.get(s.key)[0], "small"
    ),
    "range": _range("small"),
    "range/large-values": _range("large"),
    "range/scan": _like_range(lambda c, s: _count(c.scan(s.prefix))),
    "range/pages": _like_range(lambda c, s: _pages(c.pages(prefix=s.prefix))),
    "keys": Operation(
        lambda c, s: _count(c.keys(s.prefix), value=lambda key: key),
        lambda c, s: _count(c.get_prefix(s.prefix.encode(), keys_only=True), value=lambda item: item.key),
        lambda c, s: _count(c.get_prefix(s.prefix, keys_only=True), value=lambda pair: pair[1].key),
        "small",
        many=True,
    ),
    "count": _like_get(lambda c, s: c.count(s.key)),
    "watch": Operation(_watch, _aetcd_watch, _sdk_watch, "small", many=True),
    "watch/single-puts": Operation(_watch, _aetcd_watch, _sdk_watch, "singles", many=True),
    "watch/previous": Operation(
        lambda c, s: _watch(c, s, previous=True),
        lambda c, s: _aetcd_watch(c, s, prev_kv=True),
        lambda c, s: _sdk_watch(c, s, prev_kv=True),
        "history",
        many=True,
    ),
    "watch/batches": Operation(
        lambda c, s: _using(c.watch(prefix=s.prefix, start_revision=2), lambda w: _batches(w, s.events), "close"),
        data="small",
        beside="watch",
        many=True,
    ),
    "mirror": _like_range(lambda c, s: _using(c.mirror(s.prefix), len, "close")),
    "mirror/changes": _like_range(_mirror_changes, "compactions"),
    "put": _same(lambda c, s: c.put(next(_names).encode(), VALUE)),
    "put+delete": _same(lambda c, s: _put_and(c, c.delete)),
    "put+compare_and_swap": Operation(
        lambda c, s: _put_and(c, lambda key: c.compare_and_swap(key, VALUE, b"new")),
        lambda c, s: _put_and(c, lambda key: c.replace(key, VALUE, b"new")),
    ),
    "create": Operation(
        lambda c, s: c.create(next(_names), VALUE), _aetcd_txn, lambda c, s: c.put_if_not_exists(next(_names), VALUE)
    ),
    "txn": Operation(_txn, _aetcd_txn),
    "update": Operation(lambda c, s: c.update(next(_names), bytes.upper, default=VALUE), beside="put+compare_and_swap"),
    "stm": Operation(_stm, beside="put+compare_and_swap"),
    "lease+revoke": _same(_lease),
    "lease+revoke_lease": Operation(_abandoned_lease, _lease),
    "namespace": _like_get(lambda c, s: c.namespace(s.prefix).get(s.key.removeprefix(s.prefix))),
    "call": _like_get(lambda c, s: _then(c.call(*_raw("RANGE", s)), lambda response: response.count)),
    "call_stream": _like_get(lambda c, s: _count(c.call_stream(*_raw("RANGE_STREAM", s)), value=bool)),
    "renew_lease": Operation(
        lambda c, s: c.renew_lease(s.lease),
        lambda c, s: c.refresh_lease(s.lease),
        lambda c, s: list(c.refresh_lease(s.lease)),
        "leased",
    ),
    "lease_info": Operation(
        lambda c, s: _then(c.lease_info(s.lease, keys=True), lambda info: _count(info.keys, value=len)),
        lambda c, s: _then(c.get_lease_info(s.lease), lambda info: _count(info.keys, value=len)),
        data="leased",
        many=True,
    ),
    "lease_ids": _like_range(lambda c, s: _then(c.lease_ids(), len), "leases"),
    "lock": Operation(
        lambda c, s: _using(c.lock(next(_names)).acquire(), lambda held: held.key, "release"),
        lambda c, s: _peer_lock(c.lock(next(_names).encode())),
        lambda c, s: _peer_lock(c.lock(next(_names))),
    ),
    "election": Operation(_election, beside="lock"),
    "register": Operation(
        lambda c, s: _using(c.register(next(_names), VALUE), lambda one: one.active, "close"), beside="lock"
    ),
    "admin.status": Operation(lambda c, s: c.admin.status(), lambda c, s: c.status(), data="small"),
    "admin.members": Operation(
        lambda c, s: c.admin.members(),
        lambda c, s: _count(c.members(), value=bool),
        lambda c, s: list(c.members),
        "small",
    ),
    "admin.health": _like_get(lambda c, s: c.admin.health()),
    "admin.hash_keys": _like_get(lambda c, s: c.admin.hash_keys(revision=2)),
    "admin.alarms": Operation(lambda c, s: _then(c.admin.alarms(), lambda alarms: alarms == [])),
    "admin.save_snapshot": Operation(
        lambda c, s: _snapshot(c.admin.save_snapshot, s),
        lambda c, s: _snapshot(c.snapshot, s),
        data="small",
        many=True,
    ),
    "auth/ten-calls": Operation(_user_and_role),
}


def _connect(library: str, url: str) -> Any:
    host, port = url.removeprefix("http://").split(":")
    options = {"grpc.max_receive_message_length": -1}
    if library == AETCD:
        return importlib.import_module("aetcd").Client(host, int(port), timeout=300, options=options)
    if library == SDK:
        return importlib.import_module("pyetcd").client(host, int(port), timeout=300, grpc_options=options.items())
    module = importlib.import_module("raftkv.client")
    return (module.Client if library == THREADS else module.AsyncClient)(url, timeout=300)


async def _serve(library: str, url: str) -> None:
    client = _connect(library, url)
    await _done(client.get(b"/connect"))
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, calls, *stored = json.loads(line)
        operation, store = OPERATIONS[name], Stored(*stored)
        call = {AETCD: operation.aetcd, SDK: operation.sdk or operation.aetcd}.get(library, operation.raftkv)
        assert call is not None, "the benchmark asks only for what a library has"
        begin = time.process_time()
        results = [await _done(call(client, store)) for _ in range(calls)]
        used = time.process_time() - begin
        numbers = sorted({result if operation.many else int(bool(result)) for result in results})
        print(json.dumps([used / calls, numbers]), flush=True)


if __name__ == "__main__":
    asyncio.run(_serve(*sys.argv[1:]))
