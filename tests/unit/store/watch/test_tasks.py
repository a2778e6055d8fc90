"""Clients, snapshots and damage between the steps of `notify` and `sync`. The clients check each response."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.load.tasks import BATCH_ITEMS, Task, finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import responses
from raftkv.store.watch import event as watch_event
from raftkv.store.watch import history as watch_history
from raftkv.store.watch import hub as watch_hub
from raftkv.store.watch import queue as watch_queue
from tests.support.builders.store_steps import reclaim
from tests.support.replica.controlled import ColdDisk, damage
from tests.unit.store.watch.world import Client, WatchedStore, flat, watching

KEYS = [b"a", b"b", b"c", b"d"]


@pytest.fixture
def cold(tmp_path: Path) -> Iterator[WatchedStore]:
    with closing(WatchedStore(tmp_path / "cold", disk=ColdDisk())) as world:
        yield world


class Chaos:
    """Writes batches, and lets clients act at random between all steps of the hub."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.rng = random.Random(seed)
        self.directory = directory
        self.world = WatchedStore(directory / "0", disk=ColdDisk(), fragment_bytes=200)
        self.world.run = self._run
        self.batches: list[list[dict[bytes, bytes] | bytes]] = []
        self.snapshots = self.jobs = 0
        self.calm = False

    def _run(self, task: Task[None]) -> None:
        for step in task:
            if not self.calm:
                self.act()
                if self.rng.random() < 0.004:
                    task.close()
                    self.install()
                    return
            if not isinstance(step, int):
                self.jobs += 1
                step()
                # Entries may be applied while `sync` waits for the disk.
                if not self.calm and self.world.hub.revision == self.world.store.revision and self.rng.random() < 0.2:
                    snapshots = self.snapshots
                    self.commit()
                    if snapshots != self.snapshots:
                        return

    def commit(self) -> None:
        world, rng = self.world, self.rng
        self.write(world, self.new_batch())
        if rng.random() < 0.5:
            world.flush()
        if rng.random() < 0.15 and world.store.revision > max(1, world.store.compacted_revision):
            world.store.compact(world.store.revision)
        world.notify()

    def act(self) -> None:
        world, rng = self.world, self.rng
        if len(world.clients) < 3:
            world.client(prompt=rng.random() < 0.3)
        client, action = rng.choice(world.clients), rng.randrange(30)
        if action < 4 and len(client.stream.watchers) < 3:
            start = rng.choice([0, 0, max(1, world.store.revision + rng.randint(-8, 4))])
            flags = {name: rng.random() < 0.5 for name in ("prev_kv", "fragment", "progress_notify")}
            filters = rng.choice([[], [], [0], [1]])
            client.create(watching(rng.choice(KEYS), rng.choice([b"", b"e"]), start, filters=filters, **flags))
        elif action == 4 and client.stream.watchers:
            client.stream.cancel(rng.choice(list(client.stream.watchers)))
        elif action == 5 and rng.random() < 0.3:
            world.clients.remove(client)
            client.stream.close()
        elif action == 6:
            client.stream.request_progress()
        elif action == 7:
            client.stream.periodic_progress()
        elif action == 8:
            world.store.compaction_step(3)
        elif action == 9 and rng.random() < 0.3:
            reclaim(world.backend)
        elif action == 10:
            world.hub.fan_out(1)
        elif action == 11 and rng.random() < 0.2:
            client.revoke()
        elif 12 <= action < 16:
            world.eager_progress(rng.choice([1, 1000]))
        elif action >= 20:
            client.take()

    def new_batch(self) -> list[dict[bytes, bytes] | bytes]:
        """Return some revisions: keys with their values, or the key from which all are deleted."""
        rng = self.rng
        self.batches.append(
            [
                {key: rng.randbytes(40) for key in rng.sample(KEYS, rng.randint(1, 4))}
                if rng.random() < 0.8
                else rng.choice(KEYS)
                for _ in range(rng.randint(1, 3))
            ]
        )
        return self.batches[-1]

    def write(self, world: WatchedStore, batch: list[dict[bytes, bytes] | bytes]) -> None:
        """Apply revisions without notifying anybody."""
        run, world.run = world.run, lambda task: None
        for change in batch:
            if isinstance(change, dict):
                world.put_all(change)
            else:
                world.delete(change, b"e")
        world.run = run

    def install(self) -> None:
        self.snapshots += 1
        other = WatchedStore(self.directory / str(self.snapshots), disk=ColdDisk())
        self.new_batch()
        for batch in self.batches:
            self.write(other, batch)
        if self.world.store.compacted_revision > 0:
            other.compact(self.world.store.compacted_revision)
        other.flush()
        self.world.install(other)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_clients_and_snapshots_between_steps_lose_nothing(
    seed: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_queue, "QUEUE_BYTES", 600)
    monkeypatch.setattr(watch_queue, "RESUME_BYTES", 300)
    monkeypatch.setattr(watch_event, "MERGE_BYTES", 150)
    monkeypatch.setattr(watch_event, "SERIES_BYTES", 150)
    monkeypatch.setattr(watch_history, "BATCH_REVISIONS", 3)
    monkeypatch.setattr(watch_hub, "SMALL_GROUP", seed % 2)
    monkeypatch.setattr(watch_history, "LOOKUP_SHARE", seed % 3 * 2.0)
    monkeypatch.setattr(watch_hub, "SMALL_CHORE_COST", 0)
    chaos = Chaos(tmp_path, seed)
    world, rng = chaos.world, chaos.rng
    for _ in range(30):
        chaos.commit()
        for _ in range(rng.randrange(3)):
            chaos.act()
            chaos.act()
            world.catch_up()
    chaos.calm = True
    world.settle()
    assert chaos.jobs
    assert world.hub.count().unsynced == world.hub.memory.queued_bytes == 0
    world.close()


