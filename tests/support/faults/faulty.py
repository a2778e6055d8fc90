"""Faulty servers at the level of HTTP/2 and TCP, which record the requests that they receive."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator

import h2.config
import h2.connection
import h2.events
import h2.exceptions

from raftkv.client import rpcs
from raftkv.protocol.status import Code

type Fault = Callable[["FaultyServer", h2.connection.H2Connection, int], bool]
"""Handles a complete request on a stream; returns False to close the connection."""


def close(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
    """Close the connection without a response."""
    return False


def silence(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
    """Never respond."""
    return True


def answer(code: int, message: str) -> Fault:
    """Respond with a gRPC status."""

    def fault(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
        headers = [(":status", "200"), ("content-type", "application/grpc")]
        headers += [("grpc-status", str(code)), ("grpc-message", message)]
        connection.send_headers(stream, headers, end_stream=True)
        return True

    return fault


def empty(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
    """Respond with a message that has no fields."""
    connection.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
    connection.send_data(stream, bytes(5))
    connection.send_headers(stream, [("grpc-status", "0")], end_stream=True)
    return True


def reset(code: int) -> Fault:
    """Reset the stream with an error code of HTTP/2."""

    def fault(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
        connection.reset_stream(stream, code)
        return True

    return fault


def go_away(*, started: bool) -> Fault:
    """Close the connection after a GOAWAY, which says whether the request was `started`."""

    def fault(server: FaultyServer, connection: h2.connection.H2Connection, stream: int) -> bool:
        connection.close_connection(last_stream_id=stream if started else max(stream - 2, 0))
        return False

    return fault


def in_turn(*faults: Fault) -> Fault:
    """Handle each request with the next fault, and all later ones with the last."""
    return lambda server, *request: faults[min(len(server.requests), len(faults)) - 1](server, *request)


class FaultyServer:
    """A server that handles every request with the same fault, except the probes of the client, which it answers."""

    def __init__(self, fault: Fault) -> None:
        self._fault = fault
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.endpoint = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.requests: list[dict[str, str]] = []
        """Headers of each complete request, except probes."""
        self._threads: list[threading.Thread] = []
        self._open: list[socket.socket] = []
        self._accept = threading.Thread(target=self._accept_all, daemon=True)
        self._accept.start()

    def stop(self) -> None:
        for one in (self._listener, *self._open):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()
        for thread in (self._accept, *self._threads):
            thread.join(10)

    def _accept_all(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                accepted, _ = self._listener.accept()
                self._open.append(accepted)
                thread = threading.Thread(target=self._serve, args=(accepted,), daemon=True)
                self._threads.append(thread)
                thread.start()

    def _serve(self, accepted: socket.socket) -> None:
        connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False, header_encoding="utf-8"))
        connection.initiate_connection()
        headers: dict[int, dict[str, str]] = {}
        with contextlib.suppress(OSError), accepted:
            accepted.sendall(connection.data_to_send())
            while data := accepted.recv(65536):
                for event in connection.receive_data(data):
                    if isinstance(event, h2.events.RequestReceived):
                        assert event.stream_id is not None
                        headers[event.stream_id] = {str(name): str(value) for name, value in event.headers or []}
                    elif isinstance(event, h2.events.StreamEnded):
                        assert event.stream_id is not None
                        if not self._handle(connection, event.stream_id, headers[event.stream_id]):
                            accepted.sendall(connection.data_to_send())
                            return
                accepted.sendall(connection.data_to_send())

    def _handle(self, connection: h2.connection.H2Connection, stream: int, headers: dict[str, str]) -> bool:
        try:
            if headers[":path"] == rpcs.PROBE.path:
                return answer(int(Code.UNIMPLEMENTED), "unknown service")(self, connection, stream)
            self.requests.append(headers)
            return self._fault(self, connection, stream)
        except h2.exceptions.StreamClosedError, h2.exceptions.TooManyStreamsError:
            # The client's deadline passed, and its cancellation arrived together with the request. If h2 has already
            # forgotten that stream, it takes the response for an attempt to open a new one.
            return True


@contextlib.contextmanager
def faulty(fault: Fault) -> Iterator[FaultyServer]:
    """Run a server with this fault."""
    server = FaultyServer(fault)
    try:
        yield server
    finally:
        server.stop()


@contextlib.contextmanager
def refusing() -> Iterator[str]:
    """Reserve an endpoint that refuses connections."""
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{bound.getsockname()[1]}"


@contextlib.contextmanager
def blackhole() -> Iterator[str]:
    """Run an endpoint that accepts connections and never sends anything."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
