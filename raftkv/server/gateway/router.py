"""Routing of plain HTTP requests: `/v3/` goes to the JSON gateway, other paths to pages. Enforces --cors."""

import re
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, NamedTuple
from urllib.parse import parse_qs

from raftkv.server.gateway.origins import page_origin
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
_ORIGIN_REFUSED = PageResponse(
    403, b"raftkv: web pages may use only the client port, and only if --cors names their origin\n", ONLY_TEXT
)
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
        page_refusal: Callable[[Scope], str] = lambda scope: "",
    ) -> None:
        """Create the router of one port.

        Args:
            pages: the pages by path.
            gateway: the JSON gateway; None: `/v3/` is not served.
            origins: the web origins that may use this port from a browser (`*`: all). None: no origin may, and
                OPTIONS is not answered.
            auth_enabled: returns whether authentication is enabled. While it is, the gateway refuses clients whose
                certificate has a common name, as etcd does, because it cannot authenticate them by that name.
            page_refusal: returns why a request may not see its page, or an empty string.
        """
        self._page_refusal = page_refusal
        self._auth_enabled = auth_enabled
        self._pages = pages
        self._gateway = gateway
        self._origins = None if origins is None else {origin.encode("latin-1") for origin in origins}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one HTTP request or WebSocket."""
        allowed = self._origins or ()
        origin = b"*" if b"*" in allowed else page_origin(scope)
        if origin is not None and origin not in allowed:
            await _refuse(scope, receive, send, _ORIGIN_REFUSED)
            return
        if scope["type"] == "http" and self._origins is not None:
            send = send if origin is None else _with_cors(send, origin)
            if scope["method"] == "OPTIONS":
                await discard_body(receive)
                await respond(send, 200, b"", ())
                return
        path = re.sub("^/v3beta/", "/v3/", scope["path"])
        gateway = self._gateway if path.startswith("/v3/") else None
        refused = gateway is not None and scope.get(CERTIFICATE_USER) and self._auth_enabled()
        if gateway is not None and not refused:
            await gateway({**scope, "path": path, CERTIFICATE_USER: ""}, receive, send)
        elif refused or scope["type"] == "websocket":
            await _refuse(scope, receive, send, _COMMON_NAME_IGNORED)
        else:
            await discard_body(receive)
            await respond(send, *await self._page(scope))

    async def _page(self, scope: Scope) -> PageResponse:
        page = self._pages.get(scope["path"])
        if page is None:
            return _NOT_FOUND
        if scope["method"] != "GET" and scope["path"] != _ANY_METHOD:
            return _WRONG_METHOD
        if refusal := self._page_refusal(scope):
            return PageResponse(403, f"{refusal}\n".encode(), ONLY_TEXT)
        return await page(parse_qs(scope.get("query_string", b"").decode("latin-1"), keep_blank_values=True))


async def _refuse(scope: Scope, receive: Receive, send: Send, response: PageResponse) -> None:
    """Send a response, or reject the handshake of a WebSocket."""
    if scope["type"] == "websocket":
        await receive()
        await send({"type": "websocket.close"})
    else:
        await discard_body(receive)
        await respond(send, *response)


def _with_cors(send: Send, origin: bytes) -> Send:
    headers = [*_CORS, (b"access-control-allow-origin", origin)]

    async def with_cors(event: Any) -> None:
        if event["type"] == "http.response.start":
            event = {**event, "headers": [*headers, *event.get("headers", ())]}
        await send(event)

    return with_cors
