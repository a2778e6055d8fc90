"""Calls and streams on `grpc.aio`. `raftkv.client._sync.transport` has the same names for blocking channels."""

import asyncio
import contextlib
import functools
import sys
import threading
from collections.abc import AsyncGenerator, Callable
from typing import Any

import grpc.aio
from google.protobuf.message import Message

from raftkv.client._core.channels import (
    ChannelSettings,
    channel_closed,
    closed_for_fork,
    grpc_timeout,
    parse,
    status,
    stream_ended,
)
from raftkv.client._process import forks, gates
from raftkv.client._process.threads import POLL_SECONDS, run_all, spawn
from raftkv.client.rpcs import Metadata, Rpc
from raftkv.protocol.status import Code, StatusError
from raftkv.system import processes

_LINGER_SECONDS = 0.01

_tasks: set[asyncio.Task[None]] = set()
"""Tasks that nobody awaits. The event loop keeps only weak references to them."""


def _keep(task: asyncio.Task[None]) -> asyncio.Task[None]:
    _tasks.add(task)
    task.add_done_callback(_tasks.discard)
    return task


class BidiStream[Q: Message, A: Message]:
    """A bidirectional stream that passes its responses to a callback.

    Args:
        channel: the channel to open it on.
        rpc: the method to call.
        metadata: gRPC metadata of the call.
        deliver: called with the stream and each response, and finally with the status that ended the stream.
    """

    def __init__(
        self,
        channel: _Channel,
        rpc: Rpc[Q, A],
        metadata: Metadata,
        deliver: Callable[[BidiStream[Q, A], A | StatusError], None],
    ) -> None:
        self._channel = channel
        self._thread = threading.get_ident()
        self._interrupted = False
        self._call = channel.grpc.stream_stream(rpc.path)(None, metadata=metadata)
        self._requests: asyncio.Queue[bytes] = asyncio.Queue()
        self._writer = _keep(asyncio.create_task(self._write()))
        self.reader = _keep(asyncio.create_task(self._read(rpc, deliver)))
        """Ends when the stream does."""

    @property
    def retired(self) -> bool:
        """Whether new calls use another connection, and so perhaps another member."""
        return self._channel.retired

    def send(self, request: Q) -> None:
        """Queue a request."""
        self._requests.put_nowait(request.SerializeToString())

    def close(self) -> None:
        """Cancel the stream."""
        if self._call is not None and not self._channel.inherited:
            self._call.cancel()
            self._writer.cancel()

    def _interrupt(self) -> None:
        """Cancel the stream because of a fork. Any thread may call this."""
        self._interrupted = True
        if threading.get_ident() == self._thread:
            self.close()
        else:
            # RuntimeError: the event loop is closed.
            with contextlib.suppress(RuntimeError):
                self.reader.get_loop().call_soon_threadsafe(self.close)

    async def _write(self) -> None:
        # Ignore write errors, because `_read` reports why the stream has ended.
        with contextlib.suppress(grpc.aio.AioRpcError, asyncio.InvalidStateError):
            while True:
                await self._call.write(await self._requests.get())

    async def _read(self, rpc: Rpc[Q, A], deliver: Callable[[BidiStream[Q, A], A | StatusError], None]) -> None:
        end = stream_ended()
        try:
            async for response in self._call:
                deliver(self, parse(rpc, response))
        except grpc.aio.AioRpcError as error:
            end = status(error.code(), error.details())
        except StatusError as error:
            end = StatusError(error.code, error.message)
        except asyncio.CancelledError as error:
            # The task keeps the traceback, which refers to the call. That would keep a closed channel connected.
            error.__traceback__ = None
            raise
        finally:
            self.close()
            # Drop the call, because `grpc.aio` keeps running while any of its objects exists.
            self._call = None
            deliver(self, closed_for_fork() if self._interrupted else end)
            if self.reader.cancelling():
                # The event loop is shutting down. Wait for grpcio to complete the call, or a later event loop would
                # receive the completion and log an error.
                await asyncio.sleep(_LINGER_SECONDS)


