"""Transactions with fields of newer clients, and the fast path for those of Kubernetes."""

from collections.abc import Callable

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.status import StatusError
from raftkv.store.engine import Backend
from raftkv.store.mvcc import validate
from raftkv.store.mvcc.store import Store
from raftkv.store.mvcc.txn import TxnExecutor
from tests.support.builders.store_steps import apply_put
from tests.unit.store.mvcc.contents import contents
from tests.unit.store.mvcc.requests import Requests


@pytest.mark.parametrize(
    ("result", "holds"), [("EQUAL", True), ("NOT_EQUAL", False), ("GREATER", False), ("LESS", False)]
)
def test_an_unknown_compare_target_compares_as_equal(result: str, holds: bool) -> None:
    """As in etcd 3.7.4."""
    store = Store(Backend())
    apply_put(store, rpc_pb2.PutRequest(key=b"k"))
    compare = rpc_pb2.Compare(key=b"k", target=7, result=rpc_pb2.Compare.CompareResult.Value(result))  # type: ignore[arg-type]
    assert rpc_pb2.TxnResponse.FromString(store.txn(rpc_pb2.TxnRequest(compare=[compare]))).succeeded is holds


def outcome(function: Callable[..., object], *arguments: object) -> object:
    try:
        return function(*arguments)
    except StatusError as error:
        return error.message


def checked_cost(request: rpc_pb2.TxnRequest, max_ops: int) -> int:
    return finish(validate.check_txn(request, max_ops)).put_cost


def run_in_general(store: Store, request: rpc_pb2.TxnRequest) -> bytes:
    txn, response = TxnExecutor(store), ChunkedMessage()
    finish(txn.write(request))
    finish(txn.respond(response))
    return b"".join(response)


@pytest.mark.slow
@pytest.mark.parametrize("revision", [1, (1 << 14) - 50, (1 << 28) - 50, (1 << 56) - 50])
def test_compare_and_put_is_checked_and_applied_like_any_transaction(revision: int) -> None:
    fast, general, requests = Store(Backend()), Store(Backend()), Requests(revision)
    fast.revision = general.revision = revision
    for _ in range(1500):
        key = requests.key()
        current = fast.newest(key)
        expected = fast.history.column("mod_revision", [current])[0] if current and requests.chance(0.7) else 0
        unchanged = rpc_pb2.Compare(key=key, target="MOD", mod_revision=expected)
        request = rpc_pb2.TxnRequest(
            compare=[unchanged if requests.chance(0.7) else requests.compare()],
            success=[requests.op(0)],
            failure=[requests.op(0) for _ in range(int(requests.pick(range(3))))],
        )
        if request.failure and requests.chance(0.1):
            request.failure[0].request_range.sort_order = 9  # type: ignore[assignment]
        max_ops = 128 if requests.chance(0.9) else 0
        cost = outcome(checked_cost, request, max_ops)
        if (simple := validate.as_compare_and_put(request)) and simple.is_plain():
            assert outcome(simple.check, max_ops) == cost
        if isinstance(cost, int):
            assert outcome(fast.txn, request) == outcome(run_in_general, general, request)
            assert fast.counts == general.counts
            assert contents(fast) == contents(general)
    assert fast.revision > revision + 200


FUTURE = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"k", revision=9))
UNKNOWN_LEASE = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"k", lease=7, ignore_value=True))


@pytest.mark.parametrize(
    ("ops", "error"), [([FUTURE, UNKNOWN_LEASE], errors.FutureRev), ([UNKNOWN_LEASE, FUTURE], errors.LeaseNotFound)]
)
def test_the_first_operation_that_cannot_run_decides_the_error(
    ops: list[rpc_pb2.RequestOp], error: type[Exception]
) -> None:
    """As in etcd 3.7.4, which also checks the lease of a put before its key."""
    with pytest.raises(error):
        Store(Backend()).txn(rpc_pb2.TxnRequest(success=ops))


def test_a_put_that_keeps_the_value_of_a_key_that_its_transaction_has_deleted_stores_an_empty_one() -> None:
    store = Store(Backend())
    apply_put(store, rpc_pb2.PutRequest(key=b"k", value=b"v"))
    request = rpc_pb2.TxnRequest()
    request.success.add(request_delete_range={"key": b"a", "range_end": b"\0"})
    request.success.add(request_put={"key": b"k", "ignore_value": True})
    finish(validate.check_txn(request, 128))
    store.txn(request)
    assert [(kv.key, kv.value, kv.version) for kv in contents(store)] == [(b"k", b"", 1)]
