"""What a probe concludes from a process's log and reads. test_reconcile.py probes real clones."""

import random
from unittest.mock import AsyncMock, Mock

import pytest

from raftkv import errors
from raftkv.pb.peer_pb2 import Description, ProbeRequest, ProbeResponse
from raftkv.replica.members.probes import Presence, Prober
from raftkv.transport.peer.client import NoAnswer


@pytest.mark.parametrize(
    ("index", "term", "losses", "presence"),
    [
        (7, 3, 1, Presence.DETACHED),
        (6, 3, 1, Presence.OUTDATED),
        (9, 2, 1, Presence.OUTDATED),
        (7, 3, 0, Presence.OUTDATED),
        (6, 3, 2, Presence.DETACHED),
    ],
)
@pytest.mark.loop("virtual")
async def test_a_log_is_outdated_if_it_lacks_acknowledged_entries_without_a_new_loss(
    index: int, term: int, losses: int, presence: Presence
) -> None:
    leader = Mock(followers=lambda: {2: Mock(match=7, losses=1)}, log=Mock(term={7: 3}.get))
    peers = Mock(call=AsyncMock(return_value=ProbeResponse(last_index=index, last_term=term, losses=losses)))
    assert (await Prober(leader, Mock(), Mock(), peers, random.Random(1)).probe(2, ["url"])).presence is presence


@pytest.mark.loop("virtual")
async def test_a_read_that_began_before_a_membership_change_does_not_count() -> None:
    node, membership = Mock(id=2, leader=1, losses=0, log=Mock(last_index=7, last_term=3)), Mock(changed_at=0)

    async def read() -> None:
        if membership.changed_at:
            raise errors.Timeout
        membership.changed_at = 7

    assert not (await Prober(node, membership, read, Mock(), Mock()).answer(1, ProbeRequest())).connected


@pytest.mark.parametrize(
    ("answer", "has_no_data"),
    [
        pytest.param(Description(identity={"member_id": 2}, empty=True), True, id="empty"),
        pytest.param(Description(unsure=True), True, id="lost"),
        pytest.param(Description(identity={"member_id": 2}, unsure=True), False, id="starting"),
        pytest.param(Description(identity={"member_id": 2}), False, id="in repair"),
        pytest.param(NoAnswer("connection refused"), False, id="stopping"),
    ],
)
@pytest.mark.loop("virtual")
async def test_a_process_without_a_replica_may_still_have_the_data(answer: object, has_no_data: bool) -> None:
    leader = Mock(followers=dict, log=Mock(term={}.get))
    refusal = NoAnswer(errors.Stopped.TEXT, errors.Stopped())
    peers = Mock(call=AsyncMock(side_effect=refusal), call_at=AsyncMock(side_effect=[answer]))
    found = await Prober(leader, Mock(), Mock(), peers, random.Random(1)).probe(2, ["url"])
    assert (found.presence, found.has_no_data) == (Presence.ABSENT, has_no_data)
