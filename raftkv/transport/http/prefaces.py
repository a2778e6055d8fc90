"""Keeps gRPC clients away from a server that is not ready, by withholding its connection preface.

A server's preface is its first SETTINGS frame (RFC 9113, section 3.4). gRPC clients send no call before it has arrived,
and use their other connections meanwhile. Other clients send their first request at once, and then get the preface.
"""

from typing import Protocol

MAX_WITHHELD_BYTES = 1 << 10
"""Output, such as the responses to pings, above which a connection gets its preface anyway."""


class _Connection(Protocol):
    def send_preface(self) -> None: ...
    def shutdown(self) -> None: ...


class Prefaces:
    """Whether the HTTP/2 connections of one port look ready."""

    def __init__(self) -> None:
        self.withheld = False
        """Whether new connections wait for their preface."""
        self.connections: dict[_Connection, None] = {}
        """The open connections, which add and remove themselves."""

    def withhold(self) -> None:
        """Let new connections wait, and send GOAWAY on those that have their preface. Safe to call twice."""
        if not self.withheld:
            self.withheld = True
            for connection in list(self.connections):
                connection.shutdown()

    def release(self) -> None:
        """Send the preface on all connections that wait, and on new ones. Safe to call twice."""
        if self.withheld:
            self.withheld = False
            for connection in list(self.connections):
                connection.send_preface()
