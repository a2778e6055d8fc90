"""Calls and streams on `grpc.aio`. `raftkv.client.sync.transport` has the same names for blocking channels."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable
from typing import Any, Generic

import grpc.aio

from raftkv.client.channels import ChannelSettings, channel_closed, grpc_timeout, status, stream_ended
from raftkv.client.rpcs import A, Metadata, Q, Rpc
from raftkv.status import Code, StatusError

_tasks: set[asyncio.Task[None]] = set()
"""Tasks that nobody awaits. The event loop keeps only weak references to them."""


def _damaged() -> StatusError:
    # grpc.aio returns None in place of a message that it cannot parse.
    return StatusError(Code.UNAVAILABLE, "the response is missing or damaged")


def _keep(task: asyncio.Task[None]) -> asyncio.Task[None]:
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


class Stream(Generic[Q, A]):
    """A bidirectional stream. It passes each response to `deliver`, and then the status that it ended with."""

    def __init__(
        self, call: "grpc.aio.StreamStreamCall[Q, A]", deliver: Callable[["Stream[Q, A]", A | StatusError], None]
    ) -> None:
        self._call = call
        self._requests: asyncio.Queue[Q] = asyncio.Queue()
        self._writer = _keep(asyncio.create_task(self._write()))
        _keep(asyncio.create_task(self._read(deliver)))

    def send(self, request: Q) -> None:
        """Queue a request."""
        self._requests.put_nowait(request)

    def close(self) -> None:
        """Cancel the stream."""
        self._call.cancel()
        self._writer.cancel()

    async def _write(self) -> None:
        # The reader reports the end of the stream.
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            while True:
                await self._call.write(await self._requests.get())

    async def _read(self, deliver: Callable[["Stream[Q, A]", A | StatusError], None]) -> None:
        end = stream_ended()
        try:
            async for response in self._call:
                if response is None:
                    break  # type: ignore[unreachable]
                deliver(self, response)
        except grpc.aio.AioRpcError as error:
            end = status(error.code(), error.details())
        finally:
            self.close()
            deliver(self, end)


class _Channel:
    def __init__(self, settings: ChannelSettings) -> None:
        self.settings = settings
        credentials = settings.credentials()
        self.grpc = (
            grpc.aio.insecure_channel(settings.address, settings.options)
            if credentials is None
            else grpc.aio.secure_channel(settings.address, credentials, settings.options)
        )
        self._unary: dict[str, Any] = {}

    def unary(self, rpc: Rpc[Q, A]) -> "grpc.aio.UnaryUnaryMultiCallable[Q, A]":
        if rpc.path not in self._unary:
            self._unary[rpc.path] = self.grpc.unary_unary(rpc.path, _serialize, rpc.response.FromString)
        return self._unary[rpc.path]  # type: ignore[no-any-return]


def _serialize(request: Q) -> bytes:
    return request.SerializeToString()


class Transport:
    """One channel for each target. Calls that fail raise `StatusError`."""

    def __init__(self) -> None:
        self._channels: dict[str, _Channel] = {}
        self._loop: asyncio.AbstractEventLoop | None = None

    def check_usable(self) -> None:
        """Bind the transport to the running event loop.

        Raises:
            RuntimeError: it belongs to another one.
        """
        loop = asyncio.get_running_loop()
        self._loop = self._loop or loop
        if loop is not self._loop:
            raise RuntimeError("an AsyncClient belongs to the event loop of its first call: create one for each loop")

    async def configure(self, target: str, settings: ChannelSettings) -> None:
        """Create the channel for a target, or replace it if its settings have changed."""
        old = self._channels.get(target)
        if old is None or old.settings != settings:
            self._channels[target] = _Channel(settings)
            if old is not None:
                await old.grpc.close(None)

    async def call(self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata) -> A:
        """Make a unary call."""
        method = self._channel(target).unary(rpc)
        try:
            response: A | None = await method(request, timeout=grpc_timeout(seconds), metadata=metadata)
        except grpc.aio.AioRpcError as error:
            raise status(error.code(), error.details()) from None
        except asyncio.CancelledError:
            _raise_if_closed()
            raise
        if response is None:
            raise _damaged()
        return response

    async def read(
        self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata
    ) -> AsyncGenerator[A, None]:
        """Make a call whose response is a stream."""
        method = self._channel(target).grpc.unary_stream(rpc.path, _serialize, rpc.response.FromString)
        call = method(request, timeout=grpc_timeout(seconds), metadata=metadata)
        try:
            async for response in call:
                if response is None:
                    raise _damaged()
                yield response
        except grpc.aio.AioRpcError as error:
            raise status(error.code(), error.details()) from None
        except asyncio.CancelledError:
            _raise_if_closed()
            raise
        finally:
            call.cancel()

    def open(
        self, target: str, rpc: Rpc[Q, A], metadata: Metadata, deliver: Callable[[Stream[Q, A], A | StatusError], None]
    ) -> Stream[Q, A]:
        """Open a bidirectional stream."""
        method = self._channel(target).grpc.stream_stream(rpc.path, _serialize, rpc.response.FromString)
        return Stream(method(None, metadata=metadata), deliver)

    async def close(self) -> None:
        """Close all channels. This cancels their calls."""
        while self._channels:
            await self._channels.popitem()[1].grpc.close(None)

    def abandon(self) -> None:
        """Release the channels without waiting. A finalizer may call this."""
        if self._loop is not None and self._channels:
            # RuntimeError: the event loop is closed.
            with contextlib.suppress(RuntimeError):
                self._loop.call_soon_threadsafe(lambda: _keep(asyncio.create_task(self.close())))

    def _channel(self, target: str) -> _Channel:
        if (channel := self._channels.get(target)) is None:
            raise channel_closed()
        return channel


def _raise_if_closed() -> None:
    """Raise a status for a call whose channel was closed. gRPC reports that as if the task had been cancelled."""
    task = asyncio.current_task()
    if task is not None and not task.cancelling():
        raise StatusError(Code.CANCELED, "the channel was closed") from None
