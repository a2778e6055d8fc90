"""Real components of a member, for tests without a network. Compiled code accepts no imitations."""

import asyncio
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from raftkv.load.memory import MemoryBudget
from raftkv.pb import rpc_pb2
from raftkv.raft import HardState, RaftConfig, RaftNode
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.replica import Replica
from raftkv.replica.state.membership import Membership
from raftkv.replica.wiring import Components
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.budgets import unlimited_budget
from tests.support.replica.environment import make_environment


def idle_proposals(member_id: int = 1) -> Proposals:
    """Return proposals whose event loop never runs. Their futures complete, but cannot be awaited."""
    loop = asyncio.new_event_loop()
    loop.close()
    return Proposals(loop, member_id, random.Random(1), timeout_seconds=5.0, memory=unlimited_budget())


async def idle_replica(**options: Any) -> Replica:
    """Return a replica with an empty store and without a log, which must not be started."""
    store, rng = Store(Backend()), random.Random(1)
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
    return Replica(
        Components(
            node=RaftNode(RaftConfig(id=1, random=rng), membership.conf_state, HardState(), []),
            wal=Mock(),
            store=store,
            membership=membership,
            headers=HeaderEncoder(1, 1),
            environment=make_environment(rng),
            options=ReplicaOptions(tick_seconds=1.0, election_ticks=10, **options),
        )
    )


async def leading_replica(directory: Path, store: Store, memory: MemoryBudget | None = None, **options: Any) -> Replica:
    """Return the started replica of a cluster of one. It uses the disk without threads, and never ticks."""

    def at_once(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        work()
        asyncio.get_running_loop().call_soon(done, None)

    membership, rng = Membership(store), random.Random(1)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
    replica = Replica(
        Components(
            node=RaftNode(RaftConfig(id=1, random=rng), membership.conf_state, HardState(), []),
            wal=Wal.create(OsDisk(), str(directory / "wal"), b""),
            store=store,
            membership=membership,
            headers=HeaderEncoder(1, 1),
            environment=make_environment(
                rng, wal_thread=at_once, read_threads=at_once, memory=memory or unlimited_budget()
            ),
            options=ReplicaOptions(tick_seconds=1e6, election_ticks=10, **options),
        )
    )
    replica.start()
    await replica.api.consensus.linearizable()
    return replica
