"""One read over a blocking socket, because importing grpcio and asyncio would double the time of `raftctl get`.

This covers only the first attempt at the first endpoint. A read may be repeated, so everything else is left to
`raftkv.client`: logging in, failover, and reporting why a connection failed (docs/cli.md, "Start-up time").
"""

import contextlib
import socket
import struct
import threading
import time
from typing import Any

from google.protobuf.message import DecodeError

from raftkv import client
from raftkv.client.requests import HTTPS, A, Q, Rpc, targets
from raftkv.client.tls import ClientTls

DIAL_SHARE = 0.1
"""Share of the dial timeout after which the client takes over."""
SILENCE_SECONDS = 15.0
"""Time without data after which a member may have vanished. The client's keepalive pings take as long to notice."""

# RFC 9113, section 6.
_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_INITIAL_WINDOW_SIZE, _MAX_WINDOW, _DEFAULT_WINDOW, _MAX_FRAME = 4, 2**31 - 1, 65_535, 16_384


def read(rpc: Rpc[Q, A], request: Q, endpoints: list[str], *, timeout: float, **options: Any) -> A:
    """Return or raise what `Client(endpoints, timeout=timeout, **options).call(rpc, request)` would."""
    assert rpc.read
    deadline = time.monotonic() + timeout
    target = targets(endpoints, tls=options["tls"] is not None)[0]
    message = struct.pack(">BI", 0, request.ByteSize()) + request.SerializeToString()
    simple = not options["user"] and not options["token"] and len(message) <= _MAX_FRAME and len(target) < 127
    if simple and (connection := _connect(target, options["tls"], options["dial_timeout"] * DIAL_SHARE)):
        with connection, contextlib.suppress(OSError, DecodeError):
            headers = _headers(rpc, target, deadline - time.monotonic())
            connection.sendall(_frame(_HEADERS, _END_HEADERS, 1, headers) + _frame(_DATA, _END_STREAM, 1, message))
            blocks, body = _response(connection, deadline)
            # A unary call that fails has no message.
            if len(body) >= 5 and body[:5] == struct.pack(">BI", 0, len(body) - 5):
                return rpc.response.FromString(body[5:])
            _raise_final_status(blocks)
        if time.monotonic() >= deadline:
            from raftkv.status import Code

            raise client.Unavailable(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        endpoints = endpoints[1:] + endpoints[:1]
    remaining = deadline - time.monotonic()
    with client.Client(endpoints, timeout=remaining, **options) as cluster:
        return cluster.call(rpc, request)


def _connect(target: str, tls: ClientTls | None, seconds: float) -> socket.socket | None:
    """Return a connection on which the server has sent its settings, or None."""
    context = None
    if target.startswith(HTTPS):
        # Without a CA file, gRPC and Python would trust different authorities.
        if tls is None or tls.ca is None or not tls.verify:
            return None
        import ssl

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.hostname_checks_common_name = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.set_alpn_protocols(["h2"])
    host, _, port = target.removeprefix(HTTPS).rpartition(":")
    ready: list[socket.socket] = []

    def connect() -> None:
        with contextlib.suppress(OSError, ValueError), contextlib.ExitStack() as opened:
            connection = opened.enter_context(socket.create_connection((host.strip("[]"), int(port)), seconds))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if context and tls:
                context.load_verify_locations(tls.ca)
                if tls.certificate:
                    context.load_cert_chain(tls.certificate, tls.key)
                name = tls.server_name or host.strip("[]")
                connection = opened.enter_context(context.wrap_socket(connection, server_hostname=name))
            # With the largest windows, no response needs a WINDOW_UPDATE.
            connection.sendall(
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
                + _frame(_SETTINGS, 0, 0, struct.pack(">HI", _INITIAL_WINDOW_SIZE, _MAX_WINDOW))
                + _frame(_WINDOW_UPDATE, 0, 0, struct.pack(">I", _MAX_WINDOW - _DEFAULT_WINDOW))
            )
            if _next_frame(connection, time.monotonic() + seconds)[0] == _SETTINGS:
                opened.pop_all()
                ready.append(connection)

    if not target.startswith("unix:") and int(port) < 65_536:
        # In a thread, because resolving a name has no time limit.
        thread = threading.Thread(target=connect, daemon=True)
        thread.start()
        thread.join(seconds)
    return ready[0] if ready else None


def _headers(rpc: Rpc[Q, A], target: str, seconds: float) -> bytes:
    """Return the request headers as literals of less than 127 bytes (RFC 7541, section 6.2.2)."""
    fields = {
        ":method": "POST",
        ":scheme": "https" if target.startswith(HTTPS) else "http",
        ":path": rpc.path,
        ":authority": target.removeprefix(HTTPS),
        "content-type": "application/grpc",
        "te": "trailers",
        "grpc-timeout": f"{min(int(max(seconds, 0) * 1000) + 1, 99_999_999)}m",
    } | ({"hasleader": "true"} if rpc.leader else {})
    literals = (f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in fields.items())
    return "".join(literals).encode("ascii", "replace")


def _response(connection: socket.socket, deadline: float) -> tuple[list[bytes], bytes]:
    """Return the header blocks and the body. Raise OSError for a reset, and for padded or continued frames."""
    parts: dict[int, list[bytes]] = {_HEADERS: [], _DATA: []}
    while True:
        kind, flags, payload = _next_frame(connection, deadline)
        if (kind, flags & ~_END_STREAM) in ((_HEADERS, _END_HEADERS), (_DATA, 0)):
            parts[kind].append(payload)
            if flags & _END_STREAM:
                return parts[_HEADERS], b"".join(parts[_DATA])
        elif kind in (_HEADERS, _DATA, _RST_STREAM, _GOAWAY):
            raise ConnectionAbortedError


def _raise_final_status(blocks: list[bytes]) -> None:
    """Raise the status of a failed call, unless another attempt may succeed or it is not valid."""
    from urllib.parse import unquote

    import hpack

    from raftkv.client.errors import classify
    from raftkv.status import Code

    with contextlib.suppress(KeyError, ValueError, hpack.HPACKError):
        fields: dict[Any, Any] = dict(hpack.Decoder().decode(b"".join(blocks)))
        if (code := Code(int(fields["grpc-status"]))) not in (Code.OK, Code.UNAVAILABLE):
            raise classify(code, unquote(fields.get("grpc-message", "")), read=True)


def _frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    return struct.pack(">IBI", len(payload) << 8 | kind, flags, stream) + payload


def _next_frame(connection: socket.socket, deadline: float) -> tuple[int, int, bytes]:
    """Return the type, flags and payload of the next frame, and acknowledge it if necessary."""
    head = _receive(connection, 9, deadline)
    kind, flags, payload = head[3], head[4], _receive(connection, int.from_bytes(head[:3]), deadline)
    if kind in (_SETTINGS, _PING) and not flags & _ACK:
        connection.sendall(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
    return kind, flags, payload


def _receive(connection: socket.socket, size: int, deadline: float) -> bytes:
    data = b""
    while len(data) < size:
        if (seconds := deadline - time.monotonic()) <= 0:
            raise TimeoutError
        connection.settimeout(min(seconds, SILENCE_SECONDS))
        if not (more := connection.recv(size - len(data))):
            raise ConnectionResetError
        data += more
    return data
