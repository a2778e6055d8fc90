"""Transactions with fields of newer clients, and the fast path for those of Kubernetes."""

from collections.abc import Callable

import pytest

from raftkv.backup.memory import MemoryBackend
from raftkv.mvcc import validate
from raftkv.mvcc.encoding import kv_mod_revision
from raftkv.mvcc.store import Store, Txn, satisfies
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.status import StatusError
from tests.unit.mvcc.requests import Requests


@pytest.mark.parametrize(
    ("result", "holds"), [("EQUAL", True), ("NOT_EQUAL", False), ("GREATER", False), ("LESS", False)]
)
def test_an_unknown_compare_target_compares_as_equal(result: str, holds: bool) -> None:
    """As in etcd 3.7.4."""
    compare = rpc_pb2.Compare(target=7, result=rpc_pb2.Compare.CompareResult.Value(result))  # type: ignore[arg-type]
    assert satisfies(kv_pb2.KeyValue(key=b"k", version=1), compare) is holds


def outcome(function: Callable[..., object], *arguments: object) -> object:
    try:
        return function(*arguments)
    except StatusError as error:
        return error.message


def checked_cost(request: rpc_pb2.TxnRequest, max_ops: int) -> int:
    validate.check_txn(request, max_ops)
    return validate.put_cost(request)


@pytest.mark.parametrize("revision", [1, (1 << 14) - 50, (1 << 28) - 50, (1 << 56) - 50])
def test_compare_and_put_is_checked_and_applied_like_any_transaction(revision: int) -> None:
    fast, general, requests = Store(MemoryBackend()), Store(MemoryBackend()), Requests(revision)
    fast.revision = general.revision = revision
    for _ in range(1500):
        key = requests.key()
        current = fast.newest(key)
        expected = kv_mod_revision(current) if current and requests.chance(0.7) else 0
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
        if simple := validate.as_compare_and_put(request):
            assert outcome(simple.check, max_ops) == cost
        if isinstance(cost, int):
            assert outcome(fast.txn, request) == outcome(Txn(general).run, request)
            assert fast.counts == general.counts
            assert fast.select((b"", None)) == general.select((b"", None))
    assert fast.revision > revision + 200
