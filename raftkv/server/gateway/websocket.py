"""WebSockets on the paths of the JSON gateway.

They let browsers send requests while receiving responses, which HTTP/1.1 does not.

As in etcd, the client's messages together are the body of a POST request, and every line of the response is a message
to the client. The socket is closed after the last line. A token is passed as a subprotocol: `Bearer, TOKEN`.
"""

from typing import Any

from raftkv.load.accounts import Account
from raftkv.server.gateway.json_text import InvalidJson, JsonSplitter
from raftkv.transport.http.asgi import ASGIApp, Receive, Scope, Send

_NORMAL = 1000
_BEARER = "Bearer"


async def serve(
    post: ASGIApp, scope: Scope, receive: Receive, send: Send, *, account: Account, streams: bool, max_body_bytes: int
) -> None:
    """Serve a WebSocket by translating it into a POST request to the same path.

    Args:
        post: the application that serves the POST request.
        scope: the ASGI scope of the WebSocket.
        receive: returns the client's next ASGI event.
        send: sends an ASGI event to the client.
        account: counts the copies that the translation keeps.
        streams: whether the request body lasts until the client disconnects. If not, it ends after the first JSON
            value, which may span several messages.
        max_body_bytes: the maximum size of that value.
    """
    values = JsonSplitter(max_body_bytes)
    unsent = b""
    counted_bytes = 0

    def count(size: int) -> None:
        nonlocal counted_bytes
        change, counted_bytes = size - counted_bytes, size
        account.count_buffered(change)

    def ends_with(body: bytes) -> bool:
        try:
            return not streams and any(True for _ in values.feed(body))
        except InvalidJson:
            return True

    async def receive_body() -> dict[str, Any]:
        event = await receive()
        if event["type"] != "websocket.receive":
            return {"type": "http.disconnect"}
        body = (event.get("bytes") or (event.get("text") or "").encode()) + b"\n"
        more = not ends_with(body)
        count(values.waiting_bytes + len(unsent))
        return {"type": "http.request", "body": body, "more_body": more}

    async def send_lines(event: Any) -> None:
        nonlocal unsent
        if event["type"] != "http.response.body":
            return
        last = not event.get("more_body", False)
        *lines, unsent = (unsent + event.get("body", b"")).split(b"\n")
        # A line is copied twice while it is sent.
        count(values.waiting_bytes + 3 * len(unsent))
        if account.closed:
            raise ConnectionResetError("the client disconnected")
        for line in [*lines, unsent] if last and unsent else lines:
            await send({"type": "websocket.send", "text": line.decode()})
        if last:
            await send({"type": "websocket.close", "code": _NORMAL})

    await receive()
    offered = scope.get("subprotocols", ())
    await send({"type": "websocket.accept", "subprotocol": _BEARER if _BEARER in offered else None, "headers": []})
    headers = [header for header in scope["headers"] if header[0] in (b"origin", b"referer", b"authorization")]
    token = [protocol for protocol in offered if protocol != _BEARER]
    if token and _BEARER in offered:
        headers.insert(0, (b"authorization", f"{_BEARER} {token[0]}".encode("latin-1")))
    request = {**scope, "type": "http", "method": "POST", "scheme": "http", "headers": headers}
    account.identify(request)
    try:
        await post(request, receive_body, send_lines)
    finally:
        count(0)
