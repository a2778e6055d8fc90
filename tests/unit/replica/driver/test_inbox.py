"""The inbox: which messages reach Raft."""

import pytest

from raftkv.raft import AppendEntries, Entry, EntryKind, Heartbeat
from raftkv.replica.driver.inbox import Inbox
from tests.support.replica.alone import in_virtual_time, settle
from tests.support.replica.follower import (
    HEARTBEAT,
    SNAPSHOT,
    Follower,
)


@in_virtual_time
async def test_messages_step_raft_and_wake_the_ready_loop_until_the_member_stops() -> None:
    one, terms = Follower(), list[int]()
    one.wakeup.subscribe(lambda: terms.append(one.node.term))
    inbox = Inbox(one.node, one.leadership, one.fail_stop, one.wakeup)
    inbox.receive(HEARTBEAT)
    await settle()
    one.fail_stop.close()
    inbox.receive(Heartbeat(3, 1, 2, 0, b""))
    assert (terms, one.node.leader) == ([1], 2)


@in_virtual_time
async def test_a_snapshot_message_counts_only_with_its_store() -> None:
    one = Follower()
    inbox = Inbox(one.node, one.leadership, one.fail_stop, one.wakeup)
    inbox.receive(SNAPSHOT)
    assert not one.node.installing
    assert inbox.offer_snapshot(SNAPSHOT)


@pytest.mark.parametrize(("committed", "accepted"), [(True, 3), (False, 10)])
@in_virtual_time
async def test_entries_are_dropped_while_too_many_committed_ones_wait(committed: bool, accepted: int) -> None:
    one = Follower()
    inbox = Inbox(one.node, one.leadership, one.fail_stop, one.wakeup, max_unapplied_bytes=250)
    log = one.node.log
    first = log.last_index
    for _ in range(10):
        entry = Entry(1, log.last_index + 1, EntryKind.NORMAL, bytes(100))
        inbox.receive(AppendEntries(2, 1, 1, log.last_index, log.last_term, [entry], entry.index if committed else 0))
    assert log.last_index - first == accepted
    inbox.receive(Heartbeat(3, 1, 2, 0, b""))
    assert one.node.leader == 3
