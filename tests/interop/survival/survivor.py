"""Runs the commands on its standard input with a client library, and prints what it sees.

Usage: `survivor.py LIBRARY ENDPOINTS`. Commands run concurrently. Each begins with a number, and so do its reports.

| command | meaning of `ok` |
|---|---|
| `get SECONDS`, `put SECONDS` | The call has succeeded. With 0 seconds, it has no deadline. |
| `watch KEY REVISION STREAM` | The watch exists. `event VALUE` follows, with no value for a response without events. |
| `lease TTL` | The lease has been renewed. |
| `spread` | The client uses all endpoints. Until then, it prefers the first. |

`error TEXT` ends a command. STREAM is `shared`, `own`, or `leader` for a watch that requires a leader. Like most
applications, this one repeats a renewal that has failed, but leaves the resumption of watches to the library.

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
from functools import partial
from typing import Any, Protocol

KEY = "called"
DEADLINE_SECONDS = 60
"""Timeout of the calls that have a deadline. It is longer than a fault."""
RENEWAL_SECONDS = 0.5
"""Time between two renewals. It is short, so that the moment at which a fault begins does not decide about a lease."""
GRPC_OPTIONS = {"grpc.initial_reconnect_backoff_ms": 500, "grpc.max_reconnect_backoff_ms": 500}
"""A growing backoff would turn a small difference in the time of a start into a large one."""


class Library(Protocol):
    def watch(self, key: str, revision: int, leader: bool) -> Iterator[bytes]:
        """Create a watch, and return its values. A response without events gives an empty one."""

    def keep_lease(self, ttl: int) -> Iterator[None]:
        """Grant a lease, and yield after each renewal until it is lost."""

    def call(self, method: str, timeout: int | None) -> object:
        """Get or put `KEY` once. `timeout` is `DEADLINE_SECONDS` or None."""


class Etcd3:
    def __init__(self, endpoint: str) -> None:
        os.environ["PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION"] = "python"
        import etcd3

        connect = partial(etcd3.client, *endpoint.split(":"), grpc_options=list(GRPC_OPTIONS.items()))
        self._clients = {timeout: connect(timeout=timeout) for timeout in (DEADLINE_SECONDS, None)}

    def watch(self, key: str, revision: int, leader: bool) -> Iterator[bytes]:
        events, _ = self._clients[DEADLINE_SECONDS].watch(key, start_revision=revision)
        return (event.value for event in events)

    def keep_lease(self, ttl: int) -> Iterator[None]:
        lease = self._clients[DEADLINE_SECONDS].lease(ttl)
        return renewals(lambda: lease.refresh()[0].TTL)

    def call(self, method: str, timeout: int | None) -> object:
        client = self._clients[timeout]
        return client.put(KEY, "") if method == "put" else client.get(KEY)


class Aetcd:
    def __init__(self, endpoint: str) -> None:
        import aetcd

        self._loop = asyncio.new_event_loop()
        spawn(self._loop.run_forever)
        host, port = endpoint.split(":")
        connect = partial(aetcd.Client, host, int(port), options=GRPC_OPTIONS, connect_wait_timeout=DEADLINE_SECONDS)
        self._clients = {timeout: connect(timeout=timeout) for timeout in (DEADLINE_SECONDS, None)}
        for client in self._clients.values():
            self._run(client.connect())

    def _run(self, call: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(asyncio.wait_for(call, None), self._loop).result()

    def watch(self, key: str, revision: int, leader: bool) -> Iterator[bytes]:
        events = aiter(self._run(self._clients[DEADLINE_SECONDS].watch(key.encode(), start_revision=revision)))
        return iter(lambda: self._run(anext(events)).kv.value, None)

    def keep_lease(self, ttl: int) -> Iterator[None]:
        lease = self._run(self._clients[DEADLINE_SECONDS].lease(ttl))
        return renewals(lambda: self._run(lease.refresh()).TTL)

    def call(self, method: str, timeout: int | None) -> object:
        client = self._clients[timeout]
        return self._run(client.put(KEY.encode(), b"") if method == "put" else client.get(KEY.encode()))


class Grpcio:
    """Plain stubs, whose calls and renewals go to all endpoints in turn."""

    def __init__(self, endpoints: str) -> None:
        import grpc

        from raftkv.pb import rpc_pb2

        self._pb = rpc_pb2
        options = [*GRPC_OPTIONS.items(), ("grpc.lb_policy_name", "round_robin")]
        # Renewals have their own channel, so that they do not change where a call goes.
        self._all: Any = grpc.insecure_channel(f"ipv4:{endpoints}", options)
        self._leases: Any = grpc.insecure_channel(f"ipv4:{endpoints}", options)
        # Round robin begins at a random endpoint, and these watches never move.
        self._first: Any = grpc.insecure_channel(endpoints.split(",")[0])

    def watch(self, key: str, revision: int, leader: bool) -> Iterator[bytes]:
        def requests() -> Iterator[bytes]:
            create = self._pb.WatchCreateRequest(key=key.encode(), start_revision=revision)
            yield self._pb.WatchRequest(create_request=create).SerializeToString()
            threading.Event().wait()

        def values() -> Iterator[bytes]:
            for response in map(self._pb.WatchResponse.FromString, responses):
                assert not response.canceled, "compacted" if response.compact_revision else response.cancel_reason
                yield from [event.kv.value for event in response.events] or [b""]

        metadata = (("hasleader", "true"),) if leader else ()
        responses = self._first.stream_stream("/etcdserverpb.Watch/Watch")(requests(), metadata=metadata)
        next(responses)
        return values()

    def keep_lease(self, ttl: int) -> Iterator[None]:
        grant = self._pb.LeaseGrantRequest(TTL=ttl).SerializeToString()
        lease = self._pb.LeaseGrantResponse.FromString(self._all.unary_unary("/etcdserverpb.Lease/LeaseGrant")(grant))
        request = self._pb.LeaseKeepAliveRequest(ID=lease.ID).SerializeToString()
        renew = self._leases.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
        return renewals(lambda: self._pb.LeaseKeepAliveResponse.FromString(next(renew(iter([request])))).TTL)

    def call(self, method: str, timeout: int | None) -> object:
        name, request = ("Put", self._pb.PutRequest) if method == "put" else ("Range", self._pb.RangeRequest)
        return self._all.unary_unary(f"/etcdserverpb.KV/{name}")(request(key=KEY.encode()).SerializeToString(), timeout)


class Gateway:
    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint

    def _post(self, path: str, body: object, timeout: float | None = DEADLINE_SECONDS) -> Iterator[Any]:
        with contextlib.closing(http.client.HTTPConnection(self._endpoint, timeout=timeout)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            response = connection.getresponse()
            assert response.status == 200, response.read()
            yield from map(json.loads, response)

    def watch(self, key: str, revision: int, leader: bool) -> Iterator[bytes]:
        def values() -> Iterator[bytes]:
            for line in lines:
                assert "result" in line, line
                assert not line["result"].get("canceled"), line
                yield from [base64.b64decode(one["kv"]["value"]) for one in line["result"].get("events", ())] or [b""]

        request = {"key": base64.b64encode(key.encode()).decode(), "start_revision": revision}
        lines = self._post("watch", {"create_request": request}, timeout=None)
        next(lines)
        return values()

    def keep_lease(self, ttl: int) -> Iterator[None]:
        lease = {"ID": next(self._post("lease/grant", {"TTL": ttl}))["ID"]}
        return renewals(lambda: int(next(self._post("lease/keepalive", lease))["result"].get("TTL", 0)))

    def call(self, method: str, timeout: int | None) -> object:
        path = "kv/put" if method == "put" else "kv/range"
        return next(self._post(path, {"key": base64.b64encode(KEY.encode()).decode()}, timeout))


class Raftkv:
    def __init__(self, endpoints: str) -> None:
        from raftkv.client import Client

        self._client = Client(endpoints, timeout=DEADLINE_SECONDS)

    def watch(self, key: str, revision: int, leader: bool) -> Iterator[bytes]:
        return (event.item.value for event in self._client.watch(key, start_revision=revision) if event.item)

    def keep_lease(self, ttl: int) -> Iterator[None]:
        before = 0.0
        with self._client.lease(ttl) as lease:
            while not lease.wait_lost(RENEWAL_SECONDS):
                if (remaining := lease.remaining) > before:
                    yield
                before = remaining

    def call(self, method: str, timeout: int | None) -> object:
        # Each call of this client has a deadline.
        seconds = timeout or 86_400
        return (
            self._client.put(KEY, b"", timeout=seconds) if method == "put" else self._client.get(KEY, timeout=seconds)
        )


LIBRARIES: dict[str, Callable[[str], Library]] = {
    "python-etcd3": Etcd3,
    "aetcd": Aetcd,
    "grpcio": Grpcio,
    "JSON gateway": Gateway,
    "raftkv": Raftkv,
}


def renewals(renew: Callable[[], int]) -> Iterator[None]:
    """Call `renew`, which returns the TTL, until the server no longer knows the lease."""
    while True:
        with contextlib.suppress(Exception):
            if renew() <= 0:
                return
            yield
        time.sleep(RENEWAL_SECONDS)


def run(library: Library, number: str, command: str, *arguments: str) -> None:
    def report(kind: str, text: str = "") -> None:
        os.write(sys.stdout.fileno(), f"{number} {kind} {' '.join(text.split())}\n".encode())

    try:
        if command == "watch":
            key, revision, stream = arguments
            values = library.watch(key, int(revision), stream == "leader")
            report("ok")
            for value in values:
                report("event", value.decode())
            report("error", "the watch has ended")
        elif command == "lease":
            for _ in library.keep_lease(int(arguments[0])):
                report("ok")
            report("error", "the lease is lost")
        else:
            if command != "spread":
                library.call(command, int(arguments[0]) or None)
            report("ok")
    except Exception as error:
        report("error", repr(error))


def spawn(target: Callable[..., object], *arguments: object) -> None:
    threading.Thread(target=target, args=arguments, daemon=True).start()


def main(name: str, endpoints: str) -> None:
    library = LIBRARIES[name](endpoints)
    for line in sys.stdin:
        spawn(run, library, *line.split())


if __name__ == "__main__":
    main(*sys.argv[1:])
