"""The web server of the console and the lab: static files, JSON calls and streams, all behind a token.

The token is the first segment of every path, so relative URLs carry it. A cookie would also be sent to every other
server on this machine, because cookies ignore ports.

Streams are WebSockets. A browser opens at most six HTTP/1.1 connections to a host, for all its tabs together, so six
endless responses would block every other request. WebSockets do not count towards that limit.
"""

import asyncio
import contextlib
import functools
import inspect
import json
import secrets
import signal
import socket
import sys
import threading
import webbrowser
from collections.abc import AsyncGenerator, Callable
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from raftkv import errors
from raftkv.client import ClientError, OutcomeUnknown
from raftkv.load.connections import ConnectionBudget
from raftkv.load.memory import unlimited_budget
from raftkv.load.scheduler import Scheduler
from raftkv.protocol.urls import is_loopback
from raftkv.system import signals, terminal
from raftkv.system.listening import listen
from raftkv.transport.http import HttpServer, ServerLoad
from raftkv.transport.http.exchange import Disconnected, Exchange, Work, respond
from raftkv.transport.http.frames import Headers
from raftkv.transport.http.requests import Request
from raftkv.transport.http.websocket import WebSocket

type Json = dict[str, Any]

MAX_BODY_BYTES = 32 << 20
"""Maximum size of a call. The editor needs three characters for each byte of a binary value."""
_TYPES = {".html": b"text/html", ".css": b"text/css", ".js": b"text/javascript", ".svg": b"image/svg+xml"}
# With Trusted Types and no policy, the browser refuses to parse any string as HTML.
_POLICY = (
    b"default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    b"require-trusted-types-for 'script'; trusted-types 'none'"
)
_HEADERS = (
    (b"content-security-policy", _POLICY),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"referrer-policy", b"same-origin"),
    (b"x-content-type-options", b"nosniff"),
    (b"cache-control", b"no-store"),
)


