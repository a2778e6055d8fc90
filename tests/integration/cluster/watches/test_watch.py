"""Watches on three members: every watcher receives every change once and in order, whichever member is killed.

Guarantees: ordered-watches.
"""

import itertools
import random
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import grpc
import pytest

from raftkv.client import Client, ClientError, Event, Put, codecs
from raftkv.client._core.scope import Scope
from raftkv.pb import kv_pb2, v3election_pb2
from tests.integration.cluster.http_pages import get
from tests.integration.cluster.store_files import flush
from tests.support.programs.processes import Cluster, Process, cluster
from tests.support.watching import SECONDS, Stream

WATCHERS = 10
PREFIXES = [b"p%d/" % number for number in range(10)]
END = b"~end"
type Encoded = tuple[int, bytes]
"""Revision and encoded event."""


@pytest.fixture
def three(tmp_path: Path) -> Iterator[Cluster]:
    with cluster(tmp_path, 3, "--watch-progress-notify-interval=5s") as running:
        yield running


class Writer(threading.Thread):
    """Puts, deletes and overwrites keys under all prefixes until it is stopped, as fast as the cluster responds."""

    def __init__(self, endpoints: str, seed: int) -> None:
        super().__init__()
        self._client = Client(endpoints, timeout=20.0)
        self._random = random.Random(seed)
        self._stopping = threading.Event()
        self.written = 0

    def run(self) -> None:
        while not self._stopping.is_set():
            prefix = self._random.choice(PREFIXES)
            try:
                if self._random.random() < 0.1:
                    self._client.delete(prefix=prefix)
                else:
                    self._client.put(prefix + b"%d" % self._random.randrange(20), b"%d" % self.written)
            except ClientError:
                # The write may or may not have taken effect. Only the watchers and the store must agree.
                continue
            self.written += 1

    def stop(self) -> None:
        self._stopping.set()
        self.join()
        self._client.close()


class Listener(threading.Thread):
    """A watcher of one prefix, with previous values, that runs until it receives the END key."""

    def __init__(self, endpoints: str, number: int) -> None:
        super().__init__(daemon=True)
        self.prefix = PREFIXES[number % len(PREFIXES)]
        self._client = Client(endpoints, timeout=20.0)
        self._watch = self._client.watch(prefix=self.prefix, previous=True, progress_notify=number % 2 == 0)
        # No writes are in progress yet.
        self.first = revision_of(self._client) + 1
        self.received: list[Event[bytes]] = []
        self.error: BaseException | None = None

    @property
    def next_revision(self) -> int:
        return self.received[-1].revision + 1 if self.received else self.first

    def run(self) -> None:
        try:
            for event in self._watch:
                self.received.append(event)
                if event.key.encode() == self.prefix + END:
                    return
        except BaseException as error:
            self.error = error
        finally:
            self._client.close()


def history(member: Process, first: int, last: int) -> list[Encoded]:
    """Return the events in a member's store between two revisions."""
    found: list[Encoded] = []
    with Stream(member.endpoint) as stream:
        stream.create(key=b"\0", range_end=b"\0", start_revision=first, prev_kv=True)
        assert stream.next().created
        for response in stream.until(last):
            assert not response.canceled
            found += [(event.kv.mod_revision, event.SerializeToString()) for event in response.events]
    return [event for event in found if event[0] <= last]


def revision_of(client: Client) -> int:
    return client.range("nothing").revision


def watch_through_kills(running: Cluster, kills: int) -> None:
    with running.client() as client:
        listeners = [Listener(running.endpoints, number) for number in range(WATCHERS)]
        writer = Writer(running.endpoints, seed=kills)
        for thread in (*listeners, writer):
            thread.start()
        known: dict[int, list[Encoded]] = {}
        compacted = 0
        for kill in range(kills):
            before = writer.written
            leader = running.leader()
            leader.kill()
            _wait_written(writer, before + 60)
            leader.start()
            running.wait_ready(leader)
            _wait_written(writer, before + 120)
            if kill == kills // 2:
                known |= by_revision(history(leader, 2, revision_of(client)))
                # Keep every revision that a watcher may still need after the next kill.
                compacted = min(listener.next_revision for listener in listeners)
                client.admin.compact(compacted, physical=True)
        writer.stop()
        with running.client() as final_client:
            last = final_client.txn(then=[Put(prefix + END, "") for prefix in PREFIXES]).revision
        for listener in listeners:
            listener.join(SECONDS)
            assert not listener.is_alive()
            assert listener.error is None
        rest = [by_revision(history(member, compacted, last)) for member in running.members]
        assert rest[0] == rest[1] == rest[2]
        check(listeners, known | rest[0])


def by_revision(events: list[Encoded]) -> dict[int, list[Encoded]]:
    return {revision: list(group) for revision, group in itertools.groupby(events, key=lambda event: event[0])}


