"""The rows that measure the CPU time of a member for HTTP pages and the JSON gateway."""

import base64
import json
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from benchmarks.scenarios.breadth.row import RAFTKV, Round, Row, Sample, require
from benchmarks.scenarios.breadth.rpcs import ANY, FAST, watch_request
from benchmarks.scenarios.breadth.stores import LEASE, TIMEOUT_SECONDS, Store, below, count_keys

type Body = Callable[[Store], dict[str, Any]]
type Check = Callable[[Store, bytes], object]


def _seconds(store: Store, path: str, body: Body | None, check: Check, calls: int) -> float:
    text = json.dumps(body(store), default=lambda data: base64.b64encode(data).decode()) if body else None
    peer_urls = store.call("Cluster.MemberList").members[0].peerURLs
    address = (peer_urls[0] if path == "/members" else store.member.endpoint).removeprefix("http://")
    pages: list[bytes] = []

    def fetch() -> None:
        with closing(HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as connection:
            for _ in range(calls):
                connection.request("POST" if body else "GET", path, text)
                response = connection.getresponse()
                require(response.status == 200, store.engine.kind, f"{response.status} {response.reason}")
                if path == "/v3/watch":
                    page = b""
                    while not check(store, page) and (line := response.readline()):
                        page += line
                    connection.close()
                else:
                    page = response.read()
                pages.append(page)

    used = store.cpu_seconds(fetch)
    for page in pages:
        require(check(store, page), store.engine.kind, page)
    return used / calls


def _page(path: str, text: bytes, body: Body | None = None, data: str = "small", part: int = 1) -> Row:
    """Return a row for a small page that contains `text`. It is fetched `calls / part` times."""

    def seconds(store: Store, path: str, text: bytes) -> float:
        _seconds(store, path, body, lambda _, page: text in page, 1)
        return _seconds(store, path, body, lambda _, page: text in page, max(1, store.calls // part))

    def measure(now: Round) -> Sample:
        if path in ("/certificates", "/debug/stacks"):
            return {"etcd's /version": seconds(now.etcd, "/version", b"etcd"), RAFTKV: seconds(now.raftkv, path, text)}
        return {"etcd": seconds(now.etcd, path, text), RAFTKV: seconds(now.raftkv, path, text)}

    return Row(f"http{path}", data, measure)


def _has_keys(store: Store, page: bytes) -> bool:
    return count_keys(page, store.prefix) == len(store.keys)


def _many(name: str, data: str, body: Body, limit: float, check: Check = _has_keys) -> Row:
    def measure(now: Round) -> Sample:
        path = name.partition(",")[0]
        etcd, raftkv = (_seconds(store, path, body, check, store.repeats) for store in (now.etcd, now.raftkv))
        return {"etcd": etcd, RAFTKV: raftkv}

    return Row(f"http{name}", data, measure, limit)


ROWS = [
    _page("/health", b'"true"'),
    _page("/livez", b"ok"),
    _page("/readyz", b"ok"),
    _page("/version", b"etcdserver"),
    _page("/metrics", b"etcd_server_has_leader 1", part=40),
    _page("/debug/vars", b"raft.status", part=4),
    _page("/debug/stacks", b"raftkv", part=10),
    _page("/certificates", b"{"),
    _page("/members", b"peerURLs"),
    _page("/v3/kv/range", b'"count":"1"', lambda s: {"key": s.key}),
    _page("/v3/kv/put", b"revision", lambda s: {"key": s.new_prefix(), "value": b"value"}, "small-writes"),
    _many("/v3/kv/range,all", "small", lambda s: below(s.prefix), FAST),
    _many("/v3/kv/range,keys-only", "small", lambda s: below(s.prefix) | {"keys_only": True}, FAST),
    _many("/v3/kv/range,large-values", "large", lambda s: below(s.prefix), FAST),
    _many("/v3/kv/txn,range", "small", lambda s: {"success": [{"request_range": below(s.prefix)}]}, FAST),
    _many("/v3/watch,old-revision", "small", watch_request, FAST),
    _many("/v3/lease/timetolive,keys", "leased", lambda s: {"ID": LEASE, "keys": True}, FAST),
    _many("/v3/lease/leases", "leases", lambda s: {}, ANY, lambda s, page: page.count(b'"ID"') == len(s.keys)),
    _many("/v3/maintenance/snapshot", "small", lambda s: {}, ANY, lambda s, page: len(page) > 64 * len(s.keys)),
]
