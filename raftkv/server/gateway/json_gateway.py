"""The JSON gateway: turns a request below `/v3/` into a call of the gRPC application in the same process."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress

from raftkv.load.policy import READ_SECONDS
from raftkv.protocol.status import Code, StatusError
from raftkv.server.gateway import websocket
from raftkv.server.gateway.json_call import JsonCall
from raftkv.server.gateway.json_events import WatchLines
from raftkv.server.gateway.json_paths import Route, json_routes
from raftkv.server.gateway.json_requests import JsonRequests
from raftkv.server.gateway.json_responses import JsonResponses, send_error
from raftkv.server.gateway.json_shared import SharedJson
from raftkv.server.gateway.json_text import InvalidJson
from raftkv.transport.grpc import Admission, App
from raftkv.transport.grpc.framing import parse_timeout
from raftkv.transport.grpc.timeouts import discard_body, within
from raftkv.transport.http.exchange import Exchange
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.requests import Request
from raftkv.transport.http.websocket import WebSocket

_METADATA = b"grpc-metadata-"


class Gateway:
    """Serves the paths below `/v3/` and `/v3beta/`. Others end with 404."""

    def __init__(self, grpc: App, *, max_receive_bytes: int) -> None:
        """`max_receive_bytes` is the maximum size of a message in `grpc`. Its JSON may be four times as large."""
        self._grpc = grpc
        self._routes = json_routes()
        self._watch_lines = WatchLines(grpc.load.scheduler.json_events)
        self._shared_json = SharedJson(grpc.load.scheduler.json_ranges)
        # JSON is longer than the encoded message, because of base64, field names and decimal numbers.
        self._max_body_bytes = 4 * max_receive_bytes

    async def __call__(self, exchange: Exchange, admission: Admission, cors: Headers = ()) -> None:
        """Serve one HTTP request or WebSocket. The headers of the response begin with `cors`."""
        route = self._routes.get(re.sub("^/v3beta/", "/v3/", exchange.request.path))
        if isinstance(exchange, WebSocket):
            with websocket.accepted(exchange, route, self._max_body_bytes) as headers:
                await self._call(exchange, admission, (), route, headers)
            # The last line may be large, and a closing TLS connection gives its client little time to read.
            with suppress(TimeoutError):
                await within(READ_SECONDS, exchange.drain())
        elif route is None or exchange.request.method == "POST":
            await self._call(exchange, admission, cors, route, exchange.request.headers)
        else:
            await discard_body(exchange)
            send_error(exchange, cors, StatusError(Code.UNIMPLEMENTED, "Method Not Allowed"))

    async def _call(
        self,
        exchange: Exchange,
        admission: Admission,
        cors: Headers,
        route: Route | None,
        headers: Iterable[tuple[bytes, bytes]],
    ) -> None:
        if route is None:
            await discard_body(exchange)
            send_error(exchange, cors, StatusError(Code.NOT_FOUND, "Not Found"))
            return
        requests = JsonRequests(exchange, route, self._max_body_bytes)
        responses = JsonResponses(exchange, cors, route, self._watch_lines, self._shared_json)
        try:
            metadata = list(_metadata(headers))
            await requests.begin()
        except InvalidJson as error:
            send_error(exchange, cors, StatusError(Code.INVALID_ARGUMENT, str(error)))
        except StatusError as error:
            send_error(exchange, cors, error)
        else:
            # As in etcd, a certificate does not authenticate a client of the gateway.
            connection = exchange.request.connection._replace(certificate_user="")
            request = Request(connection, exchange.request.method, route.call, b"", metadata)
            await JsonCall(request, admission, requests, responses).serve(self._grpc)
        finally:
            requests.allocation.release()
            responses.allocation.release()


def _metadata(headers: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the metadata of the call: the token, the timeout, and all headers that begin with `grpc-metadata-`.

    Raises:
        StatusError: the timeout is invalid.
    """
    for name, value in headers:
        if name == b"authorization":
            yield name, value
        elif name == b"grpc-timeout":
            try:
                parse_timeout(value)
            except StatusError as error:
                text = f"invalid grpc-timeout: {value.decode('latin-1')}"
                raise StatusError(Code.INVALID_ARGUMENT, text) from error
            yield name, value
        elif name.startswith(_METADATA):
            forwarded = name[len(_METADATA) :]
            # Clients must not change the headers that gRPC itself uses.
            if forwarded and forwarded not in (b"content-type", b"te") and not forwarded.startswith(b"grpc-"):
                yield forwarded, value
