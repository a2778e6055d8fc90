"""Routing of plain HTTP requests: `/v3/` goes to the JSON gateway, other paths to pages. Enforces --cors."""

import html
import posixpath
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import NamedTuple
from urllib.parse import parse_qs, quote

from raftkv.server.origins import page_origin
from raftkv.transport.grpc import Admission
from raftkv.transport.grpc.timeouts import discard_body
from raftkv.transport.http.exchange import ONLY_TEXT, TEXT, Exchange, respond
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.requests import Request
from raftkv.transport.http.websocket import WebSocket

type Query = Mapping[str, list[str]]

_CORS = [
    (b"access-control-allow-headers", b"accept, content-type, authorization"),
    (b"access-control-allow-methods", b"POST, GET, OPTIONS, PUT, DELETE"),
]


class PageResponse(NamedTuple):
    """An HTTP response. Errors have the headers `ONLY_TEXT`."""

    status: int
    body: bytes
    headers: Headers = TEXT


type Page = Callable[[Query], Awaitable[PageResponse]]

_ANY_METHOD = "/metrics"
_MAX_REDIRECTED_LENGTH = 1 << 10
"""Maximum length of a path and query that a redirect repeats. Escapes make the response several times as large."""
_QUERY_CHARACTERS = "%/?:@!$&'()*+,;="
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
    """Serves pages and the JSON gateway, as the `HttpHandler` of a `Multiplexer`."""

    def __init__(
        self,
        pages: Mapping[str, Page],
        *,
        gateway: Callable[[Exchange, Admission, Headers], Awaitable[None]] | None = None,
        origins: Collection[str] | None = None,
        auth_enabled: Callable[[], bool] = lambda: False,
        page_refusal: Callable[[Request], str] = lambda request: "",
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

    async def __call__(self, exchange: Exchange, admission: Admission) -> None:
        """Serve one HTTP request or WebSocket."""
        request, allowed = exchange.request, self._origins or ()
        origin = b"*" if b"*" in allowed else page_origin(exchange)
        if origin is not None and origin not in allowed:
            await _respond(exchange, (), _ORIGIN_REFUSED)
            return
        cors = () if origin is None else (*_CORS, (b"access-control-allow-origin", origin))
        is_websocket = isinstance(exchange, WebSocket)
        if request.method == "OPTIONS" and self._origins is not None and not is_websocket:
            await _respond(exchange, cors, PageResponse(200, b"", ()))
        elif (path := self._canonical(request)) != request.path:
            await _respond(exchange, cors, _redirect(request, path))
        elif self._gateway is not None and request.path.startswith(("/v3/", "/v3beta/")):
            if request.connection.certificate_user and self._auth_enabled():
                await _respond(exchange, cors, _COMMON_NAME_IGNORED)
            else:
                await self._gateway(exchange, admission, cors)
        elif is_websocket:
            await _respond(exchange, cors, _NOT_FOUND)
        else:
            await discard_body(exchange)
            status, body, headers = await self._page(request)
            respond(exchange, status, body, (*cors, *headers))

    def _canonical(self, request: Request) -> str:
        """Return the path without empty segments, `.` and `..`, as Go's ServeMux cleans it."""
        path = request.path
        if not path.startswith("/") or len(path) + len(request.query) > _MAX_REDIRECTED_LENGTH:
            return path
        clean = posixpath.normpath("/" + path.lstrip("/"))
        is_folder = path.endswith("/") or (clean == "/v3" and self._gateway is not None)
        return f"{clean.rstrip('/')}/" if is_folder else clean

    async def _page(self, request: Request) -> PageResponse:
        page = self._pages.get(request.path)
        if page is None:
            return _NOT_FOUND
        if request.method != "GET" and request.path != _ANY_METHOD:
            return _WRONG_METHOD
        if refusal := self._page_refusal(request):
            return PageResponse(403, f"{refusal}\n".encode(), ONLY_TEXT)
        return await page(parse_qs(request.query.decode("latin-1"), keep_blank_values=True))


def _redirect(request: Request, path: str) -> PageResponse:
    """Return a redirect to a path of this port. With status 307, the client repeats its method and body."""
    # Quoting also hides a backslash, with which a browser would read the path as another host.
    location = quote(path) + (f"?{quote(request.query, safe=_QUERY_CHARACTERS)}" if request.query else "")
    body = f'<a href="{html.escape(location)}">Temporary Redirect</a>.\n\n' if request.method == "GET" else ""
    headers = ((b"content-type", b"text/html; charset=utf-8"), (b"location", location.encode()))
    return PageResponse(307, body.encode(), headers)


async def _respond(exchange: Exchange, cors: Headers, response: PageResponse) -> None:
    """Send a response after the request's body, or reject the handshake of a WebSocket."""
    if not isinstance(exchange, WebSocket):
        await discard_body(exchange)
    respond(exchange, response.status, response.body, (*cors, *response.headers))
