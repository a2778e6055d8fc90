"""The status that a member reports."""

import pytest

from raftkv.pb import rpc_pb2
from raftkv.raft import (
    Heartbeat,
    Role,
)
from tests.support.replica.alone import apply
from tests.support.replica.follower import (
    PUT,
    Follower,
    new_status,
)


@pytest.mark.loop("virtual")
async def test_the_status_follows_the_components_that_it_reads() -> None:
    one = Follower()
    status = new_status(one)
    assert (status.leader, status.failed) == (0, False)
    one.node.step(Heartbeat(sender=2, to=1, term=4, commit=0, context=b""))
    apply(one.state, put=PUT)
    one.fail_stop.fail(OSError("fsync failed"))
    assert (status.leader, status.role, status.failed) == (2, Role.FOLLOWER, True)
    header = rpc_pb2.RangeResponse.FromString(status.header()).header
    assert header == rpc_pb2.ResponseHeader(cluster_id=7, member_id=1, revision=2, raft_term=4)
