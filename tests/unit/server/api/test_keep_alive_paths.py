"""Keep-alive streams with a client that does not read, through the JSON gateway, and with authentication."""

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from raftkv.load.policy import MAX_RENEWALS_IN_ORDER
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code
from raftkv.replica.api import ReplicaApi
from raftkv.server.api.lease import LeaseService
from raftkv.server.gateway.json_responses import JsonResponses
from raftkv.store.auth import Caller
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.transport.grpc import Context, Method, Requests
from raftkv.transport.grpc.framing import Deframer, frame
from raftkv.transport.http import frames
from tests.support.replica.idle import leading_replica
from tests.support.serving import grpc_app
from tests.unit.server.gateway.service import port
from tests.unit.transport.http.memory import POST, Client, run_iterations

pytestmark = pytest.mark.loop("virtual")

KEEP_ALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"


class KeepAliveCall:
    """One call to a member that renews any lease at once. Its flow-control window is closed at first."""

    def __init__(self, api: ReplicaApi) -> None:
        self.api = api
        api.leases.renew = Mock(side_effect=self._renew)  # type: ignore[method-assign]
        self.renewed: list[int] = []
        self.audited: list[Code] = []
        app = grpc_app({KEEP_ALIVE: Method.bidi(self._serve)})
        self.client = Client(port(app), settings=[(frames.INITIAL_WINDOW_SIZE, 0)])

    def _serve(self, requests: Requests, context: Context) -> AsyncIterator[bytes]:
        context.observe_requests(lambda _, __, code: self.audited.append(code))
        return LeaseService(self.api).lease_keep_alive(requests, context)

    def _renew(self, lease_id: int, period_seconds: float, on_deferred: object) -> asyncio.Future[int]:
        self.renewed.append(lease_id)
        ttl = asyncio.get_running_loop().create_future()
        ttl.set_result(10)
        return ttl

    def open_window(self) -> None:
        self.client.send(frames.number_frame(frames.WINDOW_UPDATE, 1, 1 << 20))

    def request(self, lease_ids: Sequence[int]) -> None:
        requests = [frame(pb.LeaseKeepAliveRequest(ID=one).SerializeToString(), 100) for one in lease_ids]
        self.client.send(frames.frame(frames.DATA, 0, 1, b"".join(requests)))

    async def body(self) -> bytes:
        await asyncio.sleep(0.1)
        return b"".join(one.payload for one in self.client.received() if one.kind == frames.DATA)

    async def answered(self) -> list[int]:
        return [pb.LeaseKeepAliveResponse.FromString(one).ID for one in Deframer(b"", 100).feed(await self.body())]


async def open_call(directory: Path, path: str = KEEP_ALIVE, content_type: str = "application/grpc") -> KeepAliveCall:
    call = KeepAliveCall((await leading_replica(directory, Store(Backend()))).api)
    headers = [*POST[:2], (":path", path), *POST[3:], ("content-type", content_type)]
    call.client.send(call.client.headers(1, headers, end=False))
    return call


@pytest.mark.parametrize("iterations", range(4))
async def test_the_window_may_open_in_any_iteration(tmp_path: Path, iterations: int) -> None:
    call = await open_call(tmp_path)
    call.request([1, 2, 3])
    await run_iterations(iterations)
    call.open_window()
    assert await call.answered() == [1, 2, 3]


async def test_a_congested_stream_keeps_renewing_up_to_a_limit(tmp_path: Path) -> None:
    lease_ids = list(range(1, MAX_RENEWALS_IN_ORDER + 10))
    call = await open_call(tmp_path)
    for lease_id in lease_ids:
        call.request([lease_id])
        assert await call.answered() == []
    assert len(call.renewed) == MAX_RENEWALS_IN_ORDER
    call.open_window()
    assert await call.answered() == lease_ids


async def test_the_json_gateway_sends_all_responses_before_the_call_ends(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    send_lines = JsonResponses._send_lines

    async def send_later(self: JsonResponses, lines: list[bytes]) -> None:
        await asyncio.sleep(0.01)
        await send_lines(self, lines)

    monkeypatch.setattr(JsonResponses, "_send_lines", send_later)
    call = await open_call(tmp_path, "/v3/lease/keepalive", "application/json")
    call.open_window()
    call.client.send(frames.frame(frames.DATA, frames.END_STREAM, 1, b'{"ID":1}{"ID":2}{"ID":3}'))
    assert [json.loads(line)["result"]["ID"] for line in (await call.body()).splitlines()] == ["1", "2", "3"]


async def test_later_renewals_of_a_user_are_checked_without_a_task(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = await open_call(tmp_path)
    api, auth = call.api, call.api.state.auth
    await api.consensus.propose("lease_grant", pb.LeaseGrantRequest(ID=7, TTL=100).SerializeToString())
    await api.consensus.propose("put", pb.PutRequest(key=b"k", lease=7).SerializeToString())
    for user in ("root", "ann"):
        auth.user_add(pb.AuthUserAddRequest(name=user), b"")
        auth.user_grant_role(user, "root")
    auth.enable()
    monkeypatch.setattr(api.authenticator, "identify", AsyncMock(return_value=Caller("ann", auth.revision)))
    call.open_window()
    for renewed_at_once in ([], [7, 7]):
        call.request([7])
        assert call.renewed == renewed_at_once
        assert await call.answered() == [7]

    auth.user_revoke_role("ann", "root")
    call.request([7, 7])
    assert call.audited == [Code.OK, Code.OK, Code.PERMISSION_DENIED]
    await asyncio.sleep(0.1)
    trailers = call.client.received()[0]
    assert int(dict(call.client.decoder.decode(trailers.payload))["grpc-status"]) == Code.PERMISSION_DENIED
    assert call.renewed == [7, 7]
