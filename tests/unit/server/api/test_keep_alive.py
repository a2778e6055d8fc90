"""The order of the responses of a keep-alive stream, and its errors."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv import errors
from raftkv.load.policy import MAX_RENEWALS_IN_ORDER
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code, StatusError
from raftkv.server.api.keep_alive import ORDER_SECONDS
from raftkv.server.api.lease import LeaseService
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.transport.grpc import Context, Method, Requests
from raftkv.transport.grpc.framing import Deframer, frame
from raftkv.transport.http import frames
from tests.support.budgets import server_load
from tests.support.replica.alone import settle
from tests.support.replica.idle import leading_replica
from tests.support.serving import grpc_app
from tests.unit.transport.http.memory import POST, Client

pytestmark = pytest.mark.loop("virtual")

CALL = [*POST[:2], (":path", "/s/M"), *POST[3:], ("content-type", "application/grpc")]


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("count", [1, 3])
async def test_responses_keep_their_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int, fails: bool
) -> None:
    replica, renewals = await leading_replica(tmp_path, Store(Backend())), list[asyncio.Future[int]]()

    def renew(lease_id: int, period_seconds: float, on_deferred: object) -> asyncio.Future[int]:
        renewals.append(asyncio.get_running_loop().create_future())
        return renewals[-1]

    monkeypatch.setattr(replica.api.leases, "renew", renew)
    client = Client(grpc_app({"/s/M": Method.bidi(LeaseService(replica.api).lease_keep_alive)}))
    client.send(client.headers(1, CALL, end=False))
    await settle()
    for lease_id in range(1, count + 1):
        request = frame(pb.LeaseKeepAliveRequest(ID=lease_id).SerializeToString(), 100)
        client.send(frames.frame(frames.DATA, frames.END_STREAM if lease_id == count else 0, 1, request))
        assert len(renewals) == 1, "only the first renewal starts without a task"
    await settle()
    for renewal in reversed(renewals):
        if fails and renewal is renewals[0]:
            renewal.set_exception(errors.NoLeader())
        else:
            renewal.set_result(10)
        await settle()
    sent = [one for one in client.received() if one.stream]
    messages = Deframer(b"", 100).feed(b"".join(one.payload for one in sent if one.kind == frames.DATA))
    answered = [pb.LeaseKeepAliveResponse.FromString(message).ID for message in messages]
    assert answered == ([] if fails else list(range(1, count + 1)))
    status = dict(client.decoder.decode(sent[-1].payload))["grpc-status"]
    assert int(status) == (Code.UNAVAILABLE if fails else Code.OK)


@pytest.mark.parametrize("malformed", [False, True])
async def test_interceptors_see_the_error_and_nothing_is_renewed_after_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, malformed: bool
) -> None:
    replica, renewed, seen = await leading_replica(tmp_path, Store(Backend())), [], []

    def renew(lease_id: int, period_seconds: float, on_deferred: object) -> asyncio.Future[int]:
        renewed.append(lease_id)
        future = asyncio.get_running_loop().create_future()
        future.set_exception(errors.NoLeader())
        return future

    async def intercepted(requests: Requests, context: Context) -> AsyncIterator[bytes]:
        try:
            async for response in LeaseService(replica.api).lease_keep_alive(requests, context):
                yield response
        except StatusError as error:
            seen.append(error.code)
            raise

    monkeypatch.setattr(replica.api.leases, "renew", renew)
    client = Client(grpc_app({"/s/M": Method.bidi(intercepted)}))
    client.send(client.headers(1, CALL, end=False))
    await settle()
    request = frame(pb.LeaseKeepAliveRequest(ID=7).SerializeToString(), 100)
    client.send(frames.frame(frames.DATA, 0, 1, frame(b"\xff", 100) + request if malformed else request))
    await settle()
    assert (seen, renewed) == (([Code.INTERNAL], []) if malformed else ([Code.UNAVAILABLE], [7]))


@pytest.mark.parametrize("stalled", [False, True])
async def test_only_a_stalled_log_changes_the_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, stalled: bool
) -> None:
    slow, fast, count = 1, 2, MAX_RENEWALS_IN_ORDER + 10 if stalled else 1
    replica, deferred = await leading_replica(tmp_path, Store(Backend())), list[asyncio.Future[int]]()

    def renew(lease_id: int, period_seconds: float, on_deferred: Callable[[], None]) -> asyncio.Future[int]:
        future = asyncio.get_running_loop().create_future()
        if lease_id == fast:
            future.set_result(10)
        else:
            deferred.append(future)
            on_deferred()
        return future

    async def exchange(lease_ids: list[int], seconds: float = 0.01) -> list[int]:
        requests = [frame(pb.LeaseKeepAliveRequest(ID=one).SerializeToString(), 100) for one in lease_ids]
        client.send(frames.frame(frames.DATA, 0, 1, b"".join(requests)))
        await asyncio.sleep(seconds)
        body = b"".join(one.payload for one in client.received() if one.kind == frames.DATA)
        return [pb.LeaseKeepAliveResponse.FromString(message).ID for message in Deframer(b"", 100).feed(body)]

    monkeypatch.setattr(replica.api.leases, "renew", renew)
    client = Client(grpc_app({"/s/M": Method.bidi(LeaseService(replica.api).lease_keep_alive)}))
    client.send(client.headers(1, CALL, end=False))
    await settle()
    assert await exchange([slow] * count + [fast], ORDER_SECONDS / 2) == []
    if stalled:
        assert await exchange([], ORDER_SECONDS) == [fast]
        assert await exchange([fast]) == [fast]
    assert all(future.cancelled() for future in deferred[:-1])
    # The responses also have to wait for the client.
    client.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, 0)]))
    deferred[-1].set_result(10)
    assert await exchange([]) == []
    client.send(frames.settings([(frames.INITIAL_WINDOW_SIZE, frames.DEFAULT_WINDOW)]))
    assert await exchange([]) == ([slow] * count if stalled else [slow, fast])
    for _ in range(2):
        assert await exchange([fast]) == [fast]


async def test_the_repeats_of_a_late_renewal_share_the_next_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica, load = await leading_replica(tmp_path, Store(Backend())), server_load()
    renewals = [asyncio.get_running_loop().create_future() for _ in range(2)]
    monkeypatch.setattr(replica.api.leases, "renew", Mock(side_effect=renewals))
    client = Client(grpc_app({"/s/M": Method.bidi(LeaseService(replica.api).lease_keep_alive)}, load=load), load=load)
    client.send(client.headers(1, CALL, end=False))
    await settle()
    client.send(frames.frame(frames.DATA, 0, 1, 10 * frame(pb.LeaseKeepAliveRequest(ID=7).SerializeToString(), 100)))
    await settle()
    # The first renewal began before the repeats were read, so it cannot confirm them.
    for renewal, responses in zip(renewals, (1, 9), strict=True):
        renewal.set_result(10)
        await settle()
        body = b"".join(one.payload for one in client.received() if one.kind == frames.DATA)
        assert len(list(Deframer(b"", 100).feed(body))) == responses
    assert not load.scheduler.bursts.spent
