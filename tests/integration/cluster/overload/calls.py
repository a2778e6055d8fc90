"""The calls of the rows. Each is made once, checks its response, and raises `CallFailed` if the member refuses it."""

import asyncio
import base64
import json
from typing import Any

from grpc import StatusCode

from raftkv.pb import rpc_pb2 as pb
from tests.integration.cluster import http_pages
from tests.integration.cluster.overload.connections import CODES, Call, CallFailed
from tests.integration.cluster.overload.limited_members import ALL
from tests.integration.cluster.overload.scenes import Scene, Step, step
from tests.support.users import PASSWORD

KEY = b"k/put"
"""The key of single puts. Like the keys of the loads, it is in the range `ALL`."""
_LEASE_ID, _LEASE_SECONDS = 1, 600


@step
async def each(scene: Scene, *steps: Step) -> None:
    """Run steps in order."""
    for one in steps:
        await one(scene)


@step
async def new_connection(scene: Scene) -> None:
    """Make the following calls on a new connection."""
    await scene.renew_client()


@step
async def header(scene: Scene, name: str, value: str) -> None:
    """Send a header with the following calls of this connection."""
    scene.client.metadata.append((name, value))


@step
async def log_in(scene: Scene) -> None:
    """Log in as root, and send the token with the following calls."""
    response = await scene.client.unary("Auth/Authenticate", pb.AuthenticateRequest(name="root", password=PASSWORD))
    scene.client.metadata[:] = [("token", pb.AuthenticateResponse.FromString(response).token)]


@step
async def put(scene: Scene, value_bytes: int = 1) -> None:
    await scene.client.unary("KV/Put", pb.PutRequest(key=KEY, value=bytes(value_bytes)))


@step
async def put_as_json(scene: Scene, value_bytes: int = 1) -> None:
    body = {"key": base64.b64encode(KEY).decode(), "value": base64.b64encode(bytes(value_bytes)).decode()}
    status, text = await asyncio.to_thread(http_pages.post, scene.member, "/v3/kv/put", body)
    if status != 200:
        error = json.loads(text)
        raise CallFailed(CODES[error["code"]], f"{status} {error['message']}")


