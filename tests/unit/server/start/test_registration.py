"""Which voters a new member counts when it registers."""

import asyncio
from typing import Any

import pytest

from raftkv.pb.peer_pb2 import Acquaintance
from raftkv.pb.rpc_pb2 import Member
from raftkv.replica.state.membership import Membership
from raftkv.server.datadir.identity import Identity
from raftkv.server.start.registration import Registration
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store

MEMBERS = [Member(ID=number, peerURLs=[f"http://m{number}:2380"], isLearner=number > 6) for number in range(1, 10)]
"""Six voters and three learners. The first voter has founded the cluster alone, and the last one is new."""


@pytest.mark.parametrize(
    "answer",
    [
        pytest.param(Acquaintance(), id="in repair"),
        pytest.param(Acquaintance(members=MEMBERS[:2], changed_at=3), id="lagging"),
    ],
)
async def test_a_new_member_needs_a_majority_of_the_voters_that_it_was_introduced_to(answer: Acquaintance) -> None:
    membership = Membership(Store(Backend()))
    membership.bootstrap(MEMBERS[:1], MEMBERS)
    may_answer = {member.peerURLs[0]: asyncio.Event() for member in MEMBERS}

    async def call(url: str, *_: Any, **__: Any) -> bytes:
        await may_answer[url].wait()
        return answer.SerializeToString()

    search = asyncio.create_task(
        Registration(
            Identity(cluster_id=1, member_id=6, cluster_token="").authenticator(), membership, call, dict
        ).run()
    )
    for member in MEMBERS[:3]:
        assert not search.done()
        may_answer[member.peerURLs[0]].set()
        for _ in range(10):
            await asyncio.sleep(0)
    assert search.done()
    search.result()
