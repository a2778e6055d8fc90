"""A replica whose peers are played by the test."""

import random
from pathlib import Path

from raftkv.pb import rpc_pb2
from raftkv.raft import (
    HardState,
    Message,
    RaftConfig,
    RaftNode,
)
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.environment import ReplicaOptions
from raftkv.replica.replica import Replica
from raftkv.replica.runtime.background import Blocking
from raftkv.replica.state.membership import Membership
from raftkv.replica.wiring import Components
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.builders.store_steps import open_backend
from tests.support.replica.environment import make_environment
from tests.support.replica.threads import Thread


def member_of_three(directory: Path, sent: list[Message], run_wal: Blocking) -> Replica:
    store = Store(open_backend(directory / "store"))
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=number) for number in (1, 2, 3)])
    rng = random.Random(1)
    return Replica(
        Components(
            node=RaftNode(RaftConfig(id=1, random=rng), membership.conf_state, HardState(), []),
            wal=Wal.create(OsDisk(), str(directory / "wal"), b""),
            store=store,
            membership=membership,
            headers=HeaderEncoder(1, 1),
            environment=make_environment(
                rng, send=sent.extend, wal_thread=run_wal, flush_thread=Thread().run, reclaim_thread=Thread().run
            ),
            options=ReplicaOptions(tick_seconds=1.0, election_ticks=10),
        )
    )
