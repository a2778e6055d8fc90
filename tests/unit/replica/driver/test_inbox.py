"""The inbox: which messages reach Raft."""

import pytest

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import Limits
from raftkv.raft import AppendEntries, Entry, EntryKind, Heartbeat, Propose
from raftkv.replica.driver.inbox import Inbox
from raftkv.system.resources import UNLIMITED
from tests.support.budgets import unlimited_budget
from tests.support.replica.alone import settle
from tests.support.replica.follower import (
    HEARTBEAT,
    SNAPSHOT,
    Follower,
)
from tests.unit.raft.group import Group

pytestmark = pytest.mark.loop("virtual")


async def test_messages_step_raft_and_wake_the_ready_loop_until_the_member_stops() -> None:
    one, terms = Follower(), list[int]()
    one.wakeup.subscribe(lambda: terms.append(one.node.term))
    inbox = Inbox(
        one.node,
        one.leadership,
        one.fail_stop,
        one.wakeup,
        max_unapplied_bytes=UNLIMITED,
        max_delay_ticks=UNLIMITED,
        memory=unlimited_budget(),
    )
    inbox.receive(HEARTBEAT)
    await settle()
    one.fail_stop.close()
    inbox.receive(Heartbeat(sender=3, to=1, term=2, commit=0, context=b""))
    assert (terms, one.node.leader) == ([1], 2)


async def test_a_snapshot_message_counts_only_with_its_store() -> None:
    one = Follower()
    inbox = Inbox(
        one.node,
        one.leadership,
        one.fail_stop,
        one.wakeup,
        max_unapplied_bytes=UNLIMITED,
        max_delay_ticks=UNLIMITED,
        memory=unlimited_budget(),
    )
    inbox.receive(SNAPSHOT)
    assert not one.node.installing
    assert inbox.offer_snapshot(SNAPSHOT)


@pytest.mark.parametrize(("committed", "accepted"), [(True, 3), (False, 10)])
async def test_entries_are_dropped_while_too_many_committed_ones_wait(committed: bool, accepted: int) -> None:
    one = Follower()
    inbox = Inbox(
        one.node,
        one.leadership,
        one.fail_stop,
        one.wakeup,
        max_unapplied_bytes=250,
        max_delay_ticks=UNLIMITED,
        memory=unlimited_budget(),
    )
    log = one.node.log
    first = log.last_index
    for _ in range(10):
        entry = Entry(1, log.last_index + 1, EntryKind.NORMAL, bytes(100))
        inbox.receive(
            AppendEntries(
                sender=2,
                to=1,
                term=1,
                prev_log_index=log.last_index,
                prev_log_term=log.last_term,
                entries=[entry],
                commit=entry.index if committed else 0,
            )
        )
    assert log.last_index - first == accepted
    inbox.receive(Heartbeat(sender=3, to=1, term=2, commit=0, context=b""))
    assert one.node.leader == 3


@pytest.mark.parametrize(("free_bytes", "kept"), [(1000, 10), (0, 6)])
async def test_forwarded_proposals_wait_for_room_in_the_log(free_bytes: int, kept: int) -> None:
    one, group = Follower(), Group(3, max_uncommitted_bytes=500)
    group.elect(1)
    leader, memory = group.nodes[1], MemoryBudget(Limits(free_bytes, limited=True))
    inbox = Inbox(
        leader,
        one.leadership,
        one.fail_stop,
        one.wakeup,
        max_unapplied_bytes=250,
        max_delay_ticks=UNLIMITED,
        memory=memory,
    )
    first, batches = leader.log.last_index, [bytes([number]) * 100 for number in range(10)]
    inbox.receive(*[Propose(2, 1, leader.term, (batch,)) for batch in batches])
    assert (leader.log.last_index - first, memory.own_bytes) == (3, 100 * (kept - 3))
    for _ in range(3):
        group.take(1)
        group.settle()
        inbox.receive()
    assert [entry.data for entry in leader.log.slice(first + 1, leader.log.last_index + 1)] == batches[:kept]
    assert memory.own_bytes == 0


async def test_a_delayed_proposal_is_dropped_when_its_call_has_timed_out() -> None:
    one, group = Follower(), Group(3)
    group.elect(1)
    leader, memory = group.nodes[1], MemoryBudget(Limits(1000, limited=True))
    parts = one.leadership, one.fail_stop, one.wakeup
    inbox = Inbox(leader, *parts, max_unapplied_bytes=10, max_delay_ticks=2, memory=memory)
    for data in (bytes(100), b"expires", b"waits"):
        inbox.receive(Propose(2, 1, leader.term, (data,)))
        inbox.tick()
    assert memory.own_bytes == len(b"waits")
    group.take(1)
    group.settle()
    inbox.receive()
    assert [entry.data for entry in leader.log.slice(2, leader.log.last_index + 1)] == [bytes(100), b"waits"]
