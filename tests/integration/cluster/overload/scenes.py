"""The member of one row, with the connections of its load and of the client that makes the call."""

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Concatenate, Literal

from raftkv.admin.doctor.pages import MetricsPage
from raftkv.supervision.program import RAFTKV, Program
from tests.integration.cluster.http_pages import get
from tests.integration.cluster.overload.connections import Call, Connection, connect
from tests.integration.cluster.overload.limited_members import MIB
from tests.integration.cluster.store_files import flush
from tests.support.programs.processes import STABLE_LEADER, START_SECONDS, Cluster
from tests.support.users import set_up

SAFE_LIMIT_MIB = 192
"""The lowest memory limit within which a member promises to stay."""
_ANY_PINGS = ("--grpc-keepalive-min-time", "0s")
"""Flags that let a test find out with a ping whether its requests have arrived."""


@dataclass(frozen=True)
class Member:
    """The set-up of the member under load."""

    limit_mib: int
    has_peer: bool = False
    """Whether there is a second voter. It has no memory limit."""
    state: Literal["serving", "starting", "catching-up"] = "serving"
    """A member stays in the last two states until its peer starts."""
    has_users: bool = False
    open_files: int | None = None
    flags: tuple[str, ...] = STABLE_LEADER


class Scene:
    """What the steps of a row share."""

    def __init__(self, cluster: Cluster, client: Connection, opened: contextlib.AsyncExitStack) -> None:
        self.member, self.peer = cluster.members[0], cluster.members[-1]
        self.client = client
        """The connection that makes the row's call."""
        self.load: list[Connection] = []
        self.watch: Call | None = None
        """The stream of the client's watchers."""
        self._opened = opened

    async def connect(self, endpoint: str = "", *, read: bool = True) -> Connection:
        """Return a new connection that is not part of the load, by default to the member."""
        return await self._opened.enter_async_context(connect(endpoint or self.member.endpoint, read=read))

    async def add_load(self, connections: int) -> list[Connection]:
        """Return new connections that are part of the load."""
        added = [await self.connect() for _ in range(connections)]
        self.load += added
        return added

    async def renew_client(self) -> None:
        self.client = await self.connect()

    async def open_watch(self, *, read: bool) -> Call:
        self.watch = await self.client.begin("Watch/Watch", b"", end=False, read=read)
        return self.watch

    def load_calls(self) -> list[Call]:
        return [call for connection in self.load for call in connection.calls]

    def metrics(self) -> MetricsPage:
        status, text = get(self.member, "/metrics")
        assert status == 200, text
        return MetricsPage(text)

    def free_bytes(self) -> int:
        """Return the unused part of the budget."""
        page = self.metrics()
        return int(page.total("raftkv_memory_budget_bytes") - page.total("raftkv_memory_used_bytes"))


type Step = Callable[[Scene], Coroutine[Any, Any, None]]


def step[**P](function: Callable[Concatenate[Scene, P], Coroutine[Any, Any, None]]) -> Callable[P, Step]:
    """Let a row give a function all its arguments except the scene."""

    @functools.wraps(function)
    def bind(*arguments: P.args, **options: P.kwargs) -> Step:
        return lambda scene: function(scene, *arguments, **options)

    return bind


async def until(condition: Callable[[], object], what: str) -> None:
    """Poll a condition slowly enough that it may read the member's metrics."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + START_SECONDS
    while not condition():
        assert clock() < deadline, f"still not true after {START_SECONDS:g} s: {what}"
        await asyncio.sleep(0.1)


@contextlib.asynccontextmanager
async def running(directory: Path, setup: Member) -> AsyncIterator[Scene]:
    """Run a member. At the end, check that it has stayed within its memory limit."""
    program = RAFTKV
    if setup.open_files:
        program = Program(["sh", "-c", f'ulimit -n {setup.open_files} && exec "$@"', "sh", *RAFTKV.command])
    with Cluster(directory, 2 if setup.has_peer else 1, *_ANY_PINGS, *setup.flags, program=program) as cluster:
        member = cluster.members[0]
        member.set_flag("--memory-limit-bytes", str(setup.limit_mib * MIB))
        _start(cluster, setup)
        async with contextlib.AsyncExitStack() as opened:
            client = await opened.enter_async_context(connect(member.endpoint))
            await client.ping()
            yield Scene(cluster, client, opened)
        if setup.limit_mib >= SAFE_LIMIT_MIB:
            assert member.peak_resident_bytes() < setup.limit_mib * MIB


def _start(cluster: Cluster, setup: Member) -> None:
    member = cluster.members[0]
    if setup.state == "starting":
        member.start()
        member.wait_listening()
        return
    cluster.start()
    if setup.has_users:
        with member.client() as client:
            set_up(client)
    if setup.state == "catching-up":
        flush(member)
        cluster.kill()
        member.start()
        member.wait_started()
