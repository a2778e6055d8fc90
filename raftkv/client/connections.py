"""Connections to the endpoints of a cluster, and the calls made over them."""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Generic, TypeVar

import grpc.aio
from grpc import ChannelConnectivity as State

from raftkv import errors
from raftkv.client import requests as req
from raftkv.client.errors import ClientError, OutcomeUnknown, Unavailable, classify
from raftkv.client.failover import PAUSE_SECONDS, Attempts, Rotation
from raftkv.client.login import LOGIN_RETRIES, Login, metadata
from raftkv.client.requests import A, Q
from raftkv.client.tls import ClientTls
from raftkv.pb import rpc_pb2
from raftkv.status import Code

T = TypeVar("T")


class Connections:
    """One channel per endpoint used. `raftkv.client.failover` decides which endpoint a call goes to.

    Belongs to the event loop that runs when it is first used.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] = "localhost:2379",
        *,
        timeout: float = 5.0,
        dial_timeout: float = 2.0,
        user: str = "",
        password: str = "",
        token: str = "",
        tls: ClientTls | None = None,
    ) -> None:
        """Create a client, which connects when it is first used.

        endpoints: host:port, http:// or https:// URLs, comma-separated or several. With `tls`, host:port means https.
        timeout: seconds for a whole call.
        dial_timeout: seconds to find an endpoint that can be reached, divided equally among the endpoints.
        user, password: the client logs in when needed, and again when its token expires.
        token: a token issued elsewhere, such as a JSON Web Token, to use instead of a user.

        Raises:
            ValueError: an endpoint is not valid.
        """
        self._tls = tls
        self._rotation = Rotation(req.targets(endpoints, tls=tls is not None))
        self.timeout = timeout
        self._dial_timeout = dial_timeout
        self._channels: dict[str, grpc.aio.Channel] = {}
        credentials = rpc_pb2.AuthenticateRequest(name=user, password=password)

        async def authenticate() -> str:
            return (await self._call(req.AUTHENTICATE, credentials, self.timeout, None, "")).token

        self._login = Login(user, authenticate, token)

    async def close(self) -> None:
        """Close all connections. Calls in progress are cancelled."""
        channels, self._channels = list(self._channels.values()), {}
        for channel in channels:
            await channel.close(None)

    async def call(
        self, rpc: req.Rpc[Q, A], request: Q, *, timeout: float | None = None, endpoint: str | None = None
    ) -> A:
        """Make any unary call; with `endpoint`, only to that one."""
        only = req.target(endpoint, tls=self._tls is not None) if endpoint else None
        seconds = self.timeout if timeout is None else timeout
        retries = 0
        while True:
            token = await self._login.token()
            try:
                return await self._call(rpc, request, seconds, only, token)
            except ClientError as error:
                # A request whose token was rejected was not carried out, so even a write may be sent again.
                if retries == LOGIN_RETRIES or not self._login.rejected(token, error):
                    raise
                retries += 1

    async def _call(self, rpc: req.Rpc[Q, A], request: Q, timeout: float, only: str | None, token: str) -> A:
        attempts = Attempts(
            self._rotation, only, read=rpc.read, now=time.monotonic(), timeout=timeout, dial_timeout=self._dial_timeout
        )
        while True:
            target, channel = await self._connect(attempts)
            method = channel.unary_unary(rpc.path, rpc.request.SerializeToString, rpc.response.FromString)
            seconds = attempts.call_seconds(time.monotonic())
            try:
                response: A | None = await method(request, timeout=seconds, metadata=metadata(token, leader=rpc.leader))
                if response is not None:
                    return response
                # grpc.aio returns None for the status OK without a message that it can parse.
                failed = Code.UNAVAILABLE, f"the response of {target} is missing or damaged"
            except grpc.aio.AioRpcError as error:
                failed = status(error)
            await asyncio.sleep(attempts.call_failed(target, *failed, time.monotonic()))

    async def _connect(self, attempts: Attempts | None = None) -> tuple[str, grpc.aio.Channel]:
        """Return an endpoint that can be reached, and a ready channel to it.

        Raises:
            NotConnected: no endpoint could be reached within the dial timeout.
        """
        if attempts is None:
            attempts = Attempts(
                self._rotation, read=True, now=time.monotonic(), timeout=self.timeout, dial_timeout=self._dial_timeout
            )
        while True:
            target = attempts.target
            channel = await self._ready_channel(target, attempts.connect_seconds(time.monotonic()))
            if channel is not None:
                return target, channel
            await asyncio.sleep(attempts.connect_failed(target, time.monotonic()))

    async def _ready_channel(self, target: str, seconds: float) -> grpc.aio.Channel | None:
        """Connect to `target`; return None if that fails or takes longer than `seconds`."""
        channel = None
        # UsageError: another call gave up on this channel and closed it.
        with contextlib.suppress(OSError, grpc.aio.UsageError):
            async with asyncio.timeout(seconds):
                channel = await self._channel(target)
                while (state := channel.get_state(try_to_connect=True)) is not State.TRANSIENT_FAILURE:
                    if state is State.READY:
                        return channel
                    await channel.wait_for_state_change(state)
        # The files, or the certificate of an unverified server, may have changed by the next attempt: read them again.
        if channel is not None and target.startswith(req.HTTPS) and self._channels.get(target) is channel:
            del self._channels[target]
            await channel.close(None)
        return None

    async def _channel(self, target: str) -> grpc.aio.Channel:
        channel = self._channels.get(target)
        if channel is not None:
            return channel
        if not target.startswith(req.HTTPS):
            channel = self._channels[target] = grpc.aio.insecure_channel(target, options=list(req.CHANNEL_OPTIONS))
            return channel
        created = await (self._tls or ClientTls()).channel(target.removeprefix(req.HTTPS))
        # Another call may have created one in the meantime.
        channel = self._channels.setdefault(target, created)
        if channel is not created:
            await created.close(None)
        return channel


class Stream(Generic[Q, A]):
    """A bidirectional stream to one endpoint at a time. It is closed until `open`, and again after any error."""

    def __init__(self, connections: Connections, path: str, request: type[Q], response: type[A]) -> None:
        self._connections = connections
        self._path = path
        self._request = request
        self._response = response
        self._call: grpc.aio.StreamStreamCall[Q, A] | None = None
        self._token = ""
        self.target = ""
        """Endpoint of the stream that was opened last."""

    @property
    def is_open(self) -> bool:
        return self._call is not None

    async def open(self) -> None:
        """Open the stream at any endpoint that can be reached.

        Raises:
            NotConnected: no endpoint could be reached within the dial timeout.
            ClientError: logging in failed.
        """
        self._token = await self._connections._login.token()
        self.target, channel = await self._connections._connect()
        method = channel.stream_stream(self._path, self._request.SerializeToString, self._response.FromString)
        self._call = method(None, metadata=metadata(self._token, leader=True))

    async def send(self, request: Q) -> None:
        """Send a message.

        Raises:
            ClientError: the stream has ended.
        """
        await self._guard(self._opened().write(request))

    async def receive(self) -> A:
        """Wait for the next message.

        Raises:
            ClientError: the stream ends.
        """
        response = await self._guard(self._opened().read())
        if isinstance(response, self._response):
            return response
        self.close()
        raise Unavailable(Code.UNAVAILABLE, "the server ended the stream")

    def _opened(self) -> "grpc.aio.StreamStreamCall[Q, A]":
        if self._call is None:
            raise Unavailable(Code.CANCELED, "the stream was closed")
        return self._call

    async def _guard(self, operation: Awaitable[T]) -> T:
        """Wait for an operation on the stream, and close the stream if it fails."""
        try:
            return await operation
        except grpc.aio.AioRpcError as error:
            self.close()
            raise read_error(error) from error
        except asyncio.InvalidStateError as error:
            self.close()
            raise Unavailable(Code.UNAVAILABLE, "the stream has ended") from error
        except asyncio.CancelledError:
            task = asyncio.current_task()
            # When another task closes the stream, gRPC raises this although nobody cancelled the current task.
            if not self.is_open and task is not None and not task.cancelling():
                raise Unavailable(Code.CANCELED, "the stream was closed") from None
            self.close()
            raise

    def token_rejected(self, error: ClientError) -> bool:
        """Return whether the stream ended because its token is no longer valid; `open` then gets another one."""
        return self._connections._login.rejected(self._token, error)

    def leave(self) -> None:
        """Close the stream, and let the next call go to another endpoint first."""
        self.close()
        self._connections._rotation.leave(self.target)

    def close(self) -> None:
        """Cancel the stream, if it is open."""
        if self._call is not None:
            self._call.cancel()
            self._call = None


async def repeat(operation: Callable[[], Awaitable[T]]) -> T:
    """Repeat an operation until there is a definite response. It must be idempotent and have a time limit."""
    while True:
        try:
            return await operation()
        except (Unavailable, OutcomeUnknown, errors.NoLeader):
            await asyncio.sleep(PAUSE_SECONDS)


def status(error: grpc.aio.AioRpcError) -> tuple[Code, str]:
    """Return the code and message that a call ended with."""
    return Code(error.code().value[0]), error.details() or ""


def read_error(error: grpc.aio.AioRpcError) -> ClientError:
    """Return the error to raise for a call that only reads, or that can be repeated without harm."""
    return classify(*status(error), read=True)
