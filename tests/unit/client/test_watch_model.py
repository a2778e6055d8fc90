"""The watches of the client against a model of etcd that lags, reorders, compacts and disconnects at random."""

import asyncio
import random
from collections import deque
from dataclasses import dataclass, field
from typing import Any

import pytest

from raftkv.client import AsyncClient, AsyncWatch, WatchCompacted
from raftkv.client._async import watch_stream
from raftkv.pb import rpc_pb2 as pb
from tests.unit.client.fakes import FakeStream, FakeTransport, client_of, events, settle

KEYS = (b"a", b"b", b"c")


@dataclass
class Served:
    """One stream of the server. As in etcd, confirmations and events wait in separate queues."""

    requests: deque[pb.WatchRequest] = field(default_factory=deque)
    confirmations: deque[pb.WatchResponse] = field(default_factory=deque)
    responses: deque[pb.WatchResponse] = field(default_factory=deque)
    watchers: dict[int, tuple[bytes, int]] = field(default_factory=dict)
    """The key and the next revision of each watcher."""
    held_back: dict[int, list[pb.WatchResponse]] = field(default_factory=dict)
    """The responses for watchers whose confirmation has not been sent."""


class Model(FakeTransport):
    def __init__(self, choose: random.Random) -> None:
        super().__init__()
        self._choose = choose
        self.version = choose.choice(["3.7.0", "3.7.0", "3.4.23"])
        self.history: list[list[bytes]] = [[], []]
        """The keys that each revision changed."""
        self.compacted = 0
        self._served: dict[FakeStream, Served] = {}

    @property
    def revision(self) -> int:
        return len(self.history) - 1

    def changes(self, key: bytes, first: int, last: int) -> list[int]:
        """Return the revision of each event of a key."""
        return [revision for revision in range(first, last + 1) for one in self.history[revision] if one == key]

    def serve(self, stream: FakeStream, request: Any) -> None:
        self._served.setdefault(stream, Served()).requests.append(request)

    def step(self) -> None:
        """Let one part of the server do one thing."""
        if not self.streams:
            return
        served, part = self._served.setdefault(self.stream, Served()), self._choose.randrange(5)
        if part == 0 and served.requests:
            self._handle(served, served.requests.popleft())
        elif part == 1:
            for watch_id in [one for one in served.watchers if self._choose.random() < 0.8]:
                self._catch_up(served, watch_id)
        elif part == 2 and served.confirmations:
            confirmation = served.confirmations.popleft()
            for response in (confirmation, *served.held_back.pop(confirmation.watch_id, ())):
                self.stream.respond(response)
        elif part > 2 and served.responses:
            response = served.responses.popleft()
            if response.watch_id in served.held_back:
                served.held_back[response.watch_id].append(response)
            else:
                self.stream.respond(response)

    def _handle(self, served: Served, request: pb.WatchRequest) -> None:
        header, create = pb.ResponseHeader(revision=self.revision), request.create_request
        if request.HasField("create_request"):
            served.watchers[create.watch_id] = (create.key, create.start_revision or self.revision + 1)
            served.held_back[create.watch_id] = []
            served.confirmations.append(pb.WatchResponse(header=header, watch_id=create.watch_id, created=True))
        elif request.HasField("cancel_request"):
            served.watchers.pop(request.cancel_request.watch_id, None)
        elif self.version == "3.4.23":
            served.confirmations.append(events(-1, header=self.revision))
        elif served.watchers and all(following == self.revision + 1 for _, following in served.watchers.values()):
            served.responses.append(events(-1, header=self.revision))

    def _catch_up(self, served: Served, watch_id: int) -> None:
        key, first = served.watchers[watch_id]
        if first < self.compacted:
            served.responses.append(pb.WatchResponse(watch_id=watch_id, canceled=True, compact_revision=self.compacted))
            return
        last = min(self.revision, first + 5)
        served.watchers[watch_id] = (key, max(first, last + 1))
        revisions = self.changes(key, first, last)
        while revisions:
            count = self._choose.randint(1, len(revisions))
            part, revisions = revisions[:count], revisions[count:]
            served.responses.append(events(watch_id, *part, header=self.revision, fragment=bool(revisions)))


class Reader:
    """A watch, and what it has delivered."""

    def __init__(self, client: AsyncClient, model: Model, key: bytes, first: int) -> None:
        self._model, self._key, self._first = model, key, first
        self._opening = asyncio.create_task(client.watch(key, start_revision=first, timeout=3000))
        self._received: list[int] = []
        self.complete_until = first - 1
        self.compacted = False

    @property
    def watch(self) -> AsyncWatch[bytes] | None:
        return self._opening.result() if self._opening.done() else None

    async def read(self) -> None:
        try:
            if self.watch is not None and await self.watch.wait(0):
                batch = await self.watch.next_batch()
                self._received += [event.revision for event in batch.events]
                self.complete_until = batch.revision
                assert self._received == self._model.changes(self._key, self._first, batch.revision)
        except WatchCompacted:
            assert self.complete_until + 1 < self._model.compacted
            self.compacted = True

    async def close(self) -> None:
        if self.watch is not None:
            await self.watch.close()
        self._opening.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
@pytest.mark.loop("virtual")
async def test_each_watch_delivers_its_history_exactly_once(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch_stream, "MAX_BUFFER_BYTES", 3 * watch_stream.RESPONSE_OVERHEAD_BYTES)
    choose = random.Random(seed)
    model = Model(choose)

    async def act(client: AsyncClient, readers: list[Reader], action: str) -> None:
        reader = choose.choice(readers) if readers else None
        if action == "write":
            model.history.append(choose.choices(KEYS, k=choose.randint(1, 3)))
        elif action == "compact":
            model.compacted = max(model.compacted, model.revision - choose.randrange(20))
        elif action == "disconnect" and model.streams:
            model.stream.end()
        elif action == "wait":
            await asyncio.sleep(0.4)
        elif action == "open" or reader is None:
            first = max(1, model.revision + choose.randint(-12, 3))
            readers.append(Reader(client, model, choose.choice(KEYS), first))
        elif action == "close":
            readers.remove(reader)
            await reader.close()
        elif action == "progress" and reader.watch is not None:
            reader.watch.request_progress()
        else:
            await reader.read()

    async with client_of(model) as client:
        readers: list[Reader] = []
        weights = {"write": 20, "compact": 1, "disconnect": 1, "wait": 6, "open": 4, "close": 3, "progress": 8}
        for action in choose.choices([*weights, "read"], [*weights.values(), 20], k=200):
            await act(client, readers, action)
            for _ in range(choose.randrange(12)):
                model.step()
            await settle()
        # Without further faults, every watch reaches the end.
        model.history += [list(KEYS)] * 4
        while behind := [one for one in readers if one.complete_until < model.revision and not one.compacted]:
            for _ in range(30):
                model.step()
            await asyncio.sleep(0.2)
            for reader in behind:
                await reader.read()
        for reader in readers:
            await reader.close()
