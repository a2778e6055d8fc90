"""Routing of plain HTTP requests: `/v3/` goes to the JSON gateway, other paths to pages. Adds etcd's CORS headers."""

import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, NamedTuple
from urllib.parse import parse_qs

from raftkv.transport.grpc.inflight import discard_body
from raftkv.transport.http.asgi import (
    CERTIFICATE_USER,
    ONLY_TEXT,
    TEXT,
    ASGIApp,
    Headers,
    Receive,
    Scope,
    Send,
    respond,
)

Query = Mapping[str, list[str]]

_CORS = [
    (b"access-control-allow-headers", b"accept, content-type, authorization"),
    (b"access-control-allow-methods", b"POST, GET, OPTIONS, PUT, DELETE"),
]


class PageResponse(NamedTuple):
    """An HTTP response. Errors have the headers `ONLY_TEXT`."""

    status: int
    body: bytes
    headers: Headers = TEXT


Page = Callable[[Query], Awaitable[PageResponse]]

_ANY_METHOD = "/metrics"
_NOT_FOUND = PageResponse(404, b"404 page not found\n", ONLY_TEXT)
_WRONG_METHOD = PageResponse(405, b"Method Not Allowed\n", (*ONLY_TEXT, (b"allow", b"GET")))
_COMMON_NAME_IGNORED = PageResponse(
    400,
    b"CommonName of client sending a request against gateway will be ignored and not used as expected\n",
    ONLY_TEXT,
)


class Router:
    """An ASGI application that serves pages and the JSON gateway."""

    def __init__(
        self,
        pages: Mapping[str, Page],
        *,
        gateway: ASGIApp | None = None,
        origins: Collection[str] | None = None,
        auth_enabled: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create the router of one port.

        Args:
            pages: the pages by path.
            gateway: the JSON gateway; None: `/v3/` is not served.
            origins: the web origins that may use this port from a browser (`*`: all). None: send no CORS headers.
            auth_enabled: returns whether authentication is enabled. While it is, the gateway refuses clients whose
                certificate has a common name, as etcd does, because it cannot authenticate them by that name.
        """
        self._auth_enabled = auth_enabled
        self._pages = pages
        self._gateway = gateway
        self._origins = None if origins is None else {origin.encode("latin-1") for origin in origins}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one HTTP request or WebSocket."""
        if scope["type"] == "http" and self._origins is not None:
            origin = b"*" if b"*" in self._origins else dict(scope["headers"]).get(b"origin", b"")
            send = _with_cors(send, origin) if origin in self._origins else send
            if scope["method"] == "OPTIONS":
                await discard_body(receive)
                await respond(send, 200, b"", ())
                return
        path = re.sub("^/v3beta/", "/v3/", scope["path"])
        gateway = self._gateway if path.startswith("/v3/") else None
        refused = gateway is not None and scope.get(CERTIFICATE_USER) and self._auth_enabled()
        if gateway is not None and not refused:
            await gateway({**scope, "path": path, CERTIFICATE_USER: ""}, receive, send)
        elif scope["type"] == "websocket":
            await receive()
            await send({"type": "websocket.close"})
        else:
            await discard_body(receive)
            await respond(send, *(_COMMON_NAME_IGNORED if refused else await self._page(scope)))

    async def _page(self, scope: Scope) -> PageResponse:
        page = self._pages.get(scope["path"])
        if page is None:
            return _NOT_FOUND
        if scope["method"] != "GET" and scope["path"] != _ANY_METHOD:
            return _WRONG_METHOD
        return await page(parse_qs(scope.get("query_string", b"").decode("latin-1"), keep_blank_values=True))


def _with_cors(send: Send, origin: bytes) -> Send:
    headers = [*_CORS, (b"access-control-allow-origin", origin)]

    async def with_cors(event: Any) -> None:
        if event["type"] == "http.response.start":
            event = {**event, "headers": [*headers, *event.get("headers", ())]}
        await send(event)

    return with_cors
