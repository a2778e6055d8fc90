"""A process is killed while it flushes the store. The store has the state before or after that flush, and nothing in
between."""

import random
from pathlib import Path
from typing import Any

from raftkv.pb import rpc_pb2 as pb
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from tests.integration.cluster.storage.writer_process import numbers_until_killed
from tests.support.builders.store_writer import KEYS, applied, key

ROUNDS = 8


def flush_and_die(directory: Path, flushes: int, delay: float) -> tuple[int, int]:
    """Kill a writer during a flush, or soon after it. Return the number of puts in its last durable flush and in the
    last one that it began."""
    numbers = numbers_until_killed("store_writer", directory, lines=2 * flushes + 1, delay_seconds=delay)
    durable = [number for number in numbers if numbers.count(number) == 2]
    return max(durable, default=0), numbers[-1]


def test_a_store_is_consistent_after_a_kill_during_a_flush(tmp_path: Path) -> None:
    rng = random.Random(4)
    found = []
    for _ in range(ROUNDS):
        durable, begun = flush_and_die(tmp_path, rng.randrange(3), rng.choice((0.0, 0.001, 0.005)))
        backend = Backend(str(tmp_path))
        store = Store(backend)
        count = applied(store)
        assert max(durable, found[-1] if found else 0) <= count <= begun
        check_contents(store, count)
        backend.close()
        found.append(count)
    assert found[-1] > 0


def check_contents(store: Store, count: int) -> None:
    """Check that the store contains exactly the first `count` puts: its revision, the newest value of each key, and all
    earlier revisions."""
    assert store.revision == count + 1
    newest = {key(number): number for number in range(count)}
    kvs = read(store, key=b"\0", range_end=b"\0", limit=0).kvs
    assert {kv.key: int(kv.value.split()[0]) for kv in kvs} == newest
    for revision in range(2, count + 2, 97):
        number = revision - 2
        assert read(store, key=b"\0", range_end=b"\0", revision=revision).count == min(number + 1, KEYS)
        [kv] = read(store, key=key(number), revision=revision).kvs
        assert kv.mod_revision == revision


def read(store: Store, limit: int = 1, **fields: Any) -> pb.RangeResponse:
    return pb.RangeResponse.FromString(b"".join(store.range(pb.RangeRequest(limit=limit, **fields))))