@step
async def put_long_keys(scene: Scene, total_bytes: int, *, at_peer: bool = False) -> None:
    """Grow the index by at least `total_bytes`, with small puts."""
    connection = await scene.connect(scene.peer.endpoint) if at_peer else scene.client
    for number in range(total_bytes // 30_000):
        await connection.unary("KV/Put", pb.PutRequest(key=b"k/%d" % number + bytes(30_000)))


@step
async def unfinished_put(scene: Scene) -> None:
    """Send only the length of a request."""
    await (await scene.client.begin("KV/Put", (100).to_bytes(5), end=False)).result()


@step
async def list_keys(scene: Scene, /, expected: int, **fields: Any) -> None:
    """List all keys with further `fields` of the request, and compare their number."""
    response = await scene.client.unary("KV/Range", pb.RangeRequest(**ALL, **fields))
    found = len(pb.RangeResponse.FromString(response).kvs)
    assert found == expected, f"{found} keys instead of {expected}"


def page(keys: int) -> Step:
    return list_keys(keys, limit=keys)


def keys_exist(count: int) -> Step:
    return list_keys(count, keys_only=True)


@step
async def stream_keys(scene: Scene, expected: int) -> None:
    parts = await (await scene.client.begin("KV/RangeStream", pb.RangeRequest(**ALL))).result()
    assert sum(len(pb.RangeStreamResponse.FromString(part).range_response.kvs) for part in parts) == expected


@step
async def list_without_reading(scene: Scene) -> None:
    await (await scene.client.begin("KV/Range", pb.RangeRequest(**ALL), read=False)).result()


@step
async def delete_keys(scene: Scene, *, prev_kv: bool = False) -> None:
    request = pb.DeleteRangeRequest(**ALL, prev_kv=prev_kv)
    response = pb.DeleteRangeResponse.FromString(await scene.client.unary("KV/DeleteRange", request))
    assert len(response.prev_kvs) == (response.deleted if prev_kv else 0)


@step
async def put_and_list(scene: Scene) -> None:
    """Put a key and list all keys, in one transaction."""
    operations = [pb.RequestOp(request_put={"key": KEY}), pb.RequestOp(request_range=ALL)]
    await scene.client.unary("KV/Txn", pb.TxnRequest(success=operations))


@step
async def delete_and_compact(scene: Scene) -> None:
    response = await scene.client.unary("KV/DeleteRange", pb.DeleteRangeRequest(**ALL))
    revision = pb.DeleteRangeResponse.FromString(response).header.revision
    await scene.client.unary("KV/Compact", pb.CompactionRequest(revision=revision))


@step
async def grant_lease(scene: Scene) -> None:
    await scene.client.unary("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=_LEASE_ID, TTL=_LEASE_SECONDS))


@step
async def renew_lease(scene: Scene) -> None:
    """Renew the lease of `grant_lease` on a new stream."""
    response = await scene.client.unary("Lease/LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=_LEASE_ID))
    assert pb.LeaseKeepAliveResponse.FromString(response).TTL == _LEASE_SECONDS


@step
async def status(scene: Scene) -> None:
    await scene.client.unary("Maintenance/Status", pb.StatusRequest())


@step
async def probe(scene: Scene) -> None:
    assert http_pages.get(scene.member, "/livez")[0] == 200


async def watch_response(stream: Call) -> pb.WatchResponse:
    """Return the next response. Raise `CallFailed` if it cancels a watcher for lack of memory."""
    response = pb.WatchResponse.FromString(await stream.next())
    if "ResourceExhausted" in response.cancel_reason:
        raise CallFailed(StatusCode.RESOURCE_EXHAUSTED, f"the watcher was canceled: {response.cancel_reason}")
    assert not response.canceled, response
    return response


@step
async def watch(scene: Scene, watchers: int = 1, *, read: bool = True, prev_kv: bool = False) -> None:
    """Create watchers of all keys on a new stream."""
    stream = await scene.open_watch(read=read)
    for _ in range(watchers):
        await stream.send(pb.WatchRequest(create_request={**ALL, "prev_kv": prev_kv}))
        assert (await watch_response(stream)).created


@step
async def watch_long_keys(scene: Scene, total_bytes: int) -> None:
    """Create watchers whose keys have `total_bytes` together, on a new stream."""
    stream = await scene.open_watch(read=True)
    for number in range(total_bytes // 50_000):
        await stream.send(pb.WatchRequest(create_request={"key": b"w/%d" % number + bytes(50_000)}))
        assert (await watch_response(stream)).created


@step
async def receive(scene: Scene, revisions: int, *, watchers: int = 1, resume: bool = False) -> None:
    """Check that each watcher of `watch` receives consecutive revisions, each in a response of its own.

    With `resume`, the client begins to read only now. It may count as slow, so its revisions may be merged.
    """
    assert scene.watch is not None
    if resume:
        await scene.watch.read()
    received: dict[int, list[int]] = {}
    missing = revisions * watchers
    while missing > 0:
        response = await watch_response(scene.watch)
        found = [event.kv.mod_revision for event in response.events]
        assert resume or found == [response.header.revision], f"one response has the revisions {found}"
        received.setdefault(response.watch_id, []).extend(found)
        missing -= len(found)
    for found in received.values():
        assert found == list(range(found[0], found[0] + revisions))


@step
async def abandon_watches(scene: Scene, count: int) -> None:
    """Leave half-closed streams open whose only watcher the member has rejected."""
    request = pb.WatchRequest(create_request={"key": b"z", "range_end": b"a"})
    for _ in range(count):
        stream = await scene.client.begin("Watch/Watch", request)
        assert pb.WatchResponse.FromString(await stream.next()).canceled


@step
async def await_last_call(scene: Scene) -> None:
    """Wait for the end of the client's last call, and check that the others have not failed."""
    *others, last = scene.client.calls
    try:
        await last.result()
    finally:
        assert not any(call.failure for call in others)
