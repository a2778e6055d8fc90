"""Recognises the requests of web pages, which reach localhost through their visitor's browser.

A browser adds `Origin` to every POST and WebSocket, and a page cannot prevent that. No origin counts as the member's
own, because a page can point its host name at the member (DNS rebinding).
"""

import re

from raftkv.transport.http.exchange import Exchange
from raftkv.transport.http.websocket import WebSocket

_PAGE_ORIGIN = re.compile(rb"null|(?!wss?:)[a-z][a-z0-9+.-]*://(?P<address>[^/]*)")


def page_origin(exchange: Exchange) -> bytes | None:
    """Return the origin of the web page that has made a request; None if it comes from another kind of client."""
    headers = exchange.request.fields
    origin = headers.get(b"origin")
    if not origin or (isinstance(exchange, WebSocket) and _is_library(origin, headers)):
        return None
    return origin


def _is_library(origin: bytes, headers: dict[bytes, bytes]) -> bool:
    """Return whether a WebSocket comes from a library that makes up an origin, usually from the server's address."""
    # A page cannot change these headers of a WebSocket.
    if headers.get(b"user-agent", b"").startswith(b"Mozilla/") or b"sec-fetch-mode" in headers:
        return False
    found, host = _PAGE_ORIGIN.fullmatch(origin), headers.get(b"host", b"")
    return found is None or found["address"] in (host, host.rsplit(b":", 1)[0], b"localhost")
