"""The calls that a member serves while it drains its clients."""

import asyncio
import itertools
from unittest.mock import patch

import pytest
from google.protobuf.message import Message

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.pb import v3election_pb2, v3lock_pb2
from raftkv.protocol.drain import GO_RETRY_MESSAGE, USER_AGENT
from raftkv.protocol.status import StatusError
from raftkv.replica.driver.availability import Outage
from raftkv.server.interceptors.drain import MAX_PAUSE_SECONDS, MAX_RETURNS, ClientDrain
from raftkv.server.rpcs import KEEP_ALIVE, RPCS, STATUS, WATCH, is_local
from raftkv.transport.grpc import Context
from tests.support.serving import call_context

GO = {b"user-agent": b"grpc-go/1.83.2", b"client-api-version": b"3.7"}
OWN = {b"user-agent": f"{USER_AGENT} grpc-python/1.70".encode()}
OTHERS = [{}, {b"user-agent": b"grpc-go/1.83.2"}, GO | {b"user-agent": b"grpc-python/1.70"}]
PUT_PATH = "/etcdserverpb.KV/Put"
GET, LOCAL_GET = (pb.RequestOp(request_range=pb.RangeRequest(key=b"k", serializable=one)) for one in (False, True))
PUT = pb.RequestOp(request_put=pb.PutRequest(key=b"k"))
LEADER = {b"hasleader": b"true"}
PORTS = itertools.count(1)


def context(headers: dict[bytes, bytes], deadline: float | None = None) -> Context:
    """Return the context of an attempt. Each has a new connection, as behind nginx."""
    return call_context(headers.items(), client=("127.0.0.1", next(PORTS)), deadline=deadline)


def draining(cause: Outage = Outage.CUT_OFF) -> ClientDrain:
    drain = ClientDrain()
    drain.follow(cause)
    return drain


async def refused_put(drain: ClientDrain, headers: dict[bytes, bytes], message: bytes = b"") -> tuple[str, float]:
    """Return the error message of a put, and its delay (seconds)."""

    async def put() -> None:
        if refusal := drain.refusal(PUT_PATH, message, context(headers)):
            await refusal()

    with patch("asyncio.timeout", side_effect=TimeoutError) as pause, pytest.raises(StatusError) as caught:
        await put()
    return caught.value.message, sum(call.args[0] for call in pause.call_args_list)


@pytest.mark.parametrize("cause", Outage)
async def test_only_clients_that_repeat_a_call_are_drained(cause: Outage) -> None:
    drain = draining(cause)
    for other in map(context, OTHERS):
        assert not any(drain.refusal(path, b"", other) for path in RPCS)
    for known in map(context, (GO, OWN)):
        assert drain.refusal(PUT_PATH, b"", known)
        assert not drain.refusal(STATUS, b"", known)
    drain.follow(None)
    assert not drain.refusal(PUT_PATH, b"", context(GO))


async def test_go_is_refused_only_the_streams_that_it_resumes() -> None:
    """Its interceptor repeats no stream, so any other one would fail or end silently."""
    files = (pb.DESCRIPTOR, v3election_pb2.DESCRIPTOR, v3lock_pb2.DESCRIPTOR)
    services = [service for file in files for service in file.services_by_name.values()]
    streams = [f"/{one.full_name}/{call.name}" for one in services for call in one.methods if call.server_streaming]
    refused = {path for path in streams if draining().redirect(path, b"", context(GO), "it starts")}
    assert refused == {WATCH, KEEP_ALIVE}


@pytest.mark.parametrize("client", [GO, OWN, *OTHERS])
@pytest.mark.parametrize("outage", [one for one in Outage if one is not Outage.AUDIT_LOG])
async def test_only_a_stream_that_requires_a_leader_is_ended_or_refused(
    outage: Outage, client: dict[bytes, bytes]
) -> None:
    """`Leadership` ends the open streams of a member that is cut off, at the same time as etcd."""
    drain, plain, strict = draining(outage), context(client), context(client | LEADER)
    assert not any(drain.ends_stream(path, plain) for path in RPCS)
    assert not any(drain.refusal(path, b"", plain) for path in (WATCH, KEEP_ALIVE))
    ended = {WATCH} if outage in (Outage.STALLED, Outage.NO_ROOM) else set()
    assert {path for path in RPCS if drain.ends_stream(path, strict)} == ended
    refusals = {path: refusal for path in (WATCH, KEEP_ALIVE) if (refusal := drain.refusal(path, b"", strict))}
    assert set(refusals) == ({WATCH, KEEP_ALIVE} if outage is Outage.CUT_OFF else ended)
    for refusal in refusals.values():
        with pytest.raises(StatusError, match=errors.NoLeader.TEXT):
            await refusal()


@pytest.mark.parametrize("members", [1, 3, 5])
async def test_the_attempts_of_a_call_without_a_deadline_last_for_minutes(members: int) -> None:
    drains = [draining() for _ in range(members)]
    refusals = [await refused_put(drains[attempt % members], GO) for attempt in range(100)]
    assert {text for text, _ in refusals} == {GO_RETRY_MESSAGE}
    assert sum(seconds for _, seconds in refusals) > 280
    assert max(seconds for _, seconds in refusals) == MAX_PAUSE_SECONDS
    assert await refused_put(drains[0], GO, b"another call") == (GO_RETRY_MESSAGE, 0)


@pytest.mark.loop("virtual")
@pytest.mark.parametrize("cause", [Outage.CUT_OFF, Outage.STALLED])
@pytest.mark.parametrize(("members", "seconds"), [(1, 5), (1, 40), (3, 5), (3, 40), (5, 40)])
async def test_the_attempts_of_a_call_last_until_about_its_deadline(
    cause: Outage, members: int, seconds: float
) -> None:
    clock, drains = asyncio.get_running_loop().time, [draining(cause) for _ in range(members)]
    deadline = clock() + seconds
    for attempt in range(100):
        refusal, began = drains[attempt % members].refusal(PUT_PATH, b"", context(GO, deadline)), clock()
        assert refusal is not None
        with pytest.raises(StatusError, match=GO_RETRY_MESSAGE):
            await refusal()
        assert clock() - began <= ((deadline - began) / 19 if attempt >= members else 0)
    assert deadline - clock() < seconds / 8


async def test_attempts_are_counted_until_the_cause_changes() -> None:
    drain = draining()
    await refused_put(drain, GO)
    drain.follow(Outage.CUT_OFF)
    assert (await refused_put(drain, GO))[1] > 0
    drain.follow(Outage.STALLED)
    assert (await refused_put(drain, GO))[1] == 0


async def test_a_call_that_requires_a_leader_and_keeps_returning_gets_no_leader() -> None:
    drain = draining()
    texts = [(await refused_put(drain, GO | LEADER))[0] for _ in range(MAX_RETURNS + 1)]
    assert texts == [*[GO_RETRY_MESSAGE] * MAX_RETURNS, errors.NoLeader.TEXT]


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
