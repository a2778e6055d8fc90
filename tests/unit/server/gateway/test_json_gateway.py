"""The JSON gateway in front of a gRPC application with every kind of handler, without sockets."""

import asyncio
import json
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from raftkv.load.policy import READ_SECONDS
from raftkv.pb import v3lock_pb2
from raftkv.protocol.status import Code
from raftkv.server.gateway import json_events, json_requests, json_responses
from raftkv.transport.grpc import App, Context, Method
from raftkv.transport.http.exchange import Application
from tests.support.serving import MemoryExchange, grpc_app
from tests.support.waiting import until
from tests.unit.server.gateway.service import LIMIT, Service, port
from tests.unit.transport.http.http1_client import Client
from tests.unit.transport.http.websocket_frames import UPGRADE, frame


class Asked(MemoryExchange):
    """An HTTP request in progress."""

    def __init__(self, app: Application, path: str, method: str, headers: dict[str, str]) -> None:
        super().__init__(path, method, [(name.encode(), value.encode()) for name, value in headers.items()])
        self.task = asyncio.create_task(self.serve(app))

    async def line(self) -> Any:
        chunk = await asyncio.wait_for(self.chunks.get(), 90)
        assert chunk.endswith(b"\n")
        return json.loads(chunk)

    async def answer(self) -> tuple[int, bytes]:
        await asyncio.wait_for(self.task, 90)
        assert self.ended
        body = self.take_body()
        assert int(self.headers.get(b"content-length", len(body))) == len(body)
        return self.status, body


type Ask = Callable[..., Asked]


@asynccontextmanager
async def gateway_of_service() -> AsyncIterator[tuple[Service, Ask, App]]:
    """Yield a service, a function that calls its gateway, and its app. Every exchange must finish at the end."""
    service = Service()
    app = service.app()
    gateway = port(app, service.limit)
    exchanges: list[Asked] = []

    def ask(path: str, body: bytes | None = b"", *, method: str = "POST", **headers: str) -> Asked:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        exchange = Asked(gateway, path, method, named)
        exchanges.append(exchange)
        if body is not None:
            exchange.send(body)
        return exchange

    yield service, ask, app
    await asyncio.wait_for(asyncio.gather(*(exchange.task for exchange in exchanges)), 90)


@pytest.mark.parametrize("path", ["/v3/kv/range", "/v3beta/kv/range"])
async def test_a_unary_call_returns_json(path: str) -> None:
    async with gateway_of_service() as (_, ask, _):
        exchange = ask(path, b'{"key":"Zm9v"}')
        assert await exchange.answer() == (200, b'{"count":"3"}')
        assert exchange.headers == {
            b"content-type": b"application/json",
            b"grpc-metadata-content-type": b"application/grpc",
            b"content-length": b"13",
        }


async def test_a_body_may_arrive_in_several_parts() -> None:
    async with gateway_of_service() as (_, ask, _):
        exchange = ask("/v3/kv/range", None)
        exchange.send(b'{"key":"Z', more=True)
        exchange.send(b'm9v"}')
        assert await exchange.answer() == (200, b'{"count":"3"}')


STATUS = {1: 499, 2: 500, 3: 400, 4: 504, 5: 404, 6: 409, 7: 403, 8: 429, 9: 400, 10: 409, 11: 400, 12: 501, 13: 500}
STATUS |= {14: 503, 15: 500, 16: 401}


@pytest.mark.parametrize("code", range(1, 17))
async def test_errors_have_their_http_status_and_exact_message(code: int) -> None:
    async with gateway_of_service() as (_, ask, _):
        status, body = await ask("/v3/kv/range", b'{"key":"cmVmdXNl","limit":%d}' % code).answer()
        assert status == STATUS[code]
        text = "100 % nö\\n"
        assert body == f'{{"code":{code},"message":"{text}","error":"{text}"}}'.encode()


async def test_invalid_paths_methods_and_bodies_are_refused() -> None:
    async with gateway_of_service() as (_, ask, _):
        for path in ("/v3/nosuch", "/v3/kv/range/"):
            assert await ask(path).answer() == (404, b'{"code":5,"message":"Not Found","error":"Not Found"}')
        status, body = await ask("/v3/kv/range", method="GET").answer()
        assert (status, json.loads(body)["code"]) == (501, 12)
        status, body = await ask("/v3/kv/range", b"{bad").answer()
        assert status == 400
        text = "invalid JSON: Expecting property name enclosed in double quotes: line 1 column 2 (char 1)"
        assert json.loads(body) == {"code": 3, "message": text, "error": text}
        # etcd does not respond to this one.
        assert await ask("/v3/watch", b"{bad").answer() == (status, body)