def check(listeners: list[Listener], known: dict[int, list[Encoded]]) -> None:
    """Check that each watcher received exactly the events of its prefix since it started."""
    convert = Scope(b"", codecs.BYTES).event
    whole = [convert(kv_pb2.Event.FromString(encoded)) for revision in sorted(known) for _, encoded in known[revision]]
    assert len(known) == max(known) - 1, "every revision has events"
    for listener in listeners:
        expected = [
            event
            for event in whole
            if event.revision >= listener.first and event.key.encode().startswith(listener.prefix)
        ]
        assert len(expected) > 10
        assert listener.received == expected


def _wait_written(writer: Writer, count: int) -> None:
    while writer.written < count:
        assert writer.is_alive()
        writer.join(0.02)


def test_every_watcher_receives_the_whole_history(three: Cluster) -> None:
    """Watchers of 10 prefixes, three kills of the leader, and a compaction in between."""
    watch_through_kills(three, kills=3)


@pytest.mark.soak
def test_every_watcher_receives_the_whole_history_through_ten_kills(three: Cluster) -> None:
    watch_through_kills(three, kills=10)


def test_streams_that_require_a_leader_end_when_there_is_none(three: Cluster) -> None:
    """New streams that require a leader are rejected. Other watches wait, as in etcd."""
    with_leader = (("hasleader", "true"),)
    survivor = next(member for member in three.members if member is not three.leader())
    others = three.serving_members(survivor)
    with Stream(survivor.endpoint, metadata=with_leader) as strict, Stream(survivor.endpoint) as patient:
        for stream in (strict, patient):
            stream.create(key=b"k")
            assert stream.next().created
        with grpc.insecure_channel(survivor.endpoint) as channel:
            observe = channel.unary_stream(
                "/v3electionpb.Election/Observe",
                request_serializer=v3election_pb2.LeaderRequest.SerializeToString,
                response_deserializer=v3election_pb2.LeaderResponse.FromString,
            )
            observed = observe(v3election_pb2.LeaderRequest(name=b"e"), metadata=with_leader, timeout=SECONDS)
            # Response headers are sent before the first message.
            observed.initial_metadata()
            for member in others:
                member.kill()
            assert (observed.code(), observed.details()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        assert error_of(strict) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        with Stream(survivor.endpoint, metadata=with_leader) as late:
            late.create(key=b"k")
            assert error_of(late) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")
        for member in others:
            member.start()
        three.wait_ready(survivor)
        with watching(survivor) as again, three.client() as client:
            assert again.next().created
            client.put("k", "back")
            assert again.next().events[0].kv.value == patient.next().events[0].kv.value == b"back"


def test_a_restarted_member_serves_streams_that_require_a_leader_once_it_has_one(three: Cluster) -> None:
    """Until then they wait. etcd's client would not resume them after "no leader"."""
    first, *others = three.members
    # Before its first flush, it could be joining after the restart.
    flush(first)
    three.kill()
    first.start()
    first.wait_listening()
    with watching(first) as stream:
        # Each check waits 3 s for the start. By then, a member that serves would have ended the stream.
        assert [get(first, "/readyz")[0] for _ in range(2)] == [503, 503]
        for member in others:
            member.start()
        assert stream.next().created


def watching(member: Process) -> Stream:
    stream = Stream(member.endpoint, metadata=(("hasleader", "true"),))
    stream.create(key=b"k")
    return stream


def test_a_member_that_stops_ends_its_streams(new_one: Cluster) -> None:
    new_one.start()
    (member,) = new_one.members
    with Stream(member.endpoint) as stream:
        stream.create(key=b"k")
        assert stream.next().created
        member.signal(signal.SIGTERM)
        assert error_of(stream)[0] is grpc.StatusCode.UNAVAILABLE
        assert member.wait() == 0


def test_a_watch_moves_to_another_member_if_its_member_stops_responding(three: Cluster) -> None:
    """The connection stays open, so only an unanswered request reveals the problem. gRPC alone would need more than a
    minute."""
    paused = next(member for member in three.members if member is not three.leader())
    rest = [member for member in three.members if member is not paused]
    first = [paused.endpoint, *(member.endpoint for member in rest)]
    received: list[bytes] = []
    with Client(first, timeout=10.0) as client, client.watch("k") as watch:
        listener = threading.Thread(target=lambda: received.append(next(watch).value), daemon=True)
        paused.signal(signal.SIGSTOP)
        try:
            with three.client() as elsewhere:
                elsewhere.put("k", "v")
            listener.start()
            listener.join(SECONDS)
            assert received == [b"v"]
        finally:
            paused.signal(signal.SIGCONT)


def error_of(stream: Stream) -> tuple[grpc.StatusCode, str]:
    """Return the error with which a stream ends that has no more responses."""
    with pytest.raises(grpc.RpcError) as caught:
        stream.next()
    return caught.value.code(), caught.value.details()
