"""WebSockets on the paths of the JSON gateway.

They let browsers send requests while receiving responses, which HTTP/1.1 does not.

As in etcd, the client's messages together are the body of the request, and every line of the response is a message
to the client. The socket is closed after the last line. A token is passed as a subprotocol: `Bearer, TOKEN`.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from raftkv.server.gateway.json_paths import Route
from raftkv.server.gateway.json_text import InvalidJson, JsonSplitter
from raftkv.transport.http.websocket import WebSocket

_BEARER = "Bearer"


@contextmanager
def accepted(socket: WebSocket, route: Route | None, max_body_bytes: int) -> Iterator[list[tuple[bytes, bytes]]]:
    """Accept a WebSocket, and yield the headers that authorize its call.

    Unless the route streams its requests, the request ends after the first JSON value. That may span several messages,
    and has at most `max_body_bytes`.
    """
    account, values = socket.request.connection.account, JsonSplitter(max_body_bytes)

    def ends_value(message: bytes) -> bool:
        before = values.waiting_bytes
        try:
            return any(True for _ in values.feed(message))
        except InvalidJson:
            return True
        finally:
            account.count_buffered(values.waiting_bytes - before)

    offered = socket.subprotocols
    socket.accept(_BEARER if _BEARER in offered else None, None if route and route.request_streams else ends_value)
    headers = [(name, value) for name, value in socket.request.headers if name == b"authorization"]
    token = [protocol for protocol in offered if protocol != _BEARER]
    if token and _BEARER in offered:
        headers.insert(0, (b"authorization", f"{_BEARER} {token[0]}".encode("latin-1")))
    account.identify(headers)
    try:
        yield headers
    finally:
        account.count_buffered(-values.waiting_bytes)
