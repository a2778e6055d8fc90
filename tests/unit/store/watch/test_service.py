"""The Watch service of a running member, with grpcio as the client."""

import contextlib
import re
import threading
import time
import urllib.request
from collections.abc import Iterator

import grpc
import pytest

from raftkv.client import Client, Put
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from tests.support.programs.processes import Cluster, cluster
from tests.support.watching import PATH, SECONDS, Stream

WRITES = 150
"""Number of writes of each concurrent client."""


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("watched"), 1, "--watch-progress-notify-interval", "200ms") as members:
        yield members


@pytest.fixture
def endpoint(running: Cluster) -> str:
    return running.endpoints


def connect(endpoint: str) -> Client:
    return Client(endpoint, timeout=SECONDS)


@pytest.fixture
def client(endpoint: str) -> Iterator[Client]:
    with connect(endpoint) as client:
        yield client


@pytest.fixture
def stream(endpoint: str) -> Iterator[Stream]:
    with Stream(endpoint) as stream:
        yield stream


def revision_of(client: Client) -> int:
    return client.range("nothing").revision


@pytest.mark.slow
def test_a_watcher_is_created_receives_events_and_is_canceled(stream: Stream, client: Client) -> None:
    now = revision_of(client)
    stream.create(key=b"k", prev_kv=True)
    created = stream.next()
    assert (created.watch_id, created.created, created.canceled, created.header.revision) == (0, True, False, now)
    client.put("k", "1")
    client.put("k", "2")
    client.delete("k")
    first, second, third = (stream.next() for _ in range(3))
    assert [response.header.revision for response in (first, second, third)] == [now + 1, now + 2, now + 3]
    assert not first.events[0].HasField("prev_kv")
    assert second.events[0].prev_kv == first.events[0].kv
    assert third.events[0] == kv_pb2.Event(
        type=kv_pb2.Event.DELETE, kv=kv_pb2.KeyValue(key=b"k", mod_revision=now + 3), prev_kv=second.events[0].kv
    )
    stream.cancel(0)
    canceled = stream.next()
    assert (canceled.watch_id, canceled.created, canceled.canceled) == (0, False, True)
    assert canceled.header.revision == now + 3
    assert canceled.header.raft_term > 0


@pytest.mark.slow
def test_the_end_of_a_lease_deletes_its_keys_in_one_response(stream: Stream, client: Client) -> None:
    """At one revision, in key order and with previous values, whether the lease is revoked or expires."""
    stream.create(key=b"leased/", range_end=b"leased0", prev_kv=True)
    assert stream.next().created
    for revoke in (True, False):
        lease = client.lease(1000 if revoke else 5).id
        client.txn(then=[Put(f"leased/{number}", str(number), lease=lease) for number in range(5)])
        assert [event.kv.lease for event in stream.next().events] == [lease] * 5
        if revoke:
            client.revoke_lease(lease)
        answer = stream.next()
        received = [(event.type, event.kv.key, event.prev_kv.value, event.prev_kv.lease) for event in answer.events]
        assert received == [(kv_pb2.Event.DELETE, b"leased/%d" % number, b"%d" % number, lease) for number in range(5)]
        assert {event.kv.mod_revision for event in answer.events} == {answer.header.revision}


def test_quiet_watchers_receive_periodic_progress(stream: Stream, client: Client) -> None:
    """kine 250: watchers with `progress_notify` never received any."""
    stream.create(key=b"quiet", progress_notify=True)
    stream.create(key=b"quiet")
    assert [stream.next().created, stream.next().created] == [True, True]
    client.put("elsewhere", "")
    now = revision_of(client)
    while (response := stream.next()).header.revision < now:
        assert response.watch_id == 0
        assert not response.events
    assert response.watch_id == 0
    assert not response.events


def test_a_half_closed_stream_still_receives_events(endpoint: str, client: Client) -> None:
    with Stream(endpoint) as stream:
        stream.create(key=b"half")
        assert stream.next().created
        stream.half_close()
        client.put("half", "closed")
        assert stream.next().events[0].kv.value == b"closed"


NOTHING_LEFT = {
    "no request": [],
    "the watcher was canceled": [
        pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")),
        pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=0)),
    ],
}


