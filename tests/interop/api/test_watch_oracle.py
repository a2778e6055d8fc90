"""The Watch service compared with etcd: both get the same writes and watch requests, and every response is compared.

After each step, all responses that it causes are read from both servers, so the results do not depend on timing. Two
things are not compared: IDs and terms, which differ between clusters, and the order in which several watchers receive
one revision.

Guarantees: etcd-responses.
"""

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client, rpcs
from raftkv.pb import kv_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc.interval import interval
from tests.interop.oracle import started_etcd_endpoint
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import cluster
from tests.support.watching import Stream
from tests.unit.store.watch.world import History

pytestmark = required

KEYS = [b"a", b"a1", b"a2", b"b", b"c/x", b"c/y", b"\xff"]
SPANS = [
    *((key, b"") for key in KEYS),
    *((b"a", b"b"), (b"c/", b"c0"), (b"\0", b"\0"), (b"a1", b"\0"), (b"a1", b"c/y"), (b"", b"b"), (b"", b"")),
    *((b"b", b"a"), (b"a", b"a")),
]
STEPS = 150
type Answers = list[pb.WatchResponse]


class Side:
    """A server and its streams."""

    def __init__(self, endpoint: str) -> None:
        self.client = Client(endpoint)
        self.streams = [Stream(endpoint) for _ in range(3)]

    def take(self, stream: int, count: int) -> Answers:
        answers = [self.streams[stream].next() for _ in range(count)]
        for answer in answers:
            assert answer.header.cluster_id
            assert answer.header.member_id
            assert answer.header.raft_term
            answer.header.CopyFrom(pb.ResponseHeader(revision=answer.header.revision))
        # The sort is stable, so the responses of one watcher stay in order.
        return sorted(answers, key=lambda answer: answer.watch_id)

    def close(self) -> None:
        for stream in self.streams:
            stream.close()
        self.client.close()


class Pair:
    """Both servers, and a model that predicts the number of responses for each step."""

    def __init__(self, ours: str, theirs: str, seed: int) -> None:
        self.random = random.Random(seed)
        self.ours, self.theirs = Side(ours), Side(theirs)
        self.history = History()
        self.revision = 1
        self.compacted = -1
        self.watchers: list[dict[int, pb.WatchCreateRequest]] = [{}, {}, {}]
        self.next_ids = [0, 0, 0]
        self.compared = 0
        self._compacted_watcher: int | None = None

    def step(self) -> None:
        pick = self.random.random()
        if pick < 0.4:
            self.write()
        elif pick < 0.85:
            self.create()
        elif pick < 0.95:
            self.cancel()
        else:
            self.compact()

    def write(self) -> None:
        ops: list[pb.RequestOp] = []
        revision = self.revision + 1
        if self.random.random() < 0.3:
            key, end = self.random.choice(SPANS[: len(KEYS) + 2])
            ops.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=end)))
            changed = self.history.delete(revision, key, end) > 0
        else:
            changed = True
            for key in self.random.sample(KEYS, self.random.choice((1, 1, 2, 4))):
                value = self.random.randbytes(self.random.randint(0, 5))
                ops.append(pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)))
                self.history.put(revision, key, value)
        for side in (self.ours, self.theirs):
            side.client.call(rpcs.TXN, pb.TxnRequest(success=ops))
        if changed:
            self.revision = revision
            for stream, watchers in enumerate(self.watchers):
                self.compare(stream, sum(bool(self.expected(request, revision)) for request in watchers.values()))

    def expected(self, request: pb.WatchCreateRequest, first: int) -> list[object]:
        return list(self.history.wanted(request, max(first, request.start_revision)))

    def create(self) -> None:
        stream = self.random.randrange(3)
        key, end = self.random.choice(SPANS)
        request = pb.WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=self.start(),
            prev_kv=self.random.random() < 0.5,
            fragment=self.random.random() < 0.2,
            filters=self.random.choice(([], [], [0], [1], [0, 1])),
            watch_id=self.random.choice((0, 0, 0, 1, 2, 9)),
        )
        for side in (self.ours, self.theirs):
            side.streams[stream].create_as(request)
        following = self._created(stream, request)
        self.compare(stream, 1 + following)
        if self._compacted_watcher is not None:
            # After compaction has ended a watcher, etcd reserves its ID until it is canceled. raftkv does not.
            self.theirs.streams[stream].cancel(self._compacted_watcher)
            assert self.theirs.streams[stream].next().canceled

    def start(self) -> int:
        future, past = self.revision + self.random.randint(1, 4), self.random.randint(1, self.revision)
        return self.random.choice((0, 0, future, past))

    def _created(self, stream: int, request: pb.WatchCreateRequest) -> int:
        """Record a watcher, and return the number of responses after the first one."""
        self._compacted_watcher = None
        watchers = self.watchers[stream]
        first, last = interval(request.key or b"\0", request.range_end)
        if (last is not None and last <= first) or (request.watch_id and request.watch_id in watchers):
            return 0
        watch_id = request.watch_id
        if not watch_id:
            while self.next_ids[stream] in watchers:
                self.next_ids[stream] += 1
            watch_id = self.next_ids[stream]
            self.next_ids[stream] += 1
        if 0 < request.start_revision < self.compacted:
            self._compacted_watcher = watch_id
            return 1
        watchers[watch_id] = request
        past = 0 < request.start_revision <= self.revision
        return int(past and bool(self.expected(request, 0)))

    def cancel(self) -> None:
        stream = self.random.randrange(3)
        watch_id = self.random.choice([*self.watchers[stream], 77])
        for side in (self.ours, self.theirs):
            side.streams[stream].cancel(watch_id)
        self.compare(stream, int(self.watchers[stream].pop(watch_id, None) is not None))

    def compact(self) -> None:
        revision = self.random.randint(max(1, self.compacted), self.revision)
        if revision > max(self.compacted, 1):
            self.compacted = revision
            for side in (self.ours, self.theirs):
                side.client.admin.compact(revision, physical=True)

    def compare(self, stream: int, count: int) -> None:
        ours, theirs = self.ours.take(stream, count), self.theirs.take(stream, count)
        for answer in ours:
            for event in answer.events:
                # etcd loses the previous value of a change at the compacted revision.
                if event.kv.mod_revision == self.compacted and count and event.HasField("prev_kv"):
                    self._remove_lost_value(theirs, event)
        assert ours == theirs
        self.compared += count

    def _remove_lost_value(self, theirs: Answers, event: kv_pb2.Event) -> None:
        for answer in theirs:
            for other in answer.events:
                if other.kv == event.kv and not other.HasField("prev_kv") and event.HasField("prev_kv"):
                    event.ClearField("prev_kv")

    def close(self) -> None:
        self.ours.close()
        self.theirs.close()