class SiteError(Exception):
    """A request failed. The page shows the message to the user."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class Site:
    """An `Application` that serves static files, JSON calls and streams below a random token."""

    def __init__(self) -> None:
        self.token = secrets.token_urlsafe(24)
        self.files: dict[str, Path] = {}
        """Static files by their path after the token."""
        self._calls: dict[str, Callable[..., Any]] = {}
        self._ticket = ""

    def add_files(self, directory: Path, prefix: str = "") -> None:
        """Serve the files of a directory below `prefix`, and its index.html as the start page."""
        self.files |= {prefix + path.name: path for path in directory.iterdir() if path.suffix in _TYPES}
        self.files[""] = self.files.pop(f"{prefix}index.html")

    def add_calls(self, *functions: Callable[..., Any]) -> None:
        """Serve each function at api/NAME. Its keyword arguments are a JSON object, and its results are JSON.

        A coroutine function takes them from the body of a POST. An asynchronous generator takes them from the query of
        a WebSocket, and each result is a message. A function replaces an earlier one of the same name.
        """
        self._calls |= {f"api/{function.__name__}": function for function in functions}

    def refuse_calls(self, reason: str, *functions: Callable[..., Any]) -> None:
        """Answer the calls of these coroutine functions with the status 403 and a reason, without running them."""
        for function in functions:

            @functools.wraps(function)
            async def refuse(**_: object) -> None:
                raise SiteError(reason, 403)

            self.add_calls(refuse)

    def ticket(self) -> str:
        """Return a single-use path segment that redirects to the URL with the token.

        The browser is started with this instead of the token, because other users can read its command line.
        """
        self._ticket = secrets.token_urlsafe(24)
        return self._ticket

    def start(self, exchange: Exchange) -> Work:
        """Return the coroutine that handles a request."""
        return self._handle_websocket(exchange) if isinstance(exchange, WebSocket) else self._respond(exchange)

    def stop_streams(self) -> None:
        """Do nothing: the streams are WebSockets, which the server closes."""

    async def _respond(self, exchange: Exchange) -> None:
        try:
            await self._handle(exchange)
        except (SiteError, ClientError) as error:
            respond(exchange, _status(error), explain(error).encode(errors="replace"), _headers(b"text/plain"))

    async def _handle(self, exchange: Exchange) -> None:
        _check_origin(exchange.request)
        given, slash, path = exchange.request.path[1:].partition("/")
        if self._ticket and _matches(given, self._ticket):
            self._ticket = slash = ""
        elif not _matches(given, self.token):
            raise SiteError("The token is missing or wrong. Open the URL that the command printed.", 403)
        function, method = self._calls.get(path), exchange.request.method
        if not slash:
            respond(exchange, 303, b"", (*_HEADERS, (b"location", f"/{self.token}/".encode())))
        elif method == "GET" and (file := self.files.get(path)):
            respond(exchange, 200, file.read_bytes(), _headers(_TYPES[file.suffix]))
        elif method == "POST" and inspect.iscoroutinefunction(function):
            result = await function(**_arguments(function, await _body(exchange)))
            respond(exchange, 200, to_json(result).encode(), _headers(b"application/json"))
        else:
            raise SiteError(f"{method} /{path} does not exist.", 404)

    async def _handle_websocket(self, socket: WebSocket) -> None:
        given, _, path = socket.request.path[1:].partition("/")
        function = self._calls.get(path)
        try:
            _check_origin(socket.request)
            if not _matches(given, self.token) or not inspect.isasyncgenfunction(function):
                raise SiteError(f"The token is wrong, or /{path} is not a stream.")
            results = function(**_arguments(function, unquote(socket.request.query)))
        except SiteError:
            respond(socket, 403, b"", ())
            return
        socket.accept()
        async with asyncio.TaskGroup() as tasks:
            streaming = tasks.create_task(_stream(results, socket))
            # The page sends nothing, so this waits for the end of the connection.
            with contextlib.suppress(Disconnected):
                await socket.read()
            streaming.cancel()


async def _stream(results: AsyncGenerator[Json], socket: WebSocket) -> None:
    with contextlib.suppress(ConnectionError, Disconnected):
        try:
            async with contextlib.aclosing(results):
                async for result in results:
                    socket.write(f"{to_json(result)}\n".encode())
                    await socket.drain()
        except (SiteError, ClientError) as error:
            socket.end(to_json({"error": explain(error), "status": _status(error)}).encode())
        else:
            socket.end()


def to_json(value: object) -> str:
    """Return compact JSON on one line."""
    return json.dumps(value, separators=(",", ":"))


def _headers(content_type: bytes) -> Headers:
    return (*_HEADERS, (b"content-type", content_type + b"; charset=utf-8"))


def _status(error: SiteError | ClientError) -> int:
    """Return the HTTP status for an error. The page does not repeat a read that has failed with 400."""
    if isinstance(error, SiteError):
        return error.status
    return 400 if isinstance(error, errors.Compacted | errors.FutureRev) else 502


def explain(error: Exception) -> str:
    """Return the text that the page shows for an error."""
    if isinstance(error, OutcomeUnknown):
        return f"{error}. The write may still take effect."
    if isinstance(error, errors.UserEmpty | errors.AuthFailed | errors.InvalidAuthToken | errors.PermissionDenied):
        return f"{error}. Start the console again with the --user or --credentials of a user who has the permission."
    return str(error)


def _matches(given: str, secret: str) -> bool:
    return given.isascii() and secrets.compare_digest(given, secret)


def _check_origin(request: Request) -> None:
    """Refuse requests that another site makes, even if it knows the token. It may only link to the page."""
    headers = {name: value.decode("latin-1") for name, value in request.headers}
    host = headers.get(b"host", "")
    own_host, _ = request.connection.server or ("localhost", 0)
    # DNS rebinding: another site can point its own name at 127.0.0.1, and then has the same origin.
    if is_loopback(own_host) and not (is_loopback(host) or is_loopback(host.rpartition(":")[0])):
        raise SiteError(f"The host {host} is not allowed. Use localhost or 127.0.0.1.", 403)
    foreign = headers.get(b"sec-fetch-site") in ("cross-site", "same-site")
    embedded = foreign and headers.get(b"sec-fetch-dest") != "document"
    if embedded or headers.get(b"origin") not in (None, f"http://{host}"):
        raise SiteError("Requests from other origins are not allowed.", 403)


async def _body(exchange: Exchange) -> bytes:
    body = bytearray()
    while True:
        body += await exchange.read()
        if len(body) > MAX_BODY_BYTES:
            raise SiteError(f"The request is larger than {MAX_BODY_BYTES:,} bytes. Write the value with raftctl.", 413)
        if exchange.request_ended:
            return bytes(body)


def _arguments(function: Callable[..., Any], text: str | bytes) -> Json:
    """Parse the arguments of a call, and check them against the function's names and types."""
    signature = inspect.signature(function)
    try:
        arguments = signature.bind(**json.loads(text or "{}")).arguments
    except (ValueError, TypeError, RecursionError) as error:
        raise SiteError(f"Invalid arguments of {function.__name__}: {error}.") from error
    for name, value in arguments.items():
        if not isinstance(value, kind := signature.parameters[name].annotation):
            raise SiteError(f"The argument {name} of {function.__name__} must be of type {kind.__name__}.")
        if isinstance(value, int) and value.bit_length() > 63:
            raise SiteError(f"The argument {name} of {function.__name__} is out of range.")
    return arguments