async def test_a_method_without_a_handler_is_unimplemented() -> None:
    async with gateway_of_service() as (_, ask, _):
        status, body = await ask("/v3/lease/grant", b"{}").answer()
        assert (status, json.loads(body)["code"]) == (501, 12)
        status, body = await ask("/v3/election/observe", b"{}").answer()
        assert (status, json.loads(body)["error"]["code"]) == (501, 12)


async def test_the_request_limit_applies() -> None:
    async with gateway_of_service() as (_, ask, _):
        status, body = await ask("/v3/kv/range", b'{"key":"' + b"YWFh" * 400 + b'"}').answer()
        assert status == 429
        assert json.loads(body)["message"] == f"grpc: received message larger than max (1203 vs. {LIMIT})"
        exchange = ask("/v3/kv/range", None)
        for _ in range(5):
            exchange.send(b" " * LIMIT, more=True)
        status, body = await exchange.answer()
        assert (status, json.loads(body)["code"]) == (429, 8)


async def test_headers_become_metadata_except_those_of_grpc() -> None:
    async with gateway_of_service() as (service, ask, _):
        status, _ = await ask(
            "/v3/kv/range",
            b"{}",
            authorization="token",
            grpc_metadata_hasleader="true",
            grpc_metadata_grpc_encoding="nosuch",
            grpc_metadata_content_type="text/html",
            cookie="secret",
        ).answer()
        assert status == 200
        assert service.context is not None
        assert service.context.metadata == {"authorization": "token", "hasleader": "true"}


async def test_a_timeout_ends_the_call() -> None:
    async with gateway_of_service() as (_, ask, _):
        status, body = await ask("/v3/kv/range", b'{"key":"d2FpdA=="}', grpc_timeout="30m").answer()
        assert (status, json.loads(body)["message"]) == (504, "context deadline exceeded")
        status, body = await ask("/v3/kv/range", b"{}", grpc_timeout="1x").answer()
        assert (status, json.loads(body)["message"]) == (400, "invalid grpc-timeout: 1x")


async def test_responses_are_streamed_while_requests_arrive() -> None:
    async with gateway_of_service() as (_, ask, _):
        exchange = ask("/v3/watch", None)
        exchange.send(b'{"create_request":{"watch_id":1}} {"create_', more=True)
        assert await exchange.line() == {"result": {"watch_id": "1", "created": True}}
        assert exchange.status == 200
        exchange.send(b'request":{"watch_id":"2"}}\n', more=True)
        assert await exchange.line() == {"result": {"watch_id": "2", "created": True}}
        exchange.send(b'{"cancel_request":{}}', more=True)
        assert await exchange.line() == {
            "error": {"code": 11, "message": "etcdserver: mvcc: required revision has been compacted"}
        }
        exchange.leave()


async def test_a_stream_continues_after_its_last_request_until_the_client_disconnects() -> None:
    async with gateway_of_service() as (service, ask, _):
        exchange = ask("/v3/watch", b'{"create_request":{}}')
        assert await exchange.line() == {"result": {"created": True}}
        assert not service.ended.is_set()
        exchange.leave()
        await asyncio.wait_for(service.ended.wait(), 90)


async def test_an_error_before_the_first_response_sets_the_http_status() -> None:
    async with gateway_of_service() as (_, ask, _):
        exchange = ask("/v3/watch", b'{"cancel_request":{}}')
        assert (await exchange.line())["error"]["code"] == 11
        assert exchange.status == 400


async def test_requests_after_an_invalid_one_are_ignored() -> None:
    async with gateway_of_service() as (_, ask, _):
        status, body = await ask("/v3/lease/keepalive", b'{"ID":"7"} {"ID":8}{x').answer()
        assert (status, body) == (200, b'{"result":{"ID":"7"}}\n{"result":{"ID":"8"}}\n')
        exchange = ask("/v3/lease/keepalive", None)
        exchange.send(b'{"ID":7}', more=True)
        exchange.send(b"{]", more=True)
        exchange.send(b'{"ID":8}')
        assert await exchange.answer() == (200, b'{"result":{"ID":"7"}}\n')
        assert await ask("/v3/lease/keepalive", b"").answer() == (200, b"")


async def test_large_messages_are_converted_in_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    threads: list[bool] = []

    def recording(function: Callable[..., Any]) -> Callable[..., Any]:
        def recorded(*arguments: Any) -> Any:
            threads.append(threading.current_thread() is not threading.main_thread())
            return function(*arguments)

        return recorded

    for module, name in (
        (json_requests, "decode"),
        (json_responses, "transcode"),
        (json_events, "encode"),
    ):
        monkeypatch.setattr(module, name, recording(getattr(module, name)))
    monkeypatch.setattr(Service, "limit", 1 << 20)
    async with gateway_of_service() as (_, ask, _):

        async def converted_in_threads(body: bytes) -> list[bool]:
            threads.clear()
            assert (await ask("/v3/kv/range", body).answer())[0] == 200
            return threads

        assert await converted_in_threads(b'{"key":"YQ==","limit":10}') == [False, False]
        assert await converted_in_threads(b'{"key":"YQ==","limit":1000}') == [False, True]
        assert await converted_in_threads(b'{"x":[' + b"{}," * 3000 + b'{}],"key":"YQ=="}') == [True, False]
        threads.clear()
        exchange = ask("/v3/watch", None)
        # In several parts, none of which is large.
        for chunk in (b'{"create_request":{"x":[', *[b"[]," * 500] * 4, b"[]]}}"):
            exchange.send(chunk, more=True)
        assert await exchange.line() == {"result": {"created": True}}
        assert threads == [True, False]
        exchange.leave()


