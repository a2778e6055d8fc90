"""A long backlog is sent in several steps, so that encoding it does not hold up the leader."""

from raftkv.raft import AppendEntries
from raftkv.raft.leader import BURST_BYTES
from tests.unit.raft.group import Group


def test_responses_pace_a_backlog() -> None:
    group = Group(2)
    group.elect(1)
    group.nodes[1].propose([bytes(BURST_BYTES // 2)] * 10)
    group.take(1)
    assert sum(len(sent.entries) for sent in group.network if isinstance(sent, AppendEntries)) == 2
    group.settle()
    assert group.nodes[2].log.commit == 11
