"""Background work keeps up with generated writes that never pause, and no event loop iteration does too much of it.

Writes wait only for the watch hub, so other work gets no idle iterations. Progress is counted in iterations.

Guarantees: watch-cost.
"""

import asyncio
import base64
import json
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.load.policy import LONG_READS, QUEUE_BYTES, STREAM_BYTES
from raftkv.load.tasks import Task
from raftkv.pb import log_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.raft import AppendEntries, Entry, EntryKind, HardState, RaftConfig, RaftNode
from raftkv.replica.driver.applier import OVERLOADED_SECONDS
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.leases.leases import MAX_EXPIRY_BATCH_KEYS
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.replica.wiring import Components
from raftkv.server.api.watch import WatchService
from raftkv.server.gateway import json_events
from raftkv.simulation.world.disk import FaultyDisk
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from raftkv.transport.grpc import Method
from raftkv.transport.grpc.framing import Deframer, frame
from raftkv.transport.http import frames
from raftkv.transport.http.exchange import Application
from raftkv.transport.http.http1 import Http1
from raftkv.transport.http.requests import ConnectionInfo
from tests.support.budgets import server_load, unlimited_account
from tests.support.builders.store_steps import open_backend
from tests.support.replica.environment import make_environment
from tests.support.serving import MemoryExchange, grpc_app
from tests.unit.server.gateway.service import port
from tests.unit.transport.http.memory import POST, Client, Transport, run_iterations

WATCH = "/etcdserverpb.Watch/Watch"
HEADERS = [*POST[:2], (":path", WATCH), (":authority", "x"), ("content-type", "application/grpc")]
WINDOW_BYTES = 8 << 20
"""Flow-control window of a client, which it renews once per iteration."""
ITERATION_SECONDS = 0.01
KEYS = 2000
MAX_WAITS = 12
"""Limit of consecutive iterations without writes."""


@dataclass(frozen=True)
class Load:
    """The writes of one iteration."""

    requests: int
    puts: int
    """Puts per request."""
    value_bytes: int

    @property
    def events(self) -> int:
        return self.requests * self.puts


LOADS = {
    "kubernetes": Load(requests=64, puts=1, value_bytes=8000),
    "small values": Load(requests=150, puts=1, value_bytes=300),
    "large values": Load(requests=2, puts=1, value_bytes=400_000),
    "large transactions": Load(requests=3, puts=128, value_bytes=500),
}


