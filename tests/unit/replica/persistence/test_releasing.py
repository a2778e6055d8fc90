"""Replaced files give their space back without the garbage collector, which a member rarely runs.

Guarantees: bounded-store.
"""

import asyncio
import gc
import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.raft import HardState, RaftConfig, RaftNode
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.replica.wiring import Components
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.builders.store_steps import apply_put
from tests.support.descriptors import open_files, removed_but_open
from tests.support.replica.environment import THREADS, make_environment


@pytest.fixture(autouse=True)
def without_garbage_collection() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


def at_once(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
    work()
    asyncio.get_running_loop().call_soon(done, None)


def open_names(directory: Path) -> set[str]:
    opened = open_files()
    return {path.name for path in directory.iterdir() if any(os.path.samestat(path.stat(), one) for one in opened)}


async def test_a_defragmentation_closes_the_files_that_it_replaces(tmp_path: Path) -> None:
    directory, unrelated = tmp_path / "store", removed_but_open()
    store, rng = Store(Backend(str(directory))), random.Random(1)
    store.backend.tidy()
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
    wal = Wal.create(OsDisk(), str(tmp_path / "wal"), b"")
    components = Replica(
        Components(
            node=RaftNode(RaftConfig(id=1, random=rng), membership.conf_state, HardState(), []),
            wal=wal,
            store=store,
            membership=membership,
            headers=HeaderEncoder(1, 1),
            environment=make_environment(rng, **dict.fromkeys(THREADS, at_once)),
            options=ReplicaOptions(tick_seconds=1e6, election_ticks=10),
        )
    ).components
    for key in (b"a", b"a", b"b"):
        apply_put(store, rpc_pb2.PutRequest(key=key, value=b"value"))
    await components.flusher.flushed()
    before = open_names(directory)
    store.compact(store.revision)
    while store.compaction_step():
        pass
    await components.reclaimer.defragment()
    after, leaked = open_names(directory), removed_but_open() - unrelated
    store.backend.close()
    wal.close()
    assert after == {path.name for path in directory.glob("*.seg")} != before
    assert not leaked


async def test_the_space_of_the_log_is_freed_outside_the_thread_of_its_writes(tmp_path: Path) -> None:
    unrelated = removed_but_open()
    store, rng, held = Store(Backend(str(tmp_path / "store"))), random.Random(1), []
    store.backend.tidy()
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
    wal = Wal.create(OsDisk(), str(tmp_path / "wal"), b"", 4096)
    threads = dict.fromkeys(THREADS, at_once) | {"reclaim_thread": lambda *job: held.append(job)}
    replica = Replica(
        Components(
            node=RaftNode(RaftConfig(id=1, random=rng), membership.conf_state, HardState(), []),
            wal=wal,
            store=store,
            membership=membership,
            headers=HeaderEncoder(1, 1),
            environment=make_environment(rng, **threads),
            options=ReplicaOptions(tick_seconds=1e6, election_ticks=10, snapshot_count=1, catch_up_entries=0),
        )
    )
    replica.start()
    put = rpc_pb2.PutRequest(key=b"k", value=bytes(3000)).SerializeToString()
    for _ in range(3):
        await replica.api.consensus.propose("put", put)
    await replica.components.flusher.flushed()
    for _ in range(2):
        await replica.api.consensus.propose("put", put)
    assert list(tmp_path.glob("wal/*.retired"))
    for job in held:
        at_once(*job)
    assert not list(tmp_path.glob("wal/*.retired"))
    assert removed_but_open() <= unrelated
    store.backend.close()
    wal.close()