class _Channel:
    """A channel that passes bytes."""

    def __init__(self, settings: ChannelSettings) -> None:
        self.inherited = False
        """Whether it belongs to the parent process, so that nothing may touch it."""
        self.retired = False
        """Whether it was replaced, and closes after the last of its `calls`."""
        self.calls: set[object] = set()
        forks.HOOK.channel_opened()
        credentials = settings.credentials()
        self.grpc: Any = (
            grpc.aio.insecure_channel(settings.address, settings.options)
            if credentials is None
            else grpc.aio.secure_channel(settings.address, credentials, settings.options)
        )
        self.methods: dict[str, Any] = {}

    def unary(self, path: str) -> Any:
        method = self.methods[path] = self.grpc.unary_unary(path)
        return method

    def disown(self) -> None:
        self.inherited = True
        processes.keep_for_ever(self)

    async def close(self) -> None:
        # Exceptions and streams may refer to this object for long, which must not keep `grpc.aio` running.
        channel, self.grpc, self.methods = self.grpc, None, {}
        await channel.close(None)

    def close_idle(self) -> None:
        """Close a channel that has no calls, without its event loop."""
        asyncio.run(self.close())


class Transport:
    """One channel for each target, which is opened when it is needed. Calls that fail raise `StatusError`."""

    def __init__(self) -> None:
        self._settings: dict[str, ChannelSettings] = {}
        self._channels: dict[str | _Channel, _Channel] = {}
        """The current channels by their targets, and the retired ones by themselves."""
        self._streams: set[BidiStream[Any, Any]] = set()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closed = False

    def obstacle(self) -> str:
        """Return why this process cannot make calls; empty if it can."""
        # Refuse calls in a forked child unless grpcio was stopped before the fork. `grpc.aio` does not restart its
        # thread in the child, and would consume the parent's notifications.
        return forks.HOOK.inheritance.value

    def check_usable(self) -> None:
        """Bind the transport to the running event loop.

        Raises:
            RuntimeError: it belongs to another one.
        """
        loop = asyncio.get_running_loop()
        self._loop = self._loop or loop
        if loop is not self._loop:
            raise RuntimeError("a watch, lease or lock belongs to the event loop that has created it: use it there")

    def configure(self, target: str, settings: ChannelSettings) -> None:
        """Set the settings of a target. If they have changed, new calls get a new channel, and the others continue."""
        old, self._settings[target] = self._settings.get(target, settings), settings
        if old != settings and (channel := self._channels.pop(target, None)) is not None:
            self._channels[channel], channel.retired = channel, True
            self._release(channel, None)

    async def call[Q: Message, A: Message](
        self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata
    ) -> A:
        """Make a unary call.

        Args:
            target: an endpoint that was passed to `configure`.
            rpc, request: the method and its message.
            seconds: time limit of the call.
            metadata: gRPC metadata of the call.
        """
        call, channel = object(), None
        try:
            while not gates.ASYNC.admits(call):
                await asyncio.sleep(POLL_SECONDS)
            channel = self._use(target, call)
            response = await (channel.methods.get(rpc.path) or channel.unary(rpc.path))(
                request.SerializeToString(), timeout=grpc_timeout(seconds), metadata=_converted(metadata)
            )
        except grpc.aio.AioRpcError as error:
            # The traceback refers to the call, which would keep `grpc.aio` running.
            error.__traceback__ = None
            raise status(error.code(), error.details()) from None
        except asyncio.CancelledError:
            _raise_if_closed()
            raise
        finally:
            gates.ASYNC.calls.pop(call, None)
            self._release(channel, call)
        return parse(rpc, response)

    async def read[Q: Message, A: Message](
        self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata
    ) -> AsyncGenerator[A]:
        """Make a call whose response is a stream.

        Args:
            target: an endpoint that was passed to `configure`.
            rpc, request: the method and its message.
            seconds: time limit of the whole stream.
            metadata: gRPC metadata of the call.
        """
        entry, call, channel = object(), None, None
        try:
            while not gates.ASYNC.admits(entry):
                await asyncio.sleep(POLL_SECONDS)
            channel = self._use(target, entry)
            data = request.SerializeToString()
            call = channel.grpc.unary_stream(rpc.path)(data, timeout=grpc_timeout(seconds), metadata=metadata)
            async for response in call:
                yield parse(rpc, response)
                if channel.inherited:
                    raise channel_closed()
        except grpc.aio.AioRpcError as error:
            raise status(error.code(), error.details()) from None
        except asyncio.CancelledError:
            _raise_if_closed()
            raise
        finally:
            if call is not None and channel is not None and not channel.inherited:
                call.cancel()
            gates.ASYNC.calls.pop(entry, None)
            self._release(channel, entry)

    def open[Q: Message, A: Message](
        self,
        target: str,
        rpc: Rpc[Q, A],
        metadata: Metadata,
        deliver: Callable[[BidiStream[Q, A], A | StatusError], None],
    ) -> BidiStream[Q, A]:
        """Open a bidirectional stream.

        Args:
            target: an endpoint that was passed to `configure`.
            rpc, metadata, deliver: as for `BidiStream`.
        """
        call, channel = object(), None

        def finish(_: object = None) -> None:
            gates.ASYNC.calls.pop(call, None)
            self._release(channel, call)

        try:
            if not gates.ASYNC.admits(call):
                raise closed_for_fork()
            channel = self._use(target, call)
            stream = BidiStream(channel, rpc, metadata, deliver)
        except BaseException:
            finish()
            raise
        self._streams.add(stream)
        stream.reader.add_done_callback(lambda _: self._streams.discard(stream))
        stream.reader.add_done_callback(finish)
        return stream

    async def close(self) -> None:
        """Close all channels. This cancels their calls."""
        self._closed = True
        for channel in self._take_channels():
            await channel.close()
        if self._streams and self._loop is asyncio.get_running_loop():
            await asyncio.wait([stream.reader for stream in self._streams])

    def abandon(self) -> None:
        """Close all channels without waiting. A finalizer may call this."""
        self._closed = True
        if self._loop is not None and self._channels and not sys.is_finalizing():
            # RuntimeError: the event loop has just been closed, or the interpreter is exiting.
            with contextlib.suppress(RuntimeError):
                if self._loop.is_closed():
                    closing = [channel.close_idle for channel in self._take_channels()]
                    spawn("raftkv-channel", lambda: run_all(closing))
                else:
                    self._loop.call_soon_threadsafe(lambda: _keep(asyncio.create_task(self.close())))

    def has_channels(self) -> bool:
        """Return whether any channel is open."""
        return bool(self._channels)

    def interrupt_streams(self) -> None:
        """Cancel the streams before a fork. Any thread may call this."""
        for stream in tuple(self._streams):
            stream._interrupt()

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels before a fork, if all are idle. Return the functions that close them."""
        return [] if gates.ASYNC.threads() else [channel.close_idle for channel in self._take_channels()]

    def disown(self) -> None:
        """Leave all channels to the parent process."""
        self._closed = True
        for channel in self._take_channels():
            channel.disown()

    def _take_channels(self) -> list[_Channel]:
        return [channel for key in tuple(self._channels) if (channel := self._channels.pop(key, None))]

    def _use(self, target: str, call: object) -> _Channel:
        """Return the channel of a target, and keep it open until `_release`."""
        channel = self._channels.get(target) or self._open_channel(target)
        channel.calls.add(call)
        return channel

    def _release(self, channel: _Channel | None, call: object) -> None:
        if channel is not None:
            channel.calls.discard(call)
            if channel.retired and not channel.calls and channel in self._channels:
                # RuntimeError: a finalizer ends the call, without an event loop. The channel closes with the others.
                with contextlib.suppress(RuntimeError):
                    _keep(asyncio.get_running_loop().create_task(self._close_retired(channel)))

    async def _close_retired(self, channel: _Channel) -> None:
        if self._channels.pop(channel, None):
            await channel.close()

    def _open_channel(self, target: str) -> _Channel:
        if self._closed:
            raise channel_closed()
        channel = self._channels[target] = _Channel(self._settings[target])
        return channel


@functools.lru_cache(maxsize=64)
def _converted(metadata: Metadata) -> grpc.aio.Metadata:
    """Return metadata in the form that `grpc.aio` would otherwise create for each call."""
    return grpc.aio.Metadata(*metadata)


def _raise_if_closed() -> None:
    """Raise a status for a call whose channel was closed. gRPC reports that as if the task had been cancelled."""
    task = asyncio.current_task()
    if task is not None and not task.cancelling():
        raise StatusError(Code.CANCELED, "the channel was closed") from None
