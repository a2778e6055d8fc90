"""A WebSocket client, for the gateway and for the streams of the console and the lab."""

import contextlib
import json
import socket
from collections.abc import Iterator, Mapping, Sequence
from typing import Any
from urllib.parse import urlsplit

from wsproto import ConnectionType, WSConnection
from wsproto.events import AcceptConnection, Event, Request, TextMessage

SECONDS = 90.0


class WebSocket:
    """The client side of a WebSocket."""

    def __init__(
        self, endpoint: str, path: str, subprotocols: Sequence[str] = (), headers: Mapping[str, str] | None = None
    ) -> None:
        host, port = endpoint.split(":")
        self._socket = socket.create_connection((host, int(port)), timeout=SECONDS)
        self._http = WSConnection(ConnectionType.CLIENT)
        self._events: Iterator[Event] = iter(())
        fields = {"Host": endpoint, **(headers or {})}
        extra = [(name.encode(), value.encode()) for name, value in fields.items() if name != "Host"]
        request = Request(host=fields["Host"], target=path, subprotocols=list(subprotocols), extra_headers=extra)
        self._socket.sendall(self._http.send(request))
        self.opened = self.next()

    def next(self) -> Event:
        while True:
            for event in self._http.events():
                return event
            try:
                data = self._socket.recv(65536)
            except ConnectionResetError:
                # etcd may close the socket before it has read our message. That is a reset, after its response.
                data = b""
            self._http.receive_data(data or None)

    def message(self) -> str:
        """Return the next message, which must be text."""
        chunks = []
        while True:
            event = self.next()
            assert isinstance(event, TextMessage), event
            chunks.append(event.data)
            if event.message_finished:
                return "".join(chunks)

    def send(self, text: str) -> None:
        self._socket.sendall(self._http.send(TextMessage(data=text)))

    def close(self) -> None:
        self._socket.close()


def first_message(url: str, headers: Mapping[str, str] | None = None) -> Any:
    """Return the first message of a stream of JSON, or None if the server refuses the connection."""
    parts = urlsplit(url)
    with contextlib.closing(WebSocket(parts.netloc, f"{parts.path}?{parts.query}", headers=headers)) as stream:
        return json.loads(stream.message()) if isinstance(stream.opened, AcceptConnection) else None
