"""Runs the whole asynchronous client in virtual time, with a transport that the test controls."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any
from unittest import mock

import pytest

from raftkv.client import AsyncClient, rpcs
from raftkv.client._async.transport import Transport
from raftkv.client._core.channels import ChannelSettings
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code, StatusError

ENDPOINTS = ("a:1", "b:1", "c:1")


class FakeStream:
    """A stream that records its requests."""

    def __init__(self, target: str, token: str, deliver: Callable[[Any, Any], None], serve: Serve) -> None:
        self.target = target
        self.token = token
        self.requests: list[Any] = []
        self.closed = False
        self.retired = False
        self._deliver = deliver
        self._serve = serve

    def send(self, request: Any) -> None:
        self.requests.append(request)
        self._serve(self, request)

    def close(self) -> None:
        self.closed = True

    def respond(self, response: Any) -> None:
        if not self.closed:
            self._deliver(self, response)

    def end(self, code: Code = Code.UNAVAILABLE, message: str = "Socket closed") -> None:
        """End the stream with a status."""
        self.respond(StatusError(code, message))
        self.close()


type Serve = Callable[[FakeStream, Any], None]


class FakeTransport(Transport):
    """Answers probes, logins and requests for the status. Subclasses answer other requests."""

    def __init__(self) -> None:
        super().__init__()
        self.streams: list[FakeStream] = []
        self.frozen: set[str] = set()
        """Targets whose calls run out of time."""
        self.version = "3.7.0"
        self.logins = 0
        """Number of tokens issued. Each token is its number."""
        self.login_error: StatusError | None = None
        self.calls: list[Any] = []
        """The requests of all unary calls that were answered."""

    @property
    def stream(self) -> FakeStream:
        """The newest stream."""
        return self.streams[-1]

    def configure(self, target: str, settings: ChannelSettings) -> None:
        old, self._settings[target] = self._settings.get(target, settings), settings
        if old != settings:
            self.reconnected(target)

    def reconnected(self, target: str) -> None:
        """Handle the replacement of a connection."""
        for stream in self.streams:
            stream.retired |= stream.target == target

    async def call(self, target: str, rpc: Any, request: Any, seconds: float, *_: Any) -> Any:
        if target in self.frozen:
            await asyncio.sleep(seconds)
            raise StatusError(Code.DEADLINE_EXCEEDED, "Deadline Exceeded")
        self.calls.append(request)
        if rpc.path == rpcs.AUTHENTICATE.path:
            if self.login_error is not None:
                raise self.login_error
            self.logins += 1
            return pb.AuthenticateResponse(token=str(self.logins))
        if rpc.path == rpcs.STATUS.path:
            return pb.StatusResponse(version=self.version)
        return await self.answer(request) or rpc.response()

    def open(self, target: str, rpc: Any, metadata: Any, deliver: Any) -> Any:
        self.streams.append(FakeStream(target, dict(metadata).get("token", ""), deliver, self.serve))
        return self.stream

    async def answer(self, request: Any) -> Any:
        """Return the response to a unary call; None: an empty one."""

    def serve(self, stream: FakeStream, request: Any) -> None:
        """Handle a request on a stream."""


@asynccontextmanager
async def client_of(transport: FakeTransport, **options: Any) -> AsyncIterator[AsyncClient]:
    """Yield a client of `transport`, and check that closing it leaves no stream and no task."""
    with (
        mock.patch("time.monotonic", asyncio.get_running_loop().time),
        mock.patch("raftkv.client._async.connections.Transport", return_value=transport),
    ):
        options.setdefault("endpoints", ENDPOINTS)
        async with asyncio.timeout(3600), AsyncClient(**options) as client:
            yield client
    assert all(stream.closed for stream in transport.streams)
    assert len(asyncio.all_tasks()) == 1


as_ann = pytest.mark.parametrize("options", [{"user": "ann", "password": "secret"}], ids=["ann"])
"""Makes the fixture `client` log in."""


def now() -> float:
    return asyncio.get_running_loop().time()


async def settle() -> None:
    """Let all tasks run until they wait."""
    await asyncio.sleep(1e-6)


def events(watch_id: int, *revisions: int, header: int = 0, size: int = 0, fragment: bool = False) -> pb.WatchResponse:
    """Return a response with one put of `size` bytes for each revision. Without revisions, it reports progress."""
    kvs = [kv_pb2.KeyValue(key=b"k", value=bytes(size), mod_revision=revision) for revision in revisions]
    return pb.WatchResponse(
        header=pb.ResponseHeader(revision=header or max(revisions)),
        watch_id=watch_id,
        fragment=fragment,
        events=[kv_pb2.Event(kv=kv) for kv in kvs],
    )
