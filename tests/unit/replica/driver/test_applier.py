"""The applier's budget for one event loop iteration."""

import pytest

from raftkv.pb import log_pb2
from raftkv.raft import (
    AppendEntries,
    Entry,
    EntryKind,
)
from tests.support.replica.alone import settle
from tests.support.replica.follower import (
    PUT,
    Follower,
    new_applier,
)


@pytest.mark.loop("virtual")
async def test_entries_beyond_the_budget_are_applied_in_later_iterations() -> None:
    one, puts = Follower(), list[int]()
    data = log_pb2.Batch(proposals=[log_pb2.Proposal(put=PUT)]).SerializeToString()
    one.node.step(
        AppendEntries(
            sender=2,
            to=1,
            term=1,
            prev_log_index=0,
            prev_log_term=0,
            entries=[Entry(1, index, EntryKind.NORMAL, data) for index in (1, 2, 3)],
            commit=3,
        )
    )
    committed = []
    while one.node.has_ready():
        ready = one.node.ready()
        one.node.advance(ready)
        committed += ready.committed
    new_applier(one, puts.append).add(committed)
    assert (one.state.index, one.node.log.applied) == (1, 1)
    await settle()
    assert (one.state.index, one.node.log.applied, puts) == (3, 3, [1, 1, 1])
