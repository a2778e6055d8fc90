"""How the Ready loop forwards proposals to the leader."""

import asyncio
import random
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.pb import log_pb2
from raftkv.raft import (
    Message,
    Propose,
)
from raftkv.replica.driver.applier import Applier
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.driver.ready_loop import ReadyLoop
from tests.support.replica.alone import settle
from tests.support.replica.follower import (
    HEARTBEAT,
    PUT,
    Follower,
    new_applier,
    new_writer,
)
from tests.support.replica.threads import Thread


def new_ready_loop(
    one: Follower, directory: Path, sent: list[Message], connected: set[int], applier: Applier
) -> ReadyLoop:
    return ReadyLoop(
        one.node,
        one.state,
        proposals=one.proposals,
        reads=one.reads,
        writer=new_writer(one, directory, Thread()),
        applier=applier,
        leadership=one.leadership,
        send=sent.extend,
        is_connected=connected.__contains__,
        on_not_leading=lambda: None,
    )


@pytest.mark.loop("virtual")
async def test_proposals_wait_for_a_stream_to_the_leader_and_leave_as_one_batch(tmp_path: Path) -> None:
    one, sent, connected = Follower(), list[Message](), set[int]()
    ready_loop = new_ready_loop(one, tmp_path, sent, connected, new_applier(one))
    one.node.step(HEARTBEAT)
    for _ in range(2):
        one.proposals.add(one.proposals.prepare("put", PUT.SerializeToString()))
    ready_loop.run()
    await settle()
    assert (one.proposals.queued, one.leadership.changes) == (True, 1)
    connected.add(2)
    ready_loop.run()
    ((batch,),) = (message.data for message in sent if isinstance(message, Propose))
    assert len(log_pb2.Batch.FromString(batch).proposals) == 2


@pytest.mark.loop("virtual")
@pytest.mark.plain_python("replaces the applier")
async def test_a_throttled_proposal_leaves_as_soon_as_the_previous_one_is_applied(tmp_path: Path) -> None:
    one, sent, memory = Follower(), list[Message](), MemoryBudget(Limits(1 << 20, 16, limited=True))
    one.proposals = Proposals(asyncio.get_running_loop(), 1, random.Random(1), timeout_seconds=5.0, memory=memory)
    first, second = (one.proposals.prepare("put", PUT.SerializeToString()) for _ in range(2))
    one.proposals.add(first)
    one.proposals.submit_batch(1, 1, lambda batch: None)
    one.proposals.add(second)
    one.node.step(HEARTBEAT)
    applier = Mock(add=lambda committed: one.proposals.resolve(first.id, []))
    new_ready_loop(one, tmp_path, sent, {2}, applier).run()
    assert [message.data for message in sent if isinstance(message, Propose)] == [(second.framed,)]
