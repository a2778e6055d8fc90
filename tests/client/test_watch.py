"""Watches of the clients: events, errors, and resumption after a disconnect."""

import asyncio
import contextlib
import pickle
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from raftkv import errors
from raftkv.client import AsyncClient, Client, NotConnected, Refused, Watch, WatchCompacted
from raftkv.client.watch import ResumePoint
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.status import Code
from tests.support.faulty import refusing
from tests.support.processes import cluster
from tests.support.servers import KINDS, serve


@pytest.fixture(scope="module", params=KINDS)
def live(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serve(request.param, tmp_path_factory.mktemp("server")) as endpoint:
        yield endpoint


def values(watch: Watch, count: int) -> list[bytes]:
    found: list[bytes] = []
    while len(found) < count:
        found += [event.kv.value for event in next(watch).events]
    return found


def test_events_contain_the_previous_values(live: str) -> None:
    with Client(live) as client, client.watch("c/", prefix=True, prev_kv=True) as watch:
        watch.ready()
        client.put("c/1", "a")
        client.put("c/1", "b")
        client.put("elsewhere", "x")
        revision = client.delete("c/1").header.revision
        events = [next(watch).events[0] for _ in range(3)]
        assert [event.type for event in events] == [kv_pb2.Event.PUT, kv_pb2.Event.PUT, kv_pb2.Event.DELETE]
        assert [event.prev_kv.value for event in events] == [b"", b"a", b"b"]
        assert watch.next_revision == revision + 1


def test_a_watch_from_an_old_revision_with_filters(live: str) -> None:
    with Client(live) as client:
        first = client.put("p", "1").header.revision
        client.delete("p")
        client.put("p", "2")
        with client.watch("p", start_revision=first) as watch:
            assert values(watch, 3) == [b"1", b"", b"2"]
        with client.watch("p", start_revision=first, deletes=False) as watch:
            assert values(watch, 2) == [b"1", b"2"]
        with client.watch("p", start_revision=first, puts=False) as watch:
            assert values(watch, 1) == [b""]


def test_progress_can_be_requested(live: str) -> None:
    with Client(live) as client, client.watch("progress") as watch:
        watch.ready()
        revision = client.put("elsewhere", "").header.revision
        watch.request_progress()
        answer = next(watch)
        assert (len(answer.events), answer.header.revision) == (0, revision)
        assert watch.next_revision == revision + 1


def test_a_watch_of_compacted_history_raises_watch_compacted(live: str) -> None:
    with Client(live) as client:
        first = client.put("old", "1").header.revision
        last = client.put("old", "2").header.revision
        client.compact(last)
        with client.watch("old", start_revision=first) as watch:
            with pytest.raises(WatchCompacted) as caught:
                next(watch)
            assert caught.value.compact_revision == last
            assert isinstance(caught.value, errors.Compacted)
            assert next(watch, None) is None
        with client.watch("old", start_revision=last) as watch:
            assert values(watch, 1) == [b"2"]
        assert pickle.loads(pickle.dumps(caught.value)).compact_revision == last


def test_a_refused_watch_raises_the_reason(live: str) -> None:
    with Client(live) as client, client.watch("b", "a") as watch, pytest.raises(Refused, match="range is empty"):
        next(watch)


def test_closing_a_watch_ends_a_waiting_thread(live: str) -> None:
    with Client(live) as client:
        watch = client.watch("nothing")
        watch.ready()
        ended = threading.Event()

        def wait() -> None:
            assert list(watch) == []
            ended.set()

        waiting = threading.Thread(target=wait)
        waiting.start()
        watch.close()
        assert ended.wait(10)
        waiting.join()


@pytest.mark.parametrize("closed", ["watch", "watch and client"])
def test_closing_ends_a_thread_that_looks_for_another_server(closed: str) -> None:
    created = pb.WatchResponse(header=pb.ResponseHeader(revision=5), created=True)
    with (
        ThreadPoolExecutor(1) as thread,
        socket.create_server(("127.0.0.1", 0)) as silent,
        Scripted(created) as server,
        Client([server.endpoint, f"127.0.0.1:{silent.getsockname()[1]}"]) as client,
    ):
        silent.settimeout(90)
        watch = client.watch("k")
        watch.ready()
        waiting = thread.submit(list, watch)
        server.stop()
        silent.accept()[0].close()
        watch.close()
        if closed == "watch and client":
            client.close()
        assert waiting.result(30) == []


def test_a_cancelled_wait_loses_no_event(live: str) -> None:
    async def run() -> None:
        async with AsyncClient(live) as client, client.watch("cancelled") as watch:
            await watch.ready()
            received: list[bytes] = []
            for number in range(20):
                await client.put("cancelled", str(number))
                try:
                    async with asyncio.timeout(0.001 * (number % 4)):
                        received += [event.kv.value for event in (await anext(watch)).events]
                except TimeoutError:
                    continue
            while len(received) < 20:
                received += [event.kv.value for event in (await anext(watch)).events]
            assert received == [b"%d" % number for number in range(20)]

    asyncio.run(run())


def test_a_watch_raises_not_connected_without_a_cluster() -> None:
    with refusing() as endpoint, Client(endpoint, dial_timeout=0.3) as client:
        with client.watch("k") as watch, pytest.raises(NotConnected):
            watch.ready()
        with pytest.raises(ValueError, match="revision"):
            client.watch("k", start_revision=-1)


def test_a_watch_delivers_each_event_once_while_its_member_is_killed(tmp_path: Path) -> None:
    """The member is killed twice."""
    with cluster(tmp_path, 1) as members, Client(members.endpoints) as client, client.watch("k") as watch:
        watch.ready()
        received: list[bytes] = []
        for number in range(20):
            if number % 8 == 7:
                members.members[0].kill()
                members.members[0].start()
                members.wait_ready(members.members[0])
            client.put("k", str(number))
            if number % 3 == 0:
                received += values(watch, 1)
        received += values(watch, 20 - len(received))
        assert received == [b"%d" % number for number in range(20)]


# ResumePoint, without a server


def response(*revisions: int, fragment: bool = False, header: int = 99) -> pb.WatchResponse:
    events = [kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", mod_revision=revision)) for revision in revisions]
    return pb.WatchResponse(header=pb.ResponseHeader(revision=header), fragment=fragment, events=events)


def revisions(received: pb.WatchResponse | None) -> list[int]:
    return [] if received is None else [event.kv.mod_revision for event in received.events]


FULL = "rpc error: code = ResourceExhausted desc = no room"


class Scripted:
    """A server that sends the same responses to every Watch call, and counts the calls."""

    def __init__(self, *answers: pb.WatchResponse, code: grpc.StatusCode | None = None) -> None:
        self._answers = answers
        self._code = code
        self.calls = 0
        self._server = grpc.server(ThreadPoolExecutor(4))
        handler = grpc.stream_stream_rpc_method_handler(
            self._watch, pb.WatchRequest.FromString, pb.WatchResponse.SerializeToString
        )
        self._server.add_generic_rpc_handlers(
            (grpc.method_handlers_generic_handler("etcdserverpb.Watch", {"Watch": handler}),)
        )
        self.endpoint = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def _watch(self, requests: Iterator[pb.WatchRequest], context: grpc.ServicerContext) -> Iterator[pb.WatchResponse]:
        next(requests)
        self.calls += 1
        if self.calls > 5:
            context.abort(grpc.StatusCode.PERMISSION_DENIED, "called too often")
        yield from self._answers
        if self._code is not None:
            context.abort(self._code, "no room")
        next(requests, None)

    def __enter__(self) -> "Scripted":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._server.stop(None).wait()


def full(by: str) -> Scripted:
    if by == "status":
        return Scripted(code=grpc.StatusCode.RESOURCE_EXHAUSTED)
    return Scripted(pb.WatchResponse(created=True, canceled=True, watch_id=-1, cancel_reason=FULL))


@pytest.mark.parametrize("by", ["answer", "status"])
def test_a_watch_moves_to_another_server_if_one_is_full(by: str) -> None:
    header = pb.ResponseHeader(revision=5)
    event = kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", mod_revision=6))
    received = (pb.WatchResponse(header=header, created=True), pb.WatchResponse(header=header, events=[event]))
    with full(by) as one, full(by) as two, Scripted(*received) as free:
        with Client([one.endpoint, two.endpoint, free.endpoint]) as client, client.watch("k") as watch:
            assert next(watch).events[0].kv.mod_revision == 6
        assert (one.calls, two.calls, free.calls) == (1, 1, 1)


@pytest.mark.parametrize("by", ["answer", "status"])
@pytest.mark.parametrize("count", [1, 2])
def test_a_watch_fails_if_every_server_is_full(by: str, count: int) -> None:
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(full(by)) for _ in range(count)]
        with Client([server.endpoint for server in servers]) as client, client.watch("k") as watch:
            with pytest.raises(Refused, match=r"^no room$") as caught:
                watch.ready()
            assert caught.value.code is Code.RESOURCE_EXHAUSTED
            assert next(watch, None) is None
        assert [server.calls for server in servers] == [1] * count


def test_a_watch_that_exceeds_a_limit_after_it_was_created_fails() -> None:
    """For example, a response too large for this client: another server would send the same."""
    created = pb.WatchResponse(header=pb.ResponseHeader(revision=5), created=True)
    with (
        Scripted(created, code=grpc.StatusCode.RESOURCE_EXHAUSTED) as one,
        Scripted(created, code=grpc.StatusCode.RESOURCE_EXHAUSTED) as two,
    ):
        with (
            Client([one.endpoint, two.endpoint]) as client,
            client.watch("k") as watch,
            pytest.raises(Refused, match="no room"),
        ):
            next(watch)
        assert one.calls + two.calls == 1


def test_closing_a_watch_ends_a_thread_that_waits_for_a_connection() -> None:
    created = pb.WatchResponse(header=pb.ResponseHeader(revision=5), created=True)
    with Scripted(created) as server, Client(server.endpoint, dial_timeout=0.3) as client, client.watch("k") as watch:
        watch.ready()
        connections = client._async
        connect = connections._connect
        connecting, ended = threading.Event(), threading.Event()

        async def observed() -> tuple[str, grpc.aio.Channel]:
            connecting.set()
            return await connect()

        def wait() -> None:
            assert next(watch, None) is None
            ended.set()

        connections._connect = observed  # type: ignore[method-assign]
        threading.Thread(target=wait, daemon=True).start()
        server.stop()
        assert connecting.wait(30)
        watch.close()
        assert ended.wait(30)


def test_a_watch_closed_while_it_connects_creates_no_watcher() -> None:
    async def main() -> None:
        async with AsyncClient(server.endpoint) as client:
            watch = client.watch("k")
            connect = client._connect

            async def close_and_connect() -> tuple[str, grpc.aio.Channel]:
                await watch.close()
                return await connect()

            client._connect = close_and_connect  # type: ignore[method-assign]
            assert await anext(watch, None) is None
            assert not server.calls

    with Scripted(pb.WatchResponse(created=True)) as server:
        asyncio.run(main())


def test_repeated_events_are_dropped() -> None:
    point = ResumePoint(pb.WatchCreateRequest(key=b"k", start_revision=5))
    assert revisions(point.take(response(5, 6, 6))) == [5, 6, 6]
    assert point.request().create_request.start_revision == 7
    assert point.take(response(5, 6)) is None
    assert revisions(point.take(response(6, 7))) == [7]


def test_fragments_of_a_revision_are_delivered_together() -> None:
    point = ResumePoint(pb.WatchCreateRequest(key=b"k", start_revision=5))
    assert point.take(response(5, 6, fragment=True)) is None
    assert point.request().create_request.start_revision == 5
    assert point.take(response(5, 6, fragment=True)) is None
    assert revisions(point.take(response(6, 6))) == [5, 6, 6, 6]


def test_progress_advances_the_resume_point_and_never_moves_it_back() -> None:
    point = ResumePoint(pb.WatchCreateRequest(key=b"k"))
    point.take(pb.WatchResponse(header=pb.ResponseHeader(revision=10), created=True))
    assert point.next_revision == 11
    assert point.take(response(header=20)) is not None
    assert point.request().create_request.start_revision == 21
    assert point.take(response(header=15)) is None
    assert point.next_revision == 21