@pytest.mark.parametrize("requests", NOTHING_LEFT.values(), ids=NOTHING_LEFT)
def test_a_half_closed_stream_ends_if_its_client_left_no_watcher(
    requests: list[pb.WatchRequest], endpoint: str
) -> None:
    """Unlike in etcd, which keeps it open."""
    with grpc.insecure_channel(endpoint) as channel:
        watch = channel.stream_stream(
            PATH,
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )
        answers = list(watch(iter(requests), timeout=30))
    assert [answer.canceled for answer in answers][-1:] == [True] * bool(requests)


def test_a_disconnected_client_leaves_no_watchers(endpoint: str, client: Client) -> None:
    with Stream(endpoint) as stream:
        stream.create(key=b"gone")
        assert stream.next().created
        assert watchers(endpoint) >= 1
    deadline = time.monotonic() + 90
    while watchers(endpoint):
        assert time.monotonic() < deadline


def watchers(endpoint: str) -> float:
    """Return the number of watchers according to /metrics."""
    with urllib.request.urlopen(f"http://{endpoint}/metrics", timeout=90) as response:
        text = response.read().decode()
    found = re.search(r"^etcd_debugging_mvcc_watcher_total (\S+)$", text, re.MULTILINE)
    assert found
    return float(found[1])


def test_an_invalid_request_ends_the_stream(endpoint: str) -> None:
    with grpc.insecure_channel(endpoint) as channel:
        call = channel.stream_stream("/etcdserverpb.Watch/Watch")(iter([b"\x0a\xff"]), timeout=90)
        with pytest.raises(grpc.RpcError) as error:
            next(call)
        assert error.value.code() is grpc.StatusCode.INTERNAL


@pytest.mark.slow
def test_paused_readers_delay_nobody_and_use_little_memory(running: Cluster, client: Client) -> None:
    """200 MB for ten paused clients: the member must not keep it in memory, and must deliver all of it later."""
    endpoint = running.endpoints
    with contextlib.ExitStack() as stack:
        quick = stack.enter_context(Stream(endpoint))
        slow = [stack.enter_context(Stream(endpoint, read=False)) for _ in range(10)]
        for stream in (quick, *slow):
            stream.create(key=b"big", start_revision=revision_of(client) + 1)
        assert quick.next().created
        client.put("big", "")
        assert quick.next().events
        before = running.members[0].resident_bytes()
        for number in range(100):
            client.put("big", bytes(200_000))
            assert [event.kv.version for event in quick.next().events] == [number + 2]
        # This includes what the store itself holds of the 20 MB.
        assert running.members[0].resident_bytes() - before < 100 << 20
        for stream in slow:
            stream.read()
            assert stream.next().created
            versions: list[int] = []
            while not versions or versions[-1] < 101:
                versions += [event.kv.version for event in stream.next().events]
            assert versions == list(range(1, 102))


@pytest.mark.slow
def test_no_event_follows_the_progress_that_covers_it_under_load(running: Cluster) -> None:
    """With progress requests between writes, on a stream that reads and on one that pauses."""
    endpoint = running.endpoints
    with Stream(endpoint) as quick, Stream(endpoint, read=False) as slow, connect(endpoint) as client:
        for stream in (quick, slow):
            stream.create(key=b"fence", range_end=b"fencf", start_revision=revision_of(client) + 1)
        assert quick.next().created
        written = threading.Semaphore(0)
        writers = [threading.Thread(target=write, args=(endpoint, number, written)) for number in range(4)]
        for writer in writers:
            writer.start()
        for _ in range(len(writers) * WRITES):
            assert written.acquire(timeout=SECONDS)
            for stream in (quick, slow):
                stream.progress()
        for writer in writers:
            writer.join()
        last = client.put("fence/last", "")
        slow.read()
        assert slow.next().created
        for stream in (quick, slow):
            announced = 0
            for response in stream.until(last):
                if response.events:
                    assert response.events[0].kv.mod_revision > announced
                else:
                    assert response.watch_id == -1
                    assert response.header.revision >= announced
                    announced = response.header.revision
            stream.progress()
            response = stream.next()
            assert (response.watch_id, response.header.revision) == (-1, last)


def write(endpoint: str, number: int, written: threading.Semaphore) -> None:
    with connect(endpoint) as client:
        for count in range(WRITES):
            client.put(f"fence/{number}/{count}", bytes(2000))
            written.release()
