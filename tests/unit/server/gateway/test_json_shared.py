"""A list that many clients request is converted to JSON once."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from raftkv.load.accounts import Account, Trust
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.protocol.shared import SharedBody, SharedMessage
from raftkv.server.gateway import Gateway, json_shared
from raftkv.server.gateway.json_messages import encode, transcode
from raftkv.transport.grpc import App, Context, Method
from raftkv.transport.http import ServerLoad
from raftkv.transport.http.asgi import ACCOUNT


def head(revision: int) -> bytes:
    return rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=revision)).SerializeToString()


@pytest.mark.parametrize("keys", [0, 20, 600])
async def test_a_shared_body_is_converted_once(keys: int, monkeypatch: pytest.MonkeyPatch) -> None:
    kvs = [kv_pb2.KeyValue(key=b"%d" % number, value=bytes(500)) for number in range(keys)]
    encoded = rpc_pb2.RangeResponse(kvs=kvs, more=bool(keys), count=keys).SerializeToString()
    body, load, converted = SharedBody([encoded[:999], encoded[999:]]), ServerLoad(), []

    def counted(kind: Any, message: bytes) -> bytes:
        converted.append(message)
        return transcode(kind, message)

    async def handler(request: bytes, context: Context) -> SharedMessage:
        return SharedMessage(head(rpc_pb2.RangeRequest.FromString(request).revision), body)

    async def post(gateway: Gateway, revision: int) -> None:
        events: list[Any] = []

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": b'{"revision":%d}' % revision}

        async def send(event: Any) -> None:
            events.append(event)

        await gateway({"type": "http", "method": "POST", "path": "/v3/kv/range", "headers": []}, receive, send)
        expected = transcode(rpc_pb2.RangeResponse, head(revision) + encoded)
        assert b"".join(event["body"] for event in events[1:]) == expected
        assert int(dict(events[0]["headers"])[b"content-length"]) == len(expected)
        assert not events[-1]["more_body"]

    monkeypatch.setattr(json_shared, "transcode", counted)
    app = App({"/etcdserverpb.KV/Range": Method.unary(handler)}, load=load)
    gateway = Gateway(app, max_receive_bytes=1000, load=load)
    await asyncio.gather(*[post(gateway, revision) for revision in range(1, 5)])
    await post(gateway, 5)
    assert converted.count(encoded) == (1 if keys else 0)
    # The last call releases the body in the next iteration.
    await asyncio.sleep(0)
    assert not load.memory.used_bytes


@pytest.mark.parametrize("shared", [True, False])
async def test_a_large_response_is_converted_while_it_is_sent_and_counts_as_in_flight(shared: bool) -> None:
    kvs = [kv_pb2.KeyValue(key=b"%d" % number, value=bytes(10_000)) for number in range(300)]
    encoded = rpc_pb2.RangeResponse(kvs=kvs, count=len(kvs)).SerializeToString()
    chunks = [encoded[at : at + 77_777] for at in range(0, len(encoded), 77_777)]
    load, events = ServerLoad(MemoryBudget(Limits(8 << 20))), list[Any]()

    async def handler(request: bytes, context: Context) -> SharedMessage | list[bytes]:
        return SharedMessage(head(1), SharedBody(chunks)) if shared else [head(1), *chunks]

    async def receive() -> dict[str, Any]:
        return {"type": "http.request", "body": b"{}"}

    async def send(event: Any) -> None:
        assert load.memory.used_bytes > len(encoded)
        events.append(event)

    app = App({"/etcdserverpb.KV/Range": Method.unary(handler)}, load=load)
    scope = {"type": "http", "method": "POST", "path": "/v3/kv/range", "headers": []}
    await Gateway(app, max_receive_bytes=1000, load=load)(scope, receive, send)
    assert b"content-length" not in dict(events[0]["headers"])
    assert b"".join(event["body"] for event in events[1:]) == encode(
        rpc_pb2.RangeResponse.FromString(head(1) + encoded)
    )
    assert (events[-1]["more_body"], load.memory.used_bytes) == (False, 0)


async def test_a_large_event_waits_for_memory_instead_of_ending_its_watch() -> None:
    response = rpc_pb2.WatchResponse(events=[kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=bytes(100_000)))])
    load, body = ServerLoad(MemoryBudget(Limits(8 << 20, 1 << 20))), bytearray()

    async def handler(request: bytes, context: Context) -> AsyncIterator[bytes]:
        load.memory.reserve(8 << 20)
        asyncio.get_running_loop().call_soon(load.memory.release, 8 << 20)
        yield response.SerializeToString()

    async def send(event: Any) -> None:
        body.extend(event.get("body", b""))

    received = asyncio.Queue[Any]()
    received.put_nowait({"type": "http.request", "body": b"{}"})
    app = App({"/etcdserverpb.Watch/Watch": Method.server_stream(handler)}, load=load)
    scope = {"type": "http", "method": "POST", "path": "/v3/watch", "headers": []}
    await Gateway(app, max_receive_bytes=1000, load=load)(scope, received.get, send)
    assert (bytes(body), load.memory.used_bytes) == (b'{"result":%b}\n' % encode(response), 0)


async def test_a_client_can_log_in_at_a_full_member() -> None:
    load = ServerLoad(MemoryBudget(Limits(8 << 20, 1 << 20)))
    received, sent = asyncio.Queue[Any](), asyncio.Queue[Any]()
    load.memory.reserve(8 << 20)

    async def handler(request: bytes, context: Context) -> bytes:
        return b""

    received.put_nowait({"type": "http.request", "body": b"{}"})
    app = App({"/etcdserverpb.Auth/Authenticate": Method.unary(handler)}, load=load)
    account = Account(load.memory, Trust.UNAUTHENTICATED)
    scope = {"type": "http", "method": "POST", "path": "/v3/auth/authenticate", "headers": [], ACCOUNT: account}
    await Gateway(app, max_receive_bytes=1000, load=load)(scope, received.get, sent.put)
    assert sent.get_nowait()["status"] == 200