def bind(address: str) -> socket.socket:
    """Listen on [HOST:]PORT; the default host is loopback.

    Raises:
        ValueError: it is not possible to listen there.
    """
    host, _, port = address.rpartition(":")
    if not port.isdecimal() or int(port) > 65535:
        raise ValueError(f"--listen {address}: expected PORT or HOST:PORT, such as 127.0.0.1:8080")
    try:
        return listen(host.strip("[]") or "127.0.0.1", int(port))
    except OSError as error:
        raise ValueError(f"--listen {address}: {error.strerror}; choose another address") from error


async def serve(site: Site, listener: socket.socket, *, browser: bool) -> None:
    """Print the site's URL, open it if `browser` is set and there is a desktop, and serve until cancelled."""
    # Only a request with the token is read, up to `MAX_BODY_BYTES`.
    memory = unlimited_budget()
    server = HttpServer(site, listener, ServerLoad(memory, Scheduler()), ConnectionBudget(memory))
    await server.start()
    try:
        address = server.address.replace("0.0.0.0:", "127.0.0.1:").replace("[::]", "[::1]")
        if not is_loopback(listener.getsockname()[0]):
            print(f"Warning: other machines can reach {server.address}, without encryption", file=sys.stderr)
        print(f"Open http://{address}/{site.token}/ in a browser. Press Ctrl-C to stop.", flush=True)
        # Without a desktop, Python would start a text browser in this terminal.
        if browser and terminal.has_desktop():
            threading.Thread(target=webbrowser.open, args=[f"http://{address}/{site.ticket()}"], daemon=True).start()
        await asyncio.Future()
    finally:
        await server.stop()


def run_until_signal(main: Callable[[], Any]) -> int:
    """Run a coroutine function. The first SIGINT, SIGTERM or SIGHUP cancels it, so that it can clean up.

    Return the number of that signal, or 0.
    """
    received = 0

    def cancel(task: asyncio.Task[Any], number: int) -> None:
        nonlocal received
        if not received:
            received = number
            task.cancel()

    async def run() -> None:
        task = asyncio.create_task(main())
        for number in (signal.SIGINT, *signals.termination_signals()):
            signals.on_signal(asyncio.get_running_loop(), number, partial(cancel, task, number))
        with contextlib.suppress(asyncio.CancelledError):
            await task

    # The default loop of Windows lacks `add_reader`, with which the server accepts connections.
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(run())
    return received
