"""Calls and streams on grpcio's blocking channels. `raftkv.client.aio.transport` has the same names for asyncio."""

import queue
import threading
from collections.abc import Callable, Generator, Iterator
from typing import Any, Generic

import grpc

from raftkv.client.channels import ChannelSettings, channel_closed, grpc_timeout, status, stream_ended
from raftkv.client.rpcs import A, Metadata, Q, Rpc
from raftkv.status import StatusError


class Stream(Generic[Q, A]):
    """A bidirectional stream. It passes each response to `deliver`, and then the status that it ended with."""

    def __init__(
        self, start: Callable[[Iterator[Q]], Any], deliver: Callable[["Stream[Q, A]", A | StatusError], None]
    ) -> None:
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        self._call = start(iter(self._requests.get, None))
        threading.Thread(target=self._read, args=(deliver,), name="raftkv-stream", daemon=True).start()

    def send(self, request: Q) -> None:
        """Queue a request."""
        self._requests.put(request)

    def close(self) -> None:
        """Cancel the stream."""
        self._call.cancel()
        # grpcio waits for the next request in a thread of its own.
        self._requests.put(None)

    def _read(self, deliver: Callable[["Stream[Q, A]", A | StatusError], None]) -> None:
        end = stream_ended()
        try:
            for response in self._call:
                deliver(self, response)
        except grpc.RpcError as error:
            end = status(error.code(), error.details())
        finally:
            self.close()
            deliver(self, end)


class _Channel:
    def __init__(self, settings: ChannelSettings) -> None:
        self.settings = settings
        credentials = settings.credentials()
        self.grpc = (
            grpc.insecure_channel(settings.address, settings.options)
            if credentials is None
            else grpc.secure_channel(settings.address, credentials, settings.options)
        )
        self._unary: dict[str, Any] = {}

    def unary(self, rpc: Rpc[Q, A]) -> "grpc.UnaryUnaryMultiCallable[Q, A]":
        if rpc.path not in self._unary:
            self._unary[rpc.path] = self.grpc.unary_unary(rpc.path, _serialize, rpc.response.FromString)
        return self._unary[rpc.path]  # type: ignore[no-any-return]


def _serialize(request: Q) -> bytes:
    return request.SerializeToString()


def _raise_if_closed(error: ValueError) -> None:
    """Raise a status if grpcio refused to start a call because another thread had closed its channel."""
    if str(error).startswith("Cannot invoke RPC"):
        raise channel_closed() from None


class Transport:
    """One channel for each target. Calls that fail raise `StatusError`."""

    def __init__(self) -> None:
        self._channels: dict[str, _Channel] = {}

    def check_usable(self) -> None:
        """Do nothing: any thread may use the transport."""

    def configure(self, target: str, settings: ChannelSettings) -> None:
        """Create the channel for a target, or replace it if its settings have changed."""
        old = self._channels.get(target) or self._channels.setdefault(target, _Channel(settings))
        if old.settings != settings:
            self._channels[target] = _Channel(settings)
            old.grpc.close()

    def call(self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata) -> A:
        """Make a unary call."""
        try:
            return self._channel(target).unary(rpc)(request, timeout=grpc_timeout(seconds), metadata=metadata)
        except grpc.RpcError as error:
            raise status(error.code(), error.details()) from None
        except ValueError as error:
            _raise_if_closed(error)
            raise

    def read(
        self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata
    ) -> Generator[A, None, None]:
        """Make a call whose response is a stream."""
        try:
            method = self._channel(target).grpc.unary_stream(rpc.path, _serialize, rpc.response.FromString)
            call: Any = method(request, timeout=grpc_timeout(seconds), metadata=metadata)
            try:
                yield from call
            finally:
                call.cancel()
        except grpc.RpcError as error:
            raise status(error.code(), error.details()) from None
        except ValueError as error:
            _raise_if_closed(error)
            raise

    def open(
        self, target: str, rpc: Rpc[Q, A], metadata: Metadata, deliver: Callable[[Stream[Q, A], A | StatusError], None]
    ) -> Stream[Q, A]:
        """Open a bidirectional stream."""
        try:
            method = self._channel(target).grpc.stream_stream(rpc.path, _serialize, rpc.response.FromString)
            return Stream(lambda requests: method(requests, metadata=metadata), deliver)
        except ValueError as error:
            _raise_if_closed(error)
            raise

    def close(self) -> None:
        """Close all channels. This cancels their calls."""
        channels, self._channels = self._channels, {}
        for channel in list(channels.values()):
            channel.grpc.close()

    def abandon(self) -> None:
        """Release the channels without waiting. A finalizer may call this."""
        # grpcio closes a channel when its last reference is gone.
        self._channels = {}

    def _channel(self, target: str) -> _Channel:
        if (channel := self._channels.get(target)) is None:
            raise channel_closed()
        return channel
