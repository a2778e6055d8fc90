"""Calls and streams on grpcio's blocking channels. `raftkv.client._async.transport` has the same names for asyncio.

grpcio does not expect exceptions from signal handlers, which Python raises in the main thread. So only unary calls run
in the caller's thread, and `interrupts` repairs those. Everything else runs in threads of its own.
"""

import contextlib
import queue
import sys
import time
from collections import deque
from collections.abc import Callable, Generator
from typing import Any

import grpc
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
from raftkv.client._process import forks, gates, greenlets, interrupts
from raftkv.client._process.threads import POLL_SECONDS, are_greenlets, run_all, spawn
from raftkv.client._sync.runtime import Signal
from raftkv.client.rpcs import Metadata, Rpc
from raftkv.protocol.status import Code, StatusError
from raftkv.system import processes

_CLOSE_SECONDS = 5.0
"""Maximum time to wait until channels are closed."""
_LATE_SECONDS = 1.0
"""Time after the deadline of a call at which the client no longer expects grpcio to end it."""
_RESEND_SECONDS = 0.5
"""Minimum timeout of a read that is sent again after a fork."""
_THREAD = "raftkv-channel"


class _Channel:
    """A channel that passes bytes. grpcio would swallow an exception that a signal handler raises in a serializer."""

    def __init__(self, settings: ChannelSettings) -> None:
        self.forking = False
        """Whether it is being closed because of a fork."""
        self.inherited = False
        """Whether it belongs to the parent process, so that nothing may touch it."""
        self.retired = False
        """Whether it was replaced, and closes after the last of its `calls`."""
        self.calls: set[object] = set()
        self._futures = forks.HOOK.inheritance is forks.Inheritance.RUNNING
        if are_greenlets():
            self._futures = True
            greenlets.prepare(self)
        forks.HOOK.channel_opened()
        credentials = settings.credentials()
        self.grpc: Any = (
            grpc.insecure_channel(settings.address, settings.options)
            if credentials is None
            else grpc.secure_channel(settings.address, credentials, settings.options)
        )
        self._methods: dict[str, Any] = {}

    def call(self, path: str, request: bytes, seconds: float, metadata: Metadata) -> bytes:
        if (method := self._methods.get(path)) is None:
            method = self._methods[path] = self.grpc.unary_unary(path)
        timeout = grpc_timeout(seconds)
        if not self._futures:
            return method(request, timeout, metadata)  # type: ignore[no-any-return]
        # Under gevent, each blocking call would occupy a thread of the pool. Futures share one.
        future = method.future(request, timeout, metadata)
        try:
            return future.result(None if timeout is None else max(timeout, 0) + _LATE_SECONDS)  # type: ignore[no-any-return]
        except grpc.FutureTimeoutError:
            raise StatusError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded") from None
        finally:
            if not self.inherited:
                future.cancel()

    def detach(self) -> Callable[[], None]:
        self.forking = True
        return self.close

    def disown(self) -> None:
        self.inherited = True
        processes.keep_for_ever(self)

    def close(self) -> None:
        self.grpc.close()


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
        self._requests: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self._call = channel.grpc.stream_stream(rpc.path)(iter(self._requests.get, None), metadata=metadata)
        spawn(_THREAD, lambda: self._read(rpc, deliver))

    @property
    def retired(self) -> bool:
        """Whether new calls use another connection, and so perhaps another member."""
        return self._channel.retired

    def send(self, request: Q) -> None:
        """Queue a request."""
        self._requests.put(request.SerializeToString())

    def close(self) -> None:
        """Cancel the stream."""
        if not self._channel.inherited:
            self._call.cancel()
            # grpcio waits for the next request in a thread of its own.
            self._requests.put(None)

    def _read(self, rpc: Rpc[Q, A], deliver: Callable[[BidiStream[Q, A], A | StatusError], None]) -> None:
        end = stream_ended()
        try:
            for response in self._call:
                deliver(self, parse(rpc, response))
        except grpc.RpcError as error:
            end = status(error.code(), error.details())
            # The error is the call itself, and its traceback would keep the channel alive until a garbage collection.
            error.__traceback__ = None
        except StatusError as error:
            end = StatusError(error.code, error.message)
        finally:
            self.close()
            deliver(self, closed_for_fork() if self._channel.forking else end)


