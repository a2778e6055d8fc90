"""gRPC and other HTTP requests on one port."""

from collections.abc import Coroutine
from typing import Any

from raftkv.transport.grpc.app import App
from raftkv.transport.http.asgi import ASGIApp, Receive, Scope, Send


class Multiplexer:
    """An ASGI application that passes gRPC calls to `grpc`, and all other requests to `http`.

    `grpc` counts the memory of both.
    """

    def __init__(self, grpc: App, http: ASGIApp) -> None:
        self._grpc = grpc
        self._http = http
        # Optional hooks that the HTTP server looks up on its application. They are assigned instead of wrapped, because
        # every unary call passes through `try_inline`.
        self.try_inline = grpc.try_inline
        self.stop_streams = grpc.stop_streams

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Coroutine[Any, Any, None]:
        if self._grpc.claims(scope):
            return self._grpc(scope, receive, send)
        return self._grpc.pass_on(self._http, scope, receive, send)