class Member:
    """A member with a disk that takes no time. Its clock advances only with its writes."""

    def __init__(self, directory: Path, load: Load, rng: random.Random, voters: int) -> None:
        self.load, self.rng = load, rng
        self.iterations = 0
        loop: Any = asyncio.get_running_loop()
        loop.time = lambda: self.iterations * ITERATION_SECONDS
        self.store = Store(open_backend("store", FaultyDisk()))
        membership = Membership(self.store)
        membership.bootstrap([pb.Member(ID=number + 1) for number in range(voters)])
        self.replica = Replica(
            Components(
                node=RaftNode(RaftConfig(id=1, random=rng), membership.conf_state, HardState(), []),
                wal=Wal.create(OsDisk(), str(directory / "wal"), b""),
                store=self.store,
                membership=membership,
                headers=HeaderEncoder(1, 1),
                environment=make_environment(rng, wal_thread=lambda work, done: loop.call_soon(done, None)),
                options=ReplicaOptions(tick_seconds=0.1, election_ticks=10, quota_bytes=-1),
            )
        )
        self.server_load = server_load(scheduler=self.replica.api.scheduler.groups)
        service = WatchService(self.replica.api, progress_seconds=1e6)
        self.app = grpc_app({WATCH: Method.bidi(service.watch)}, load=self.server_load)
        self.readers: list[Reader] = []
        self.new_keys = count()

    async def iterate(self, iterations: int = 1, lease: int = 0) -> None:
        """Write in each iteration, directly to the store. Keys with a lease are new ones."""
        for _ in range(iterations):
            await self._wait_for_watches()
            value = bytes(self.load.value_bytes)
            for _ in range(self.load.requests):
                first = self.rng.randrange(KEYS if len(value) < 100_000 else 4)
                numbers = [next(self.new_keys) if lease else (first + n) % KEYS for n in range(self.load.puts)]
                puts = [pb.PutRequest(key=b"k%04d" % number, value=value, lease=lease) for number in numbers]
                self.store.txn(pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
            self.replica.components.watches.notify(overloaded=False)
            self.iterations += 1
            await asyncio.sleep(0)
            for reader in self.readers:
                reader.read()

    async def _wait_for_watches(self) -> None:
        """Like the applier, write nothing while the hub runs a task. It must not hold up the writes for long."""
        for _ in range(MAX_WAITS):
            if not self.replica.components.watches.busy:
                return
            await asyncio.sleep(0)
        pytest.fail("the watchers hold up the writes")


@asynccontextmanager
async def running(directory: Path, load: Load, seed: int = 0, voters: int = 1) -> AsyncIterator[Member]:
    member = Member(directory, load, random.Random(seed), voters)
    member.replica.start()
    await run_iterations(10)
    try:
        yield member
    finally:
        for reader in member.readers:
            reader.client.connection.abort()
        await run_iterations()
        member.store.backend.close()


class Reader:
    """A watch stream on a connection of its own."""

    def __init__(self, member: Member, *, paused: bool = False) -> None:
        self._member = member
        self.paused = paused
        self.client = Client(
            member.app,
            settings=[(frames.INITIAL_WINDOW_SIZE, 1000 if paused else WINDOW_BYTES)],
            load=member.server_load,
        )
        self.client.send(
            frames.number_frame(frames.WINDOW_UPDATE, 0, 1 << 30), self.client.headers(1, HEADERS, end=False)
        )
        self._unacknowledged = WINDOW_BYTES if paused else 0
        self._deframer = Deframer(b"", 1 << 30)
        self._ids = count(1)
        self.revisions: dict[int, int] = {}
        """Last revision received by each watcher of all keys."""
        member.readers.append(self)

    def watch(self, start: int, *, narrow: bool = False, prev_kv: bool = True) -> None:
        create = pb.WatchCreateRequest(key=b"k", range_end=b"k0001" if narrow else b"l", prev_kv=prev_kv)
        create.start_revision, create.watch_id = start, next(self._ids)
        if not narrow:
            self.revisions[create.watch_id] = start - 1
        request = frame(pb.WatchRequest(create_request=create).SerializeToString(), 1000)
        self.client.send(frames.frame(frames.DATA, 0, 1, request))

    def read(self) -> None:
        if self.paused:
            return
        data = b"".join(one.payload for one in self.client.received() if one.kind == frames.DATA)
        for response in map(pb.WatchResponse.FromString, self._deframer.feed(data)):
            assert not response.canceled
            if response.events and response.watch_id in self.revisions:
                assert response.events[0].kv.mod_revision == self.revisions[response.watch_id] + 1
                self.revisions[response.watch_id] = response.events[-1].kv.mod_revision
        if size := self._unacknowledged + len(data):
            self._unacknowledged = 0
            self.client.send(frames.number_frame(frames.WINDOW_UPDATE, 1, size))

    @property
    def lag(self) -> float:
        """Number of iterations by which the slowest watcher of all keys is behind."""
        revision = self._member.store.revision
        return (revision - min(self.revisions.values(), default=revision)) / self._member.load.requests


@pytest.fixture(params=LOADS)
@asynccontextmanager
async def member(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Member]:
    """A member under each kind of load."""
    async with running(tmp_path, LOADS[request.param]) as member:
        yield member


@pytest.mark.slow
async def test_a_prompt_watcher_stays_synced_beside_clients_that_do_not_read(member: Member) -> None:
    """The others use little memory, and hardly any of the bytes in flight, which writes need."""
    prompt, *stuck = (Reader(member, paused=number > 0) for number in range(6))
    for reader in (prompt, *stuck):
        reader.watch(2)
    await run_iterations()
    for _ in range(15):
        await member.iterate()
        assert prompt.lag <= 2
    assert member.replica.api.hub.count().unsynced == len(stuck)
    assert member.replica.api.hub.memory.queued_bytes <= 6 * (2 * QUEUE_BYTES + 2 * member.load.value_bytes)
    assert member.server_load.memory.used_bytes <= len(stuck) * 2 * frames.FRAME_BYTES + (len(stuck) + 1) * (
        STREAM_BYTES + 4096
    )


@pytest.mark.slow
async def test_a_watcher_catches_up_after_a_pause(member: Member) -> None:
    reader = Reader(member, paused=True)
    reader.watch(2)
    await member.iterate(12)
    reader.paused = False
    await member.iterate(16)
    assert reader.lag <= 2
    assert not member.replica.api.hub.count().unsynced


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_watchers_at_any_positions_catch_up_in_bounded_steps(seed: int, tmp_path: Path) -> None:
    rng = random.Random(seed)
    puts, value_bytes = rng.choice([1, 1, 8, 100]), rng.choice([100, 2000, 8000, 100_000])
    puts = min(puts, 200_000 // value_bytes)
    load = Load(max(1, min(200, 200_000 // value_bytes) // puts), puts, value_bytes)
    async with running(tmp_path, load, seed) as member:
        await member.iterate(20)
        member.store.flush()
        readers = [Reader(member) for _ in range(rng.choice([1, 4]))]
        watchers = rng.choice([1, 3, 8])
        for _ in range(watchers):
            start = rng.randrange(2, member.store.revision)
            rng.choice(readers).watch(start, narrow=rng.random() < 0.4, prev_kv=rng.random() < 0.7)
        hub, sent = member.replica.api.hub, [0]
        await member.iterate(4)
        while hub.count().unsynced or max(reader.lag for reader in readers) > 2:
            assert member.iterations < 70, f"{load} starves {hub.count()}"
            await member.iterate()
            sent.append(hub.count().events)
        assert all(after - before <= watchers * (10 * load.events + 300) for before, after in pairwise(sent[1:]))


async def test_watchers_far_apart_do_not_starve_each_other(tmp_path: Path) -> None:
    """In rotation, each of them would advance more slowly than the store."""
    async with running(tmp_path, Load(requests=8, puts=1, value_bytes=8000)) as member:
        await member.iterate(160)
        for number in range(8):
            Reader(member).watch(2 + number * 160, narrow=True)
        await member.iterate(30)
        assert member.replica.api.hub.count().unsynced < 8
        await member.iterate(70)
        assert not member.replica.api.hub.count().unsynced


@pytest.mark.slow
async def test_a_prompt_watcher_catches_up_between_slow_ones(tmp_path: Path) -> None:
    """The closest and the farthest watcher have room in every iteration, but take less than is written."""
    async with running(tmp_path, LOADS["kubernetes"]) as member:
        await member.iterate(30)
        slow = [member.replica.api.hub.open(lambda: None) for _ in range(3)]
        for stream, start in zip(slow, (2, 1400, 1800), strict=True):
            stream.create(pb.WatchCreateRequest(key=b"k", range_end=b"l", prev_kv=True, start_revision=start))
        prompt = Reader(member)
        prompt.watch(1000)
        for _ in range(25):
            for stream in slow:
                while stream.take():
                    pass
            await member.iterate()
        assert prompt.lag <= 2


class JsonReader(MemoryExchange):
    """A watcher of the JSON gateway, of the keys from "k" to `range_end`."""

    def __init__(self, gateway: Application, range_end: bytes = b"l") -> None:
        keys = {"key": base64.b64encode(b"k").decode(), "range_end": base64.b64encode(range_end).decode()}
        body = json.dumps({"create_request": {**keys, "prev_kv": True, "start_revision": 2}}).encode()
        super().__init__("/v3/watch")
        self.send(body)
        self.revision = 0
        """Last revision received."""
        self.call = asyncio.create_task(self.serve(gateway))

    def write(self, body: bytes) -> None:
        if events := json.loads(body or "{}").get("result", {}).get("events"):
            self.revision = int(events[-1]["kv"]["mod_revision"])


@pytest.mark.slow
async def test_a_watcher_of_the_json_gateway_catches_up_and_stays_synced(member: Member) -> None:
    await member.iterate(3)
    reader = JsonReader(port(member.app))
    await member.iterate(30)
    assert member.store.revision - reader.revision <= 2 * member.load.requests
    reader.call.cancel()


@pytest.mark.slow
async def test_json_watchers_that_exceed_the_budget_do_not_starve_a_later_one(tmp_path: Path) -> None:
    async with running(tmp_path, LOADS["large transactions"]) as member:
        gateway = port(member.app)
        readers = [JsonReader(gateway) for _ in range(20)]
        await member.iterate(8)
        readers.append(JsonReader(gateway, b"k1"))
        await member.iterate(16)
        assert all(reader.revision for reader in readers)
        for reader in readers:
            reader.call.cancel()


class JsonConnection:
    """A watcher of all keys through the JSON gateway, on a connection of its own."""

    def __init__(self, gateway: Application, http2: bool) -> None:
        body = json.dumps({"create_request": {"key": "aw==", "range_end": "bA=="}}).encode()
        self._client = Client(gateway) if http2 else None
        self._received = b""
        if self._client is not None:
            self.transport = self._client.transport
            headers = self._client.headers(1, [*POST[:2], (":path", "/v3/watch"), (":authority", "x")], end=False)
            self._client.send(headers, frames.frame(frames.DATA, frames.END_STREAM, 1, body))
        else:
            self.transport = Transport()
            info = ConnectionInfo(unlimited_account())
            self.transport.protocol = Http1(gateway, self.transport, info, lambda _: None, lambda _: None)
            head = b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n" % len(body)
            self.transport.protocol.data_received(head + body)

    def revisions(self) -> list[int]:
        """Return the revisions of all events so far, and renew the flow-control window."""
        if self._client is None:
            self._received = bytes(self.transport.written)
        elif data := b"".join(one.payload for one in self._client.received() if one.kind == frames.DATA):
            self._received += data
            self._client.send(*(frames.number_frame(frames.WINDOW_UPDATE, stream, len(data)) for stream in (0, 1)))
        results = [json.loads(line)["result"] for line in self._received.split(b"\n")[:-1] if line.startswith(b"{")]
        return [int(event["kv"]["mod_revision"]) for result in results for event in result.get("events", ())]


@pytest.mark.parametrize("http2", [False, True])
async def test_json_watchers_share_a_conversion_and_need_no_task(
    http2: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path, Load(requests=1, puts=1, value_bytes=500)) as member:
        gateway = port(member.app)
        clients = [JsonConnection(gateway, http2) for _ in range(20)]
        await run_iterations()
        encode = Mock(wraps=json_events.encode)
        monkeypatch.setattr(json_events, "encode", encode)
        monkeypatch.delattr(json_events.WatchLines, "convert")
        for _ in range(3):
            await member.iterate()
            await run_iterations()
        assert [client.revisions() for client in clients] == [[2, 3, 4]] * 20
        assert encode.call_count == 3
        for client in clients:
            client.transport.abort()


@pytest.mark.parametrize("puts", [5, 200])
async def test_json_responses_share_writes_but_not_chunks(puts: int, tmp_path: Path) -> None:
    """200 responses exceed what is sent without the task of the call."""
    async with running(tmp_path, Load(puts, 1, 500)) as member:
        client = JsonConnection(port(member.app), http2=False)
        await run_iterations()
        write = client.transport.write = Mock(wraps=client.transport.write)  # type: ignore[method-assign]
        await member.iterate()
        await run_iterations()
        assert client.revisions() == list(range(2, puts + 2))
        assert 0 < write.call_count <= puts // 5
        chunks = bytes(client.transport.written).partition(b"\r\n\r\n")[2].split(b"\r\n")[1::2]
        assert [len(json.loads(chunk)["result"].get("events", ())) for chunk in chunks] == [0] + [1] * puts
        client.transport.abort()


@pytest.mark.slow
@pytest.mark.parametrize("http2", [False, True])
async def test_a_json_watcher_that_stops_reading_holds_little_and_loses_nothing(http2: bool, tmp_path: Path) -> None:
    async with running(tmp_path, Load(requests=1, puts=1, value_bytes=20_000)) as member:
        client = JsonConnection(port(member.app), http2)
        await run_iterations()
        client.transport.stuck = True
        for _ in range(40):
            await member.iterate()
            await run_iterations(3)
        assert len(client.transport.written) < 400_000
        assert member.replica.api.hub.count().events == 40
        client.transport.read()
        for _ in range(25):
            await member.iterate()
            client.revisions()
            await run_iterations(3)
        for _ in range(20):
            client.revisions()
            await run_iterations(3)
        assert client.revisions() == list(range(2, 67))
        client.transport.abort()


@pytest.mark.slow
@pytest.mark.parametrize(
    "load", [Load(requests=100, puts=1, value_bytes=10), Load(requests=4, puts=128, value_bytes=10)], ids=str
)
async def test_each_compaction_ends_before_the_next_one_begins(load: Load, tmp_path: Path) -> None:
    async with running(tmp_path, load) as member:
        store = member.store
        await member.iterate(20)
        for _ in range(3):
            store.compact(store.revision - 10 * load.requests)
            member.replica.components.compaction.start()
            for _ in range(12):
                before = store.counts.compacted
                await member.iterate()
                assert store.counts.compacted - before <= 50 * load.events
            assert not store.compacting


@pytest.mark.slow
async def test_leases_expire_as_fast_as_clients_attach_keys(tmp_path: Path) -> None:
    load = Load(requests=2, puts=128, value_bytes=10)
    async with running(tmp_path, load) as member:
        leases, counts = member.replica.state.leases, member.store.counts
        for lease in range(1, 200):
            leases.grant(lease, 0)
            before = counts.deletes
            await member.iterate(lease=lease)
            assert counts.deletes - before <= MAX_EXPIRY_BATCH_KEYS
            assert len(leases) <= 50


@pytest.mark.slow
@pytest.mark.parametrize(("puts", "budgets"), [(0, 1), (64, 3), (400, 5)])
async def test_the_share_of_a_long_read_grows_with_the_writes(puts: int, budgets: int, tmp_path: Path) -> None:
    steps = count()

    def endless() -> Task[None]:
        for _ in steps:
            yield LONG_READS.cost

    async with running(tmp_path, Load(requests=0, puts=0, value_bytes=0)) as member:
        read = member.replica.api.scheduler.run(endless, unlimited_account())
        for _ in range(40):
            for _ in range(puts):
                member.replica.api.consensus.propose("put", pb.PutRequest(key=b"k").SerializeToString())
            await asyncio.sleep(0)
        read.cancel()
    assert budgets / 2 < next(steps) / 40 <= budgets + 0.1


@pytest.mark.slow
async def test_a_follower_that_falls_behind_applies_before_its_watchers_catch_up(tmp_path: Path) -> None:
    load = Load(requests=500, puts=1, value_bytes=1000)
    put = log_pb2.Proposal(put=pb.PutRequest(key=b"k1", value=bytes(load.value_bytes)))
    batch = log_pb2.Batch(proposals=[put] * load.requests).SerializeToString()
    async with running(tmp_path, load, voters=3) as member:
        await member.iterate(20)
        replica = member.replica
        stream = replica.api.hub.open(lambda: None)
        stream.create(pb.WatchCreateRequest(key=b"k", range_end=b"l", start_revision=2, filters=["NOPUT"]))
        entries = [Entry(1, index, EntryKind.NORMAL, batch) for index in range(1, 21)]
        replica.inbox.receive(
            AppendEntries(
                sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=entries, commit=len(entries)
            )
        )

        async def revisions_per_iteration() -> float:
            await run_iterations(2)
            before = stream.watchers[0].next_revision
            await run_iterations(3)
            return (stream.watchers[0].next_revision - before) / 3

        assert await revisions_per_iteration() > 2 * load.events
        member.iterations += round(OVERLOADED_SECONDS / ITERATION_SECONDS) + 1
        assert 0 < await revisions_per_iteration() < load.events / 10