def test_a_watcher_that_has_caught_up_may_leave_before_a_snapshot_ends_its_batch(
    world: WatchedStore, tmp_path: Path
) -> None:
    other = WatchedStore(tmp_path / "other")
    for each in (world, other):
        each.put(b"k")
    first, second = world.client(), world.client()
    first.create(watching(b"k", start=1))
    second.create(watching(b"k", b"l", start=1))
    task = world.hub.sync()
    while first.stream.unsynced:
        next(task)
    first.stream.cancel(0)
    task.close()
    world.install(other)
    world.settle()
    assert flat(second) == [2]


def reasons(client: Client) -> list[str]:
    return [response.cancel_reason for response in client.responses if response.canceled]


@pytest.mark.parametrize("synced", [True, False])
def test_damage_cancels_only_the_watchers_that_need_the_value(cold: WatchedStore, synced: bool) -> None:
    cold.put(b"k", b"precious")
    cold.flush()
    path = damage(Path(cold.path), b"precious")
    requests = [watching(b"k", start=3, prev_kv=True), watching(b"k", start=3), watching(b"k", start=4, prev_kv=True)]
    clients = [cold.client() for _ in requests]
    if not synced:
        cold.put(b"k", b"3")
    for client, request in zip(clients, requests, strict=True):
        client.create(request)
    if synced:
        cold.put(b"k", b"3")
    cold.put(b"k", b"4")
    cold.settle()
    assert [flat(client) for client in clients] == [[], [3, 4], [4]]
    (reason,) = reasons(clients[0])
    assert "code = DataLoss" in reason
    assert str(path) in reason


@pytest.mark.parametrize("start", [0, 2])
def test_a_revision_that_fits_no_message_cancels_its_watcher(
    world: WatchedStore, start: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(responses, "MAX_RESPONSE_BYTES", 5000)
    wide, narrow = world.client(), world.client()
    if start:
        world.put_all(dict.fromkeys(KEYS, bytes(2000)))
    wide.create(watching(b"a", b"e", start))
    narrow.create(watching(b"a", start=start))
    if not start:
        world.put_all(dict.fromkeys(KEYS, bytes(2000)))
    world.settle()
    assert (flat(wide), flat(narrow)) == ([], [2])
    assert "code = ResourceExhausted" in reasons(wide)[0]


@pytest.mark.slow
@pytest.mark.parametrize("synced", [True, False])
def test_a_huge_revision_takes_small_steps_and_arrives_whole(cold: WatchedStore, synced: bool) -> None:
    costs: list[int] = []

    def measured(task: Task[None]) -> Task[None]:
        for step in task:
            costs.append(step if isinstance(step, int) else 0)
            yield step

    keys = 12 * BATCH_ITEMS
    cold.put_all({b"k%d" % number: b"v" for number in range(keys)})
    cold.flush()
    cold.run = lambda task: finish(measured(task))
    client, many = cold.client(), cold.client()
    if not synced:
        cold.delete(b"k", b"l")
    client.create(watching(b"k", b"l", start=3, prev_kv=True))
    for number in range(10):
        many.create(watching(b"k", b"l%d" % number, filters=[pb.WatchCreateRequest.NODELETE]))
    if synced:
        cold.delete(b"k", b"l")
    cold.settle()
    assert flat(client) == [3] * keys
    assert max(costs) <= 8 * BATCH_ITEMS
