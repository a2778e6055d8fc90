"""A gRPC proxy that loses or delays chosen transactions, simulates outages, and counts what passes through it."""

import contextlib
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from raftkv.client import rpcs

type Send = Callable[[], object]
"""Sends an intercepted request to the server."""


class Interceptor:
    """Forwards all calls to one server. On the wire, every call is a stream in both directions."""

    def __init__(self, target: str, trapped: str = rpcs.TXN.path) -> None:
        """`trapped` is the path of the method whose calls `intercept` and `before` take for transactions."""
        self._trapped = trapped
        self.error = (grpc.StatusCode.UNAVAILABLE, "the connection broke")
        """The status that ends an intercepted call."""
        self.calls: Counter[str] = Counter()
        """Number of calls, by the name of the method."""
        self.response_bytes = 0
        self._down = False
        self._open: set[Any] = set()
        self._traps: list[tuple[bytes, Callable[[Send], object], bool]] = []
        """The text of a transaction, the action, and whether the connection breaks afterwards."""
        self._lock = threading.Lock()
        self._channel = grpc.insecure_channel(target)
        self._threads = ThreadPoolExecutor(32)
        handlers: list[Any] = [self]
        self._server = grpc.server(self._threads, handlers)
        self.endpoint = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def __enter__(self) -> Interceptor:
        return self

    def __exit__(self, *_: object) -> None:
        self._server.stop(None).wait()
        self._channel.close()
        self._threads.shutdown()

    def intercept(self, text: bytes, action: Callable[[Send], object]) -> None:
        """Pass the next transaction that contains `text` to `action`, and then report that the connection broke."""
        self._traps.append((text, action, True))

    def before(self, text: bytes, action: Callable[[], object]) -> None:
        """Call `action` before the next transaction that contains `text` is forwarded."""
        self._traps.append((text, lambda _: action(), False))

    @contextlib.contextmanager
    def outage(self) -> Iterator[None]:
        """Break all streams, and fail all calls during the block."""
        with self._lock:
            self._down = True
            for call in self._open:
                call.cancel()
        try:
            yield
        finally:
            self._down = False

    def service(self, details: Any) -> Any:
        return grpc.stream_stream_rpc_method_handler(
            lambda requests, context: self._forward(details.method, requests, context)
        )

    def _forward(self, method: str, requests: Iterator[bytes], context: Any) -> Iterator[bytes]:
        self.calls[method.rpartition("/")[2]] += 1
        if method == self._trapped and self._traps and not self._down:
            request = next(requests)
            requests = iter([request])
            if self._traps[0][0] in request:
                _, action, breaks = self._traps.pop(0)
                action(lambda: self._channel.unary_unary(method, None, None)(request))
                if breaks:
                    context.abort(*self.error)
        metadata = [pair for pair in context.invocation_metadata() if pair[0] in ("token", "hasleader")]
        with self._lock:
            if self._down:
                context.abort(grpc.StatusCode.UNAVAILABLE, "an outage")
            call: Any = self._channel.stream_stream(method, None, None)(
                _until_cancelled(requests), metadata=tuple(metadata)
            )
            self._open.add(call)
        if not context.add_callback(call.cancel):
            call.cancel()
        try:
            for response in call:
                self.response_bytes += len(response)
                yield response
        except grpc.RpcError:
            cancelled = call.code() is grpc.StatusCode.CANCELLED
            context.abort(grpc.StatusCode.UNAVAILABLE if cancelled else call.code(), call.details())
        finally:
            with self._lock:
                self._open.discard(call)


def _until_cancelled(requests: Iterator[bytes]) -> Iterator[bytes]:
    with contextlib.suppress(grpc.RpcError):
        yield from requests