@pytest.fixture
def pair(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Pair]:
    flags = ("--max-request-bytes", "20000")
    with cluster(tmp_path, 1, *flags) as ours, started_etcd_endpoint(tmp_path, *flags) as theirs:
        pair = Pair(ours.endpoints, theirs, request.param)
        yield pair
        pair.close()


@pytest.mark.parametrize("pair", range(3), indirect=True)
def test_responses_match_etcd(pair: Pair) -> None:
    for _ in range(STEPS):
        pair.step()
    assert pair.compared > STEPS
    # There are no unexpected responses: they would be received before this one.
    for stream in range(3):
        for side in (pair.ours, pair.theirs):
            side.streams[stream].create(key=b"b", range_end=b"a")
        pair.compare(stream, 1)


@pytest.mark.parametrize("pair", [1], indirect=True)
def test_fragments_match_etcd(pair: Pair) -> None:
    """One revision deletes 1 MB, and its events contain the previous values."""
    for side in (pair.ours, pair.theirs):
        for number in range(100):
            side.client.put(f"f/{number:03}", bytes(5_000 + 100 * number))
        side.streams[0].create(key=b"f/", range_end=b"f0", prev_kv=True, fragment=True)
        side.streams[0].create(key=b"f/", range_end=b"f0", prev_kv=True)
        assert side.streams[0].next().created
        assert side.streams[0].next().created
        side.client.delete(prefix="f/")
    fragments = [answers(side.streams[0]) for side in (pair.ours, pair.theirs)]
    assert fragments[0] == fragments[1]
    assert [count for count, _ in fragments[0][1]] == [100]
    assert [last for _, last in fragments[0][0]] == [True, False]


def answers(stream: Stream) -> dict[int, list[tuple[int, bool]]]:
    """Return the number of events and the fragment flag of each response by watcher, until both watchers have received
    all events."""
    found: dict[int, list[tuple[int, bool]]] = {0: [], 1: []}
    while sum(count for counts in found.values() for count, _ in counts) < 200:
        answer = stream.next()
        found[answer.watch_id].append((len(answer.events), answer.fragment))
    return found
