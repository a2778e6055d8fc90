"""Helpers for tests that build components without a replica."""

import asyncio
import random
from typing import Any

from raftkv.load.tasks import finish
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import ConfState, Entry, EntryKind, HardState, RaftConfig, RaftNode
from raftkv.replica.state.membership import Membership
from raftkv.replica.state.state_machine import ReplicatedState
from raftkv.store.mvcc import Store


def new_node(*voters: int) -> RaftNode:
    return RaftNode(RaftConfig(id=1, random=random.Random(1)), ConfState(voters=voters), HardState(), [])


def new_state(store: Store) -> ReplicatedState:
    membership = Membership(store)
    membership.bootstrap([rpc_pb2.Member(ID=1)])
    return ReplicatedState(store, membership)


def apply(state: ReplicatedState, **operation: Any) -> None:
    data = log_pb2.Batch(proposals=[log_pb2.Proposal(**operation)]).SerializeToString()
    finish(state.apply(Entry(1, state.index + 1, EntryKind.NORMAL, data)))


async def settle() -> None:
    """Run everything that waits for no timer."""
    await asyncio.sleep(0.001)
