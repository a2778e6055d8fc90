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
from raftkv.server.gateway import json_shared
from raftkv.server.gateway.json_encoder import encode
from raftkv.server.gateway.json_messages import transcode
from raftkv.transport.grpc import Context, Method
from raftkv.transport.http.exchange import Application
from tests.support.budgets import server_load
from tests.support.serving import MemoryExchange, grpc_app
from tests.unit.server.gateway.service import port


def head(revision: int) -> bytes:
    return rpc_pb2.RangeResponse(header=rpc_pb2.ResponseHeader(revision=revision)).SerializeToString()


@pytest.mark.parametrize("keys", [0, 20, 600])
async def test_a_shared_body_is_converted_once(keys: int, monkeypatch: pytest.MonkeyPatch) -> None:
    kvs = [kv_pb2.KeyValue(key=b"%d" % number, value=bytes(500)) for number in range(keys)]
    encoded = rpc_pb2.RangeResponse(kvs=kvs, more=bool(keys), count=keys).SerializeToString()
    body, load, converted = SharedBody([encoded[:999], encoded[999:]]), server_load(), []

    def counted(kind: Any, message: bytes) -> bytes:
        converted.append(message)
        return transcode(kind, message)

    async def handler(request: bytes, context: Context) -> SharedMessage:
        return SharedMessage(head(rpc_pb2.RangeRequest.FromString(request).revision), body)

    async def post(gateway: Application, revision: int) -> None:
        exchange = MemoryExchange("/v3/kv/range", account=Account(load.memory))
        exchange.send(b'{"revision":%d}' % revision)
        await exchange.serve(gateway)
        expected = transcode(rpc_pb2.RangeResponse, head(revision) + encoded)
        assert (exchange.take_body(), exchange.ended) == (expected, True)
        assert int(exchange.headers[b"content-length"]) == len(expected)

    monkeypatch.setattr(json_shared, "transcode", counted)
    app = grpc_app({"/etcdserverpb.KV/Range": Method.unary(handler)}, load=load)
    gateway = port(app)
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
    load = server_load(MemoryBudget(Limits(8 << 20)))

    async def handler(request: bytes, context: Context) -> SharedMessage | list[bytes]:
        return SharedMessage(head(1), SharedBody(chunks)) if shared else [head(1), *chunks]

    class CheckedExchange(MemoryExchange):
        def write(self, body: bytes) -> None:
            assert load.memory.used_bytes > len(encoded)
            super().write(body)

    exchange = CheckedExchange("/v3/kv/range", account=Account(load.memory))
    exchange.send(b"{}")
    await exchange.serve(port(grpc_app({"/etcdserverpb.KV/Range": Method.unary(handler)}, load=load)))
    assert b"content-length" not in exchange.headers
    assert exchange.take_body() == encode(rpc_pb2.RangeResponse.FromString(head(1) + encoded))
    assert (exchange.ended, load.memory.used_bytes) == (True, 0)


async def test_a_large_event_waits_for_memory_instead_of_ending_its_watch() -> None:
    response = rpc_pb2.WatchResponse(events=[kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=bytes(100_000)))])
    load = server_load(MemoryBudget(Limits(8 << 20, 1 << 20)))

    async def handler(request: bytes, context: Context) -> AsyncIterator[bytes]:
        load.memory.reserve(8 << 20)
        asyncio.get_running_loop().call_soon(load.memory.release, 8 << 20)
        yield response.SerializeToString()

    exchange = MemoryExchange("/v3/watch", account=Account(load.memory))
    exchange.send(b"{}")
    await exchange.serve(port(grpc_app({"/etcdserverpb.Watch/Watch": Method.server_stream(handler)}, load=load)))
    assert (exchange.take_body(), load.memory.used_bytes) == (b'{"result":%b}\n' % encode(response), 0)


async def test_a_client_can_log_in_at_a_full_member() -> None:
    load = server_load(MemoryBudget(Limits(8 << 20, 1 << 20)))
    load.memory.reserve(8 << 20)

    async def handler(request: bytes, context: Context) -> bytes:
        return b""

    exchange = MemoryExchange("/v3/auth/authenticate", account=Account(load.memory, Trust.UNAUTHENTICATED))
    exchange.send(b"{}")
    await exchange.serve(port(grpc_app({"/etcdserverpb.Auth/Authenticate": Method.unary(handler)}, load=load)))
    assert exchange.status == 200
