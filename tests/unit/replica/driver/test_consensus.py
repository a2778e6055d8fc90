"""Queueing writes and reads for the Ready loop."""

import pytest

from raftkv import errors
from tests.support.replica.alone import settle
from tests.support.replica.follower import (
    PUT,
    Follower,
    new_consensus,
)


@pytest.mark.loop("virtual")
async def test_writes_and_reads_are_queued_for_the_ready_loop_until_the_member_stops() -> None:
    one, queued = Follower(), list[bool]()
    one.wakeup.subscribe(lambda: queued.append(one.proposals.queued))
    consensus = new_consensus(one)
    read = consensus.linearizable()
    await settle()
    write = consensus.propose("put", PUT.SerializeToString())
    await settle()
    assert (queued, read.done(), write.done()) == ([False, True], False, False)
    one.fail_stop.close()
    with pytest.raises(errors.Stopped):
        consensus.propose("put", PUT.SerializeToString())
    with pytest.raises(errors.Stopped):
        consensus.linearizable()
