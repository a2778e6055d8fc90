"""Fixtures that run a test with both clients."""

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from raftkv.client import Client, Namespace
from tests.support.blocking import EventLoop
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve


@pytest.fixture(params=["sync", "aio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Client]]:
    """Create a `Client`, or an `AsyncClient` that looks like one. It has a long timeout, and is closed afterwards."""
    with contextlib.ExitStack() as stack:
        kind: Callable[..., Client] = Client
        if request.param == "aio":
            loop = EventLoop()
            stack.callback(loop.stop)
            kind = loop.client

        def create(*endpoints: Any, **options: Any) -> Client:
            return stack.enter_context(kind(*endpoints, **{"timeout": CALL_SECONDS} | options))

        yield create


@pytest.fixture(scope="module")
def kind(request: pytest.FixtureRequest) -> str:
    """The server to test against: raftkv, and also etcd for a test with `ALSO_ON_ETCD`."""
    return getattr(request, "param", "raftkv")


@pytest.fixture(scope="module")
def live(kind: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoint of a member that the tests of a module share."""
    with serve(kind, tmp_path_factory.mktemp("server")) as endpoint:
        yield endpoint


@pytest.fixture
def prefix(request: pytest.FixtureRequest) -> str:
    """A prefix for this test alone."""
    return re.sub(r"\W", "-", request.node.name) + "/"


@pytest.fixture
def client(connect: Callable[..., Client], live: str) -> Client:
    """A client of `live`."""
    return connect(live)


@pytest.fixture
def keys(client: Client, prefix: str) -> Namespace[bytes]:
    """An empty namespace of `client`."""
    return client.namespace(prefix)
