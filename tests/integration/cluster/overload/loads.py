"""The loads of the rows, and the events that end a wait. A load stays until its row ends."""

import asyncio
import signal
from collections.abc import Callable

import pytest
from google.protobuf.message import Message

from raftkv.pb import rpc_pb2 as pb
from tests.integration.cluster.overload.calls import each, put, put_long_keys, watch_long_keys, watch_response
from tests.integration.cluster.overload.connections import Call, CallFailed, Connection
from tests.integration.cluster.overload.limited_members import ALL, MIB, fill
from tests.integration.cluster.overload.outcomes import metric_is
from tests.integration.cluster.overload.scenes import Scene, Step, step, until


@step
async def stored(scene: Scene, keys: int, value_bytes: int) -> None:
    await asyncio.to_thread(fill, scene.member, keys, value_bytes)


@step
async def full_index(scene: Scene) -> None:
    limit = int(scene.metrics().total("raftkv_index_limit_bytes"))
    # A fast machine finishes all puts between two ticks, and the member measures its index only at a tick.
    measured = metric_is("raftkv_index_bytes", at_least=3 * limit // 2)
    with pytest.raises(CallFailed, match="database space exceeded"):
        await each(put_long_keys(2 * limit), measured, put())(scene)


@step
async def full_budget(scene: Scene) -> None:
    """Use up the budget with the watchers of several clients. They read, so the member has no reason to evict them."""
    connections = await scene.add_load(8)

    async def add_watcher(connection: Connection, key_bytes: int) -> Call:
        key = b"w/%d/%d" % (connections.index(connection), len(connection.calls)) + bytes(key_bytes)
        return await connection.begin("Watch/Watch", pb.WatchRequest(create_request={"key": key}))

    # The cost of a watcher is not documented, so each round asks for only a part of what is free.
    while (free := scene.free_bytes()) > MIB // 2:
        for connection in connections:
            await watch_response(await add_watcher(connection, min(free // 40, MIB // 2)))
    # These do not all fit. The others take whatever the member frees during their wait.
    for connection in 8 * connections:
        await add_watcher(connection, 8000)
    await until(lambda: scene.free_bytes() < MIB // 16, "the budget is used up")


@step
async def watchers_of_one_connection(scene: Scene) -> None:
    """Create watchers until the member rejects one. The client then gets another connection."""
    with pytest.raises(CallFailed, match="the watcher was canceled"):
        await watch_long_keys(2 * scene.free_bytes())(scene)
    scene.load.append(scene.client)
    await scene.renew_client()


@step
async def _flood(
    scene: Scene,
    /,
    method: str,
    request: Callable[[int], Message | bytes],
    connections: int,
    calls: int,
    **options: bool,
) -> None:
    """Start numbered requests, `calls` on each of some new connections. Return when the member has received them."""

    async def send(connection: Connection, first: int) -> None:
        for number in range(first, first + calls):
            await connection.begin(method, request(number), **options)
        await connection.ping()

    added = await scene.add_load(connections)
    await asyncio.gather(*(send(connection, index * calls) for index, connection in enumerate(added)))


def puts(value_bytes: int, *, connections: int, calls: int) -> Step:
    return _flood("KV/Put", lambda n: pb.PutRequest(key=b"k/%d" % n, value=bytes(value_bytes)), connections, calls)


def deletions(key_bytes: int, *, connections: int, calls: int) -> Step:
    return _flood("KV/DeleteRange", lambda _: pb.DeleteRangeRequest(key=b"x" * key_bytes), connections, calls)


def lists(method: str = "KV/Range", *, connections: int, calls: int, read: bool) -> Step:
    """List all keys. The requests differ, so that they cannot share a response."""
    return _flood(method, lambda n: pb.RangeRequest(**ALL, limit=10**6 + n), connections, calls, read=read)


@step
async def lists_of_stalled_connection(scene: Scene, method: str, *, calls: int) -> None:
    """Like `lists`, on one connection whose own window is used up. Only a shortage for others evicts such a load.

    Streams whose windows are used up would be reset after a few seconds, for the sake of the connection's other calls.
    """
    connection = await scene.connect(read=False)
    scene.load.append(connection)
    for number in range(calls):
        await connection.begin(method, pb.RangeRequest(**ALL, limit=10**6 + number))
    await connection.ping()


def unfinished(method: str, *, connections: int, calls: int, sent_bytes: int = 0) -> Step:
    """Start calls whose first request is missing, or lacks its last byte."""
    body = (sent_bytes + 1).to_bytes(5) + bytes(sent_bytes) if sent_bytes else b""
    return _flood(method, lambda _: body, connections, calls, end=False)


def unread_watchers(*, connections: int, calls: int) -> Step:
    """Watch the history of each `stored` key on a stream of its own."""

    def request(number: int) -> Message:
        return pb.WatchRequest(create_request={"key": b"k/%029d" % number, "start_revision": 1})

    return _flood("Watch/Watch", request, connections, calls, read=False)


def long_reads(calls: int) -> Step:
    """Start transactions with small responses, each of which sorts all keys a hundred times."""
    sort = pb.RequestOp(request_range=pb.RangeRequest(**ALL, limit=1, sort_target="VALUE", sort_order="DESCEND"))
    return _flood("KV/Txn", lambda _: pb.TxnRequest(success=100 * [sort]), 1, calls)


def wrong_passwords(*, connections: int, calls: int) -> Step:
    return _flood(
        "Auth/Authenticate", lambda n: pb.AuthenticateRequest(name="root", password=str(n)), connections, calls
    )


def idle_connections(count: int) -> Step:
    return unfinished("", connections=count, calls=0)


@step
async def responses_arrive(scene: Scene, count: int) -> None:
    """Wait until `count` of the load's calls have received the beginning of a response."""
    await until(lambda: sum(call.answered for call in scene.load_calls()) >= count, "the responses have begun")


@step
async def own_unread_list(scene: Scene) -> None:
    """Leave a response unread on the client's own connection."""
    call = await scene.client.begin("KV/Range", pb.RangeRequest(**ALL), read=False)
    await scene.client.until(lambda: call.answered)


@step
async def own_cancelled_calls(scene: Scene, count: int) -> None:
    """Start and cancel calls on the client's own connection."""
    for _ in range(count):
        await (await scene.client.begin("KV/Range", pb.RangeRequest(**ALL))).cancel()


@step
async def load_leaves(scene: Scene) -> None:
    for connection in scene.load:
        connection.writer.transport.abort()


@step
async def alarm_ends(scene: Scene) -> None:
    with scene.member.client() as client:
        await until(lambda: not client.admin.alarms(), "the alarm has ended")


@step
async def member_stops(scene: Scene) -> None:
    await asyncio.to_thread(scene.member.stop)


@step
async def peer_starts(scene: Scene) -> None:
    scene.peer.start()


@step
async def peer_pauses(scene: Scene) -> None:
    scene.peer.pause()


@step
async def peer_resumes(scene: Scene) -> None:
    scene.peer.signal(signal.SIGCONT)
