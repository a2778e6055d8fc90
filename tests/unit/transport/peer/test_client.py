"""The typed client finds a member, identifies its caller, and reports every failure as one of two errors."""

from unittest.mock import AsyncMock

import pytest

from raftkv import errors
from raftkv.pb import peer_pb2
from raftkv.pb.peer_pb2 import Acquaintance, Introduction
from raftkv.protocol.status import StatusError
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

pytestmark = pytest.mark.loop("virtual")


def test_every_method_of_the_service_has_a_constant_with_its_types() -> None:
    methods = peer_pb2.DESCRIPTOR.services_by_name["Peer"].methods_by_name
    assert sorted(rpc.path for rpc in rpcs.ALL) == sorted(f"/raftkvpb.Peer/{name}" for name in methods)
    for rpc in rpcs.ALL:
        assert rpc.request.DESCRIPTOR is methods[rpc.name].input_type
        if rpc not in (rpcs.LEASE_TIME_TO_LIVE, rpcs.VOTE):
            assert rpc.decode_response(b"").DESCRIPTOR is methods[rpc.name].output_type


async def test_each_call_uses_the_current_url_unless_one_is_given() -> None:
    urls: dict[int, str] = {}
    call = AsyncMock(return_value=Acquaintance(changed_at=7).SerializeToString())
    client = PeerClient(call, lambda peer: [("to", str(peer))], urls.get)
    with pytest.raises(NoAnswer, match="member 2 is not known"):
        await client.call(2, rpcs.INTRODUCE, Introduction(), timeout=1.0)
    for known, given in [("old", None), ("new", None), ("new", "other")]:
        urls[2] = known
        assert (await client.call(2, rpcs.INTRODUCE, Introduction(), timeout=1.0, url=given)).changed_at == 7
        call.assert_awaited_with(given or known, rpcs.INTRODUCE.path, b"", [("to", "2")], timeout=1.0)


@pytest.mark.parametrize("outcome", [b"\xff", ConnectionResetError(), errors.Stopped()])
async def test_a_failure_is_no_answer_with_a_reason(outcome: bytes | Exception) -> None:
    client = PeerClient(AsyncMock(side_effect=[outcome]), url=str)
    with pytest.raises(NoAnswer, match=r"\w") as caught:
        await client.call(2, rpcs.INTRODUCE, Introduction(), timeout=1.0)
    assert caught.value.status is (outcome if isinstance(outcome, StatusError) else None)


async def test_not_leader_is_raised_as_itself() -> None:
    status = StatusError(errors.NotLeader().code, errors.NotLeader.TEXT)
    client = PeerClient(AsyncMock(side_effect=status), url=str)
    with pytest.raises(errors.NotLeader):
        await client.call(2, rpcs.CHANGE_MEMBERS, peer_pb2.MemberChange(), timeout=1.0)
