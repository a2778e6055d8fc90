"""What the leader counts as healthy before it removes a voter."""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from raftkv.pb.members_pb2 import ReconcileRequest
from raftkv.pb.rpc_pb2 import Member
from raftkv.raft import Role
from raftkv.raft.config import DiskStatus
from raftkv.replica.driver.forwarding import Forwarder
from raftkv.replica.members.probes import Finding, Presence
from raftkv.replica.members.reconciler import Reconciler
from tests.support.replica.conditions import poll_until

DETACHED = Finding(Presence.DETACHED, "url", "cannot read")
HEALTHY = {"silent_ticks": 0, "disk_ticks": 0, "disk_full": False, "damaged": False, "match": 7}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("disk", "follower", "problem"),
    [
        (DiskStatus(full=True), {}, "a has a full disk"),
        (DiskStatus(stalled=True), {}, "a has a stalled disk"),
        (DiskStatus(damaged=True), {}, "a has a damaged store"),
        (DiskStatus(), {"disk_full": True}, "b has a full disk"),
        (DiskStatus(), {"disk_ticks": 10}, "b has a stalled disk"),
        (DiskStatus(), {"damaged": True}, "b has a damaged store"),
        (DiskStatus(), {"silent_ticks": 10}, "b does not respond to heartbeats"),
        (DiskStatus(), {"learner": True, "lacks_memory": True}, "b has too little memory for the index"),
        (DiskStatus(), {"learner": True, "has_capacity": False}, "b has only just reconnected"),
        (DiskStatus(), {"found": DETACHED}, "b cannot read"),
        (DiskStatus(), {"found": DETACHED, "disk_full": True}, "b has a full disk"),
        (DiskStatus(), {"match": 6}, "b has not caught up yet"),
    ],
)
@pytest.mark.loop("virtual")
async def test_no_voter_is_removed_while_a_listed_one_is_unhealthy(
    disk: DiskStatus, follower: dict[str, Any], problem: str
) -> None:
    members = [Member(ID=id_, name=name, peerURLs=[f"http://{name}:2380"]) for id_, name in enumerate("abc", 1)]
    node = Mock(id=1, leader=1, role=Role.LEADER, disk=disk, log=Mock(commit=7), config=Mock(election_ticks=10))
    members[1].isLearner = follower.get("learner", False)
    node.conf_state.learners = [member.ID for member in members if member.isLearner]
    node.followers.return_value = {2: Mock(**HEALTHY | follower), 3: Mock(**HEALTHY)}
    reconciler = Reconciler(
        node,
        Mock(members=members),
        Mock(
            lacks_memory=lambda _: follower.get("lacks_memory", False),
            change_here=lambda *_, **__: pytest.fail("a voter is removed"),
        ),
        Mock(probe=AsyncMock(return_value=follower.get("found", Finding(Presence.CONNECTED, "url")))),
        until=poll_until,
        linearizable=AsyncMock(),
        transfer_leadership=pytest.fail,
        peers=AsyncMock(),
        forwarder=Forwarder(node, poll_until, 5.0),
        max_learners=1,
    )
    response = await reconciler.step(ReconcileRequest(members=members[:2], allow_removal=True))
    assert response.obstacle.endswith(problem)