class _Responses:
    """The responses of a streaming call. A background thread fetches each one before the caller asks for it."""

    def __init__(self, start: Callable[[], Any], inherited: Callable[[], bool]) -> None:
        self._start = start
        self._inherited = inherited
        self._call: Any = None
        self.wanted = True
        """Whether the caller is still reading."""
        self.resume: queue.SimpleQueue[None] = queue.SimpleQueue()
        """The thread's wake-up calls: one for each response taken, and one when the caller clears `wanted`."""
        self._ready: deque[bytes | Exception | None] = deque()
        self._changed = Signal()

    def run(self) -> None:
        end: Exception | None = None
        try:
            _enter(gates.WRITES, self)
            self._call = self._start()
            while self.wanted and (response := next(self._call, None)) is not None:
                self._ready.append(response)
                self._changed.notify()
                self.resume.get()
        except Exception as error:
            end = _as_status(error) or error
        finally:
            self._cancel()
            gates.WRITES.calls.pop(self, None)
            self._ready.append(end)
            self._changed.notify()

    def take(self, deadline: float) -> bytes | None:
        """Return the next response; None: there are no more."""
        if not self._changed.wait_for(lambda: self._ready or self._inherited(), deadline + _LATE_SECONDS):
            raise StatusError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        if self._inherited():
            raise channel_closed()
        response = self._ready.popleft()
        self.resume.put(None)
        if isinstance(response, Exception):
            raise response
        return response

    def cancel_soon(self) -> None:
        """Cancel the call from another thread, in case the background thread is waiting for a response."""
        if self in gates.WRITES.calls:
            with contextlib.suppress(RuntimeError):
                spawn(_THREAD, self._cancel)

    def _cancel(self) -> None:
        if self._call is not None and not self._inherited():
            self._call.cancel()