async def test_each_response_of_a_stream_is_one_line() -> None:
    async with gateway_of_service() as (_, ask, _):
        status, body = await ask("/v3/maintenance/snapshot").answer()
        assert (status, body) == (200, b'{"result":{"remaining_bytes":"1"}}\n{"result":{}}\n')


async def test_a_unary_method_that_is_served_as_a_stream_returns_a_plain_object() -> None:
    async def lock(request: bytes, context: Context) -> AsyncIterator[bytes]:
        yield v3lock_pb2.LockResponse(key=b"a").SerializeToString()

    exchange = Asked(port(grpc_app({"/v3lockpb.Lock/Lock": Method.server_stream(lock)})), "/v3/lock/lock", "POST", {})
    exchange.send(b"{}")
    assert await exchange.answer() == (200, b'{"key":"YQ=="}')
    assert b"content-length" in exchange.headers


async def test_stopping_the_server_ends_streams() -> None:
    async with gateway_of_service() as (_, ask, app):
        exchange = ask("/v3/watch", b'{"create_request":{}}')
        await exchange.line()
        app.stop_streams()
        assert (await exchange.line())["error"]["code"] == 14


async def test_a_client_that_disconnects_early_leaves_no_call_running() -> None:
    async with gateway_of_service() as (_, ask, _):
        for path in ("/v3/kv/range", "/v3/watch"):
            exchange = ask(path, None)
            exchange.send(b"{", more=True)
            exchange.leave()


async def test_a_client_that_disconnects_cancels_its_unary_call() -> None:
    service = Service()
    app = service.app()
    client = Client(port(app))
    await client.ask(b'POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: 18\r\n\r\n{"key":"d2FpdA=="}')
    assert len(app.running_calls()) == 1
    client.transport.abort()
    await until(lambda: not app.running_calls())
    assert app.methods["/etcdserverpb.KV/Range"].calls.handled[Code.CANCELED] == 1
    assert service.context is not None
    assert not service.context.account.memory.used_bytes


async def websocket(service: Service, path: bytes) -> Client:
    """Open a WebSocket with a token."""
    client = Client(port(service.app()))
    upgrade = UPGRADE.replace(b"/v3/watch", path).replace(b"Host", b"Sec-WebSocket-Protocol: Bearer, t1\r\nHost")
    assert b"Sec-WebSocket-Protocol: Bearer\r\n" in await client.ask(upgrade)
    return client


def text_frame(text: bytes) -> bytes:
    return b"\x81%c%b" % (len(text), text)


async def test_a_websocket_passes_its_token_on_and_closes_after_the_response() -> None:
    service = Service()
    client = await websocket(service, b"/v3/kv/range")
    assert await client.ask(frame(1, b'{"key":')) == b""
    assert await client.ask(frame(1, b'"YQ=="}')) == text_frame(b'{"count":"1"}') + b"\x88\x02\x03\xe8"
    assert service.context is not None
    assert service.context.metadata["authorization"] == "Bearer t1"
    assert not service.context.account.memory.used_bytes


async def test_a_stream_on_a_websocket_ends_with_its_client() -> None:
    service = Service()
    client = await websocket(service, b"/v3/watch")
    answer = await client.ask(frame(2, b'{"create_request":{"watch_id":3}}'))
    assert answer == text_frame(b'{"result":{"watch_id":"3","created":true}}')
    client.transport.abort()
    await asyncio.wait_for(service.ended.wait(), 90)


@pytest.mark.loop("virtual")
@pytest.mark.parametrize("reads", [True, False])
async def test_a_websocket_stays_open_while_its_client_may_read_the_response(reads: bool) -> None:
    client = await websocket(Service(), b"/v3/kv/range")
    client.transport.stuck, client.transport.waiting = True, 1 << 20
    assert await client.ask(frame(1, b'{"key":"YQ=="}')) == text_frame(b'{"count":"1"}')
    await asyncio.sleep(READ_SECONDS - 1)
    assert not client.transport.closing
    if reads:
        client.transport.read()
    await asyncio.sleep(0.5 if reads else 2)
    assert (client.transport.written, client.transport.closing) == (b"\x88\x02\x03\xe8", True)
