"""Keeps a watch and leases, and writes, until its standard input is closed: `survivor.py CLIENT ENDPOINTS TTL...`.

It prints `event VALUE`, `lost watch`, `renewed TTL`, `lost TTL`, `put done` and `put failed`. Like most applications,
it repeats a renewal that has failed, but leaves the resumption of its watch to the library.

Each library is imported only when it is used, because their generated protobuf modules conflict.
"""

import asyncio
import base64
import contextlib
import http.client
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, Protocol

KEY = "watched"
TIMEOUT_SECONDS = 30
INTERVAL_SECONDS = 0.5
"""Time between two puts, and before a failed renewal is repeated."""


class Library(Protocol):
    def watch(self) -> Iterator[bytes]:
        """Yield all values of `KEY`."""

    def keep_lease(self, ttl: int) -> Iterator[None]:
        """Grant a lease, and yield after each renewal until it is lost."""

    def put(self, key: str) -> object:
        """Write a key once."""


class Etcd3:
    def __init__(self, endpoint: str) -> None:
        os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        import etcd3

        self._client = etcd3.client(*endpoint.split(":"), timeout=TIMEOUT_SECONDS)

    def watch(self) -> Iterator[bytes]:
        events, _ = self._client.watch(KEY, start_revision=1)
        return (event.value for event in events)

    def keep_lease(self, ttl: int) -> Iterator[None]:
        lease = self._client.lease(ttl)
        return renewals(lambda: lease.refresh()[0].TTL)

    def put(self, key: str) -> object:
        return self._client.put(key, "")


class Aetcd:
    def __init__(self, endpoint: str) -> None:
        import aetcd

        self._loop = asyncio.new_event_loop()
        spawn(self._loop.run_forever)
        host, port = endpoint.split(":")
        self._client = aetcd.Client(host, int(port), timeout=TIMEOUT_SECONDS)
        self._run(self._client.connect())

    def _run(self, call: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(asyncio.wait_for(call, None), self._loop).result()

    def watch(self) -> Iterator[bytes]:
        events = aiter(self._run(self._client.watch(KEY.encode(), start_revision=1)))
        while True:
            yield self._run(anext(events)).kv.value

    def keep_lease(self, ttl: int) -> Iterator[None]:
        lease = self._run(self._client.lease(ttl))
        return renewals(lambda: self._run(lease.refresh()).TTL)

    def put(self, key: str) -> object:
        return self._run(self._client.put(key.encode(), b""))


class Gateway:
    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint

    def _post(self, path: str, body: object, timeout: float | None = TIMEOUT_SECONDS) -> Iterator[Any]:
        with contextlib.closing(http.client.HTTPConnection(self._endpoint, timeout=timeout)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            response = connection.getresponse()
            assert response.status == 200, response.read()
            yield from map(json.loads, response)

    def watch(self) -> Iterator[bytes]:
        request = {"key": base64.b64encode(KEY.encode()).decode(), "start_revision": 1}
        for line in self._post("watch", {"create_request": request}, timeout=None):
            for event in line["result"].get("events", ()):
                yield base64.b64decode(event["kv"]["value"])

    def keep_lease(self, ttl: int) -> Iterator[None]:
        lease = {"ID": next(self._post("lease/grant", {"TTL": ttl}))["ID"]}
        return renewals(lambda: int(next(self._post("lease/keepalive", lease))["result"].get("TTL", 0)))

    def put(self, key: str) -> object:
        return next(self._post("kv/put", {"key": base64.b64encode(key.encode()).decode()}))


class Raftkv:
    def __init__(self, endpoints: str) -> None:
        from raftkv.client import Client

        self._client = Client(endpoints, timeout=TIMEOUT_SECONDS)

    def watch(self) -> Iterator[bytes]:
        return (event.item.value for event in self._client.watch(KEY, start_revision=1) if event.item)

    def keep_lease(self, ttl: int) -> Iterator[None]:
        before = 0.0
        with self._client.lease(ttl) as lease:
            while not lease.wait_lost(INTERVAL_SECONDS):
                if (remaining := lease.remaining) > before:
                    yield
                before = remaining

    def put(self, key: str) -> object:
        return self._client.put(key, b"")


LIBRARIES: dict[str, Callable[[str], Library]] = {
    "python-etcd3": Etcd3,
    "aetcd": Aetcd,
    "JSON gateway": Gateway,
    "raftkv": Raftkv,
}


def renewals(renew: Callable[[], int]) -> Iterator[None]:
    """Call `renew` after each third of the TTL that it returns, until the server no longer knows the lease."""
    while True:
        try:
            ttl = renew()
        except Exception as error:
            report(f"a renewal failed: {error!r}")
            time.sleep(INTERVAL_SECONDS)
            continue
        if ttl <= 0:
            return
        yield
        time.sleep(ttl / 3)


def watch(library: Library) -> None:
    try:
        for value in library.watch():
            report(f"event {value.decode()}")
    finally:
        report("lost watch")


def keep_lease(library: Library, ttl: int) -> None:
    for _ in library.keep_lease(ttl):
        report(f"renewed {ttl}")
    report(f"lost {ttl}")


def put(library: Library, key: str) -> None:
    try:
        library.put(key)
        report("put done")
    except Exception as error:
        report(f"{error!r}\nput failed")


def write(library: Library, key: str) -> None:
    while True:
        spawn(put, library, key)
        time.sleep(INTERVAL_SECONDS)


def spawn(target: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, daemon=True).start()


def report(line: str) -> None:
    # The first newline ends any part of a traceback that another thread is printing.
    os.write(sys.stdout.fileno(), f"\n{line}\n".encode())


def main(name: str, endpoints: str, *ttls: str) -> None:
    library = LIBRARIES[name](endpoints)
    spawn(watch, library)
    for ttl in ttls:
        spawn(keep_lease, library, int(ttl))
    spawn(write, library, name)
    sys.stdin.read()


if __name__ == "__main__":
    main(*sys.argv[1:])