class Transport:
    """One channel for each target, which is opened when it is needed. Calls that fail raise `StatusError`."""

    def __init__(self) -> None:
        self._settings: dict[str, ChannelSettings] = {}
        self._channels: dict[str | _Channel, _Channel] = {}
        """The current channels by their targets, and the retired ones by themselves."""
        self._closed = False
        self._inherited = False

    def obstacle(self) -> str:
        """Return why this process cannot make calls; empty if it can."""
        inheritance = forks.HOOK.inheritance
        return inheritance.value if inheritance is forks.Inheritance.DAMAGED else ""

    def check_usable(self) -> None:
        """Do nothing: any thread may use the transport."""

    def configure(self, target: str, settings: ChannelSettings) -> None:
        """Set the settings of a target. If they have changed, new calls get a new channel, and the others continue."""
        old, self._settings[target] = self._settings.get(target, settings), settings
        if old != settings and (channel := self._channels.pop(target, None)) is not None:
            self._channels[channel], channel.retired = channel, True
            self._release(channel, None)
            if self._closed:
                self.abandon()

    def call[Q: Message, A: Message](
        self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata
    ) -> A:
        """Make a unary call.

        Args:
            target: an endpoint that was passed to `configure`.
            rpc, request: the method and its message.
            seconds: time limit of the call.
            metadata: gRPC metadata of the call.
        """
        gate, call = gates.READS if rpc.repeatable else gates.WRITES, object()
        while True:
            channel, begun = None, time.monotonic()
            try:
                while not gate.admits(call):
                    time.sleep(POLL_SECONDS)
                channel = self._use(target, call)
                return parse(rpc, channel.call(rpc.path, request.SerializeToString(), seconds, metadata))
            except BaseException as error:
                if (failure := _as_status(error)) is None:
                    interrupts.release_locks(error)
                    raise
                if not (channel and channel.forking and rpc.repeatable):
                    raise failure from None
            finally:
                gate.calls.pop(call, None)
                # The traceback of the failure refers to this frame.
                failure = None
                self._release(channel, call)
            seconds = max(seconds - (time.monotonic() - begun), min(seconds, _RESEND_SECONDS))

    def read[Q: Message, A: Message](
        self, target: str, rpc: Rpc[Q, A], request: Q, seconds: float, metadata: Metadata
    ) -> Generator[A]:
        """Make a call whose response is a stream.

        Args:
            target: an endpoint that was passed to `configure`.
            rpc, request: the method and its message.
            seconds: time limit of the whole stream.
            metadata: gRPC metadata of the call.
        """
        data, deadline = request.SerializeToString(), time.monotonic() + seconds

        call, channel = object(), None

        def start() -> Any:
            nonlocal channel
            channel = self._use(target, call)
            return channel.grpc.unary_stream(rpc.path)(data, grpc_timeout(seconds), metadata)

        def run() -> None:
            responses.run()
            self._release(channel, call)

        responses = _Responses(start, lambda: self._inherited)
        try:
            spawn(_THREAD, run)
            while (response := responses.take(deadline)) is not None:
                yield parse(rpc, response)
        finally:
            # Wake the thread before entering any Python function, where a signal handler could raise an exception.
            responses.wanted = False
            responses.resume.put(None)
            responses.cancel_soon()

    def open[Q: Message, A: Message](
        self,
        target: str,
        rpc: Rpc[Q, A],
        metadata: Metadata,
        deliver: Callable[[BidiStream[Q, A], A | StatusError], None],
    ) -> BidiStream[Q, A]:
        """Open a bidirectional stream. The main thread must not call this.

        Args:
            target: an endpoint that was passed to `configure`.
            rpc, metadata, deliver: as for `BidiStream`.
        """
        call, channel = object(), None

        def receive(stream: BidiStream[Q, A], message: A | StatusError) -> None:
            deliver(stream, message)
            if isinstance(message, StatusError):
                self._release(channel, call)

        try:
            _enter(gates.READS, call)
            channel = self._use(target, call)
            return BidiStream(channel, rpc, metadata, receive)
        except ValueError as error:
            raise _as_status(error) or error from None
        finally:
            gates.READS.calls.pop(call, None)

    def close(self) -> None:
        """Close all channels. This cancels their calls."""
        self._closed = True
        _close(self._take_channels(), _CLOSE_SECONDS)

    def abandon(self) -> None:
        """Close all channels without waiting. A finalizer may call this."""
        self._closed = True
        _close(self._take_channels(), 0)

    def has_channels(self) -> bool:
        """Return whether any channel is open."""
        return bool(self._channels)

    def interrupt_streams(self) -> None:
        """Do nothing: closing a channel ends its streams."""

    def detach_channels(self) -> list[Callable[[], None]]:
        """Stop using the current channels before a fork, and return the functions that close them."""
        return [channel.detach() for channel in self._take_channels()]

    def disown(self) -> None:
        """Leave all channels to the parent process."""
        self._closed = self._inherited = True
        for channel in self._take_channels():
            channel.disown()

    def _take_channels(self) -> list[_Channel]:
        return [channel for key in tuple(self._channels) if (channel := self._channels.pop(key, None))]

    def _use(self, target: str, call: object) -> _Channel:
        """Return the channel of a target, and keep it open until `_release`."""
        while True:
            channel = self._channels.get(target) or self._open_channel(target)
            # In this order, either `configure` sees the call, or the call sees that the channel is retired.
            channel.calls.add(call)
            if not channel.retired:
                return channel
            self._release(channel, call)

    def _release(self, channel: _Channel | None, call: object) -> None:
        if channel is not None:
            channel.calls.discard(call)
            if channel.retired and not channel.calls and (idle := self._channels.pop(channel, None)):
                _close([idle], 0)

    def _open_channel(self, target: str) -> _Channel:
        self._check_open()
        new = _Channel(self._settings[target])
        channel = self._channels.setdefault(target, new)
        # Another thread may have opened a channel too, or closed the transport.
        if channel is not new:
            _close([new], 0)
        self._check_open()
        return channel

    def _check_open(self) -> None:
        if self._closed:
            self.abandon()
            raise channel_closed()


def _enter(gate: gates.Gate, call: object) -> None:
    while not gate.admits(call):
        time.sleep(POLL_SECONDS)


def _as_status(error: BaseException) -> StatusError | None:
    """Return the status that an exception of grpcio stands for; None: it is not one."""
    if isinstance(error, grpc.RpcError):
        return status(error.code(), error.details())
    # Another thread had closed the channel.
    if isinstance(error, ValueError) and str(error).startswith("Cannot invoke RPC"):
        return channel_closed()
    return None


def _close(channels: list[_Channel], seconds: float) -> None:
    """Close channels in another thread, and wait up to `seconds` for it. If it were interrupted, grpcio could hang."""
    closing, finished = [channel.close for channel in channels], Signal()

    def run() -> None:
        run_all(closing)
        finished.notify()

    # While the interpreter exits, threads do not start, and the system is about to close the connections.
    if closing and not sys.is_finalizing():
        with contextlib.suppress(RuntimeError):
            spawn(_THREAD, run)
            if seconds:
                finished.wait_for(lambda: not closing, time.monotonic() + seconds)
