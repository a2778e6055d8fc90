"""The calls that a member serves while it drains its clients."""

from unittest.mock import patch

import pytest
from google.protobuf.message import Message

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.drain import GO_RETRY_MESSAGE, USER_AGENT
from raftkv.protocol.status import StatusError
from raftkv.replica.driver.availability import Outage
from raftkv.server.api.access import RULES
from raftkv.server.api.drain import KEEP_ALIVE, MAX_RETURNS, WATCH, ClientDrain
from raftkv.server.api.local_calls import STATUS, is_local
from raftkv.transport.grpc import Context

GO = {b"user-agent": b"grpc-go/1.83.2", b"client-api-version": b"3.7"}
OWN = {b"user-agent": f"{USER_AGENT} grpc-python/1.70".encode()}
OTHERS = [{}, {b"user-agent": b"grpc-go/1.83.2"}, GO | {b"user-agent": b"grpc-python/1.70"}]
PUT_PATH = "/etcdserverpb.KV/Put"
GET, LOCAL_GET = (pb.RequestOp(request_range=pb.RangeRequest(key=b"k", serializable=one)) for one in (False, True))
PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"k"))


def context(headers: dict[bytes, bytes]) -> Context:
    return Context(headers.items(), ("127.0.0.1", 1), None)


def draining(cause: Outage | str = Outage.CUT_OFF) -> ClientDrain:
    drain = ClientDrain()
    drain.begin(cause)
    return drain


async def refused_put(drain: ClientDrain, headers: dict[bytes, bytes], message: bytes = b"") -> tuple[str, float]:
    """Return the error message of a put, and its delay (seconds)."""

    async def put() -> None:
        if refusal := drain.refusal(PUT_PATH, message, context(headers)):
            await refusal()

    with patch("asyncio.timeout", side_effect=TimeoutError) as pause, pytest.raises(StatusError) as caught:
        await put()
    return caught.value.message, sum(call.args[0] for call in pause.call_args_list)


@pytest.mark.parametrize("cause", [*Outage, "this member is joining"])
def test_only_clients_that_resume_are_drained(cause: Outage | str) -> None:
    drain = draining(cause)
    for other in map(context, OTHERS):
        assert not any(drain.refusal(path, b"", other) or drain.ends_stream(path, other) for path in RULES)
    for known in map(context, (GO, OWN)):
        assert drain.refusal(PUT_PATH, b"", known)
        assert not drain.refusal(STATUS, b"", known)
        ended = {path for path in RULES if drain.ends_stream(path, known)}
        exceptions = {Outage.STALLED: {WATCH}, Outage.NO_ROOM: {WATCH}, Outage.BEHIND: set()}
        assert ended == exceptions.get(cause, {WATCH, KEEP_ALIVE})
    drain.end()
    assert not drain.refusal(PUT_PATH, b"", context(GO))


@pytest.mark.parametrize("members", [1, 3, 5])
async def test_the_attempts_of_the_go_client_last_for_minutes(members: int) -> None:
    drains = [draining() for _ in range(members)]
    refusals = [await refused_put(drains[attempt % members], GO) for attempt in range(100)]
    assert {text for text, _ in refusals} == {GO_RETRY_MESSAGE}
    assert sum(seconds for _, seconds in refusals) > 280
    assert await refused_put(drains[0], GO, b"another call") == (GO_RETRY_MESSAGE, 0)


async def test_a_call_that_requires_a_leader_and_keeps_returning_gets_no_leader() -> None:
    drain = draining()
    texts = [(await refused_put(drain, GO | {b"hasleader": b"true"}))[0] for _ in range(MAX_RETURNS + 1)]
    assert texts == [*[GO_RETRY_MESSAGE] * MAX_RETURNS, errors.NoLeader.TEXT]


def test_a_stream_that_keeps_returning_is_served() -> None:
    drain = draining()
    served = [not drain.refusal(WATCH, b"", context(GO)) for _ in range(MAX_RETURNS + 2)]
    assert served == [*[False] * MAX_RETURNS, True, False]


@pytest.mark.parametrize(
    ("method", "message", "served"),
    [
        ("KV/Range", LOCAL_GET.request_range, True),
        ("KV/Range", GET.request_range, False),
        ("KV/RangeStream", LOCAL_GET.request_range, True),
        ("KV/RangeStream", GET.request_range, False),
        ("KV/Txn", pb.TxnRequest(success=[LOCAL_GET], failure=[LOCAL_GET]), True),
        ("KV/Txn", pb.TxnRequest(success=[LOCAL_GET, GET]), False),
        ("KV/Txn", pb.TxnRequest(success=[LOCAL_GET], failure=[PUT]), False),
        ("KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(success=[PUT]))]), False),
        ("Cluster/MemberList", pb.MemberListRequest(), True),
        ("Cluster/MemberList", pb.MemberListRequest(linearizable=True), False),
    ],
)
def test_reads_are_served_if_they_are_serializable(method: str, message: Message, served: bool) -> None:
    assert is_local(f"/etcdserverpb.{method}", message.SerializeToString()) is served
    assert is_local(f"/etcdserverpb.{method}", b"\xff"), "the handler refuses a malformed request"
