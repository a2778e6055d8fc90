"""The order in which a write is checked."""

import contextlib
import itertools

import pytest

from raftkv import errors
from raftkv.pb import rpc_pb2 as pb
from raftkv.server.api.kv import KVService
from raftkv.server.api.messages import RequestLimits
from raftkv.store.auth import Caller
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.validate import PUT_OVERHEAD_BYTES
from tests.support.replica.idle import leading_replica
from tests.support.serving import call_context

pytestmark = pytest.mark.loop("virtual")


@pytest.mark.parametrize("method", ["put", "txn"])
@pytest.mark.parametrize("user", [None, "root", "ann"])
@pytest.mark.parametrize(("invalid", "full", "large"), list(itertools.product((False, True), repeat=3)))
async def test_a_write_is_checked_for_validity_permission_quota_and_size(method, user, invalid, full, large, tmp_path):
    replica = await leading_replica(tmp_path, Store(Backend()), quota_bytes=1 if full else 1 << 30)
    auth, store, context = replica.state.auth, replica.state.store, call_context()
    if user:
        for name in ("root", "ann"):
            auth.user_add(pb.AuthUserAddRequest(name=name), b"")
        auth.user_grant_role("root", "root")
        auth.enable()
        context.caller = Caller(user, auth.revision)
    put = pb.PutRequest(key=b"" if invalid else b"k", value=bytes(200 if large else 1))
    request = put if method == "put" else pb.TxnRequest(success=[pb.RequestOp(request_put=put)])
    write = getattr(KVService(replica.api, RequestLimits(max_request_bytes=100)), method)
    in_order = {
        errors.EmptyKey: invalid,
        errors.PermissionDenied: user == "ann",
        errors.NoSpace: full,
        errors.RequestTooLarge: large,
    }
    expected = next((error for error, applies in in_order.items() if applies), None)
    if expected:
        with pytest.raises(expected):
            await write(request.SerializeToString(), context)
    else:
        await write(request.SerializeToString(), context)
    context.allocation.release()
    assert store.revision == (1 if expected else 2)


@pytest.mark.parametrize("value_bytes", [1, 200], ids=["small", "too large"])
async def test_a_put_counts_once_towards_the_next_measurement_of_the_disk(value_bytes, tmp_path):
    replica = await leading_replica(tmp_path, Store(Backend()), quota_bytes=1 << 30)
    request, context = pb.PutRequest(key=b"k", value=bytes(value_bytes)).SerializeToString(), call_context()
    with contextlib.suppress(errors.RequestTooLarge):
        await KVService(replica.api, RequestLimits(max_request_bytes=100)).put(request, context)
    context.allocation.release()
    assert replica.components.space._admitted_bytes == PUT_OVERHEAD_BYTES + len(request)
