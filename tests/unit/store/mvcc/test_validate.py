"""Nested transactions: their maximum number of operations, and keys that they write twice."""

import random

import pytest

from raftkv import errors
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import validate

MAX_OPS = 8
RANGE = pb.RequestOp(request_range=pb.RangeRequest(key=b"k"))


def txn(compares: int = 0, success: int = 0, failure: int = 0, *nested: pb.TxnRequest) -> pb.TxnRequest:
    """A transaction with lists of these lengths; `nested` is added to its success branch."""
    return pb.TxnRequest(
        compare=[pb.Compare(key=b"k")] * compares,
        success=[RANGE] * success + [pb.RequestOp(request_txn=inner) for inner in nested],
        failure=[RANGE] * failure,
    )


@pytest.mark.parametrize("request_", [txn(8), txn(0, 8), txn(0, 0, 8), txn(8, 8, 8)])
def test_each_list_may_reach_the_limit(request_: pb.TxnRequest) -> None:
    finish(validate.check_txn(request_, MAX_OPS))


@pytest.mark.parametrize("request_", [txn(9), txn(0, 9), txn(0, 0, 9)])
def test_no_list_may_exceed_the_limit(request_: pb.TxnRequest) -> None:
    with pytest.raises(errors.TooManyOps):
        finish(validate.check_txn(request_, MAX_OPS))


@pytest.mark.parametrize(("outer", "inner"), [((5, 0, 0), 3), ((0, 4, 0), 3), ((0, 0, 6), 2), ((1, 0, 0), 7)])
def test_a_nested_transaction_may_use_what_the_longest_outer_list_leaves(
    outer: tuple[int, int, int], inner: int
) -> None:
    finish(validate.check_txn(txn(*outer, txn(0, inner)), MAX_OPS))
    with pytest.raises(errors.TooManyOps):
        finish(validate.check_txn(txn(*outer, txn(0, inner + 1)), MAX_OPS))


def test_sibling_transactions_do_not_share_the_limit() -> None:
    finish(validate.check_txn(txn(0, 0, 0, txn(0, 6), txn(0, 6)), MAX_OPS))


def test_each_level_of_nesting_uses_one_operation() -> None:
    chain = txn()
    for _ in range(MAX_OPS):
        chain = txn(0, 0, 0, chain)
    finish(validate.check_txn(chain, MAX_OPS))
    with pytest.raises(errors.TooManyOps):
        finish(validate.check_txn(txn(0, 0, 0, chain), MAX_OPS))


def put(key: bytes) -> pb.RequestOp:
    return pb.RequestOp(request_put=pb.PutRequest(key=key))


def delete(key: bytes, end: bytes = b"") -> pb.RequestOp:
    return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key, range_end=end))


def nest(success: list[pb.RequestOp], failure: list[pb.RequestOp] | None = None) -> pb.RequestOp:
    return pb.RequestOp(request_txn=pb.TxnRequest(success=success, failure=failure))


def random_branch(rng: random.Random, depth: int) -> list[pb.RequestOp]:
    ops = []
    for _ in range(rng.randrange(4)):
        first, which = rng.randrange(30), rng.random()
        if depth and which < 0.5:
            ops.append(nest(random_branch(rng, depth - 1), random_branch(rng, depth - 1)))
        elif which < 0.8:
            ops.append(put(b"%02d" % first))
        else:
            ops.append(delete(b"%02d" % first, rng.choice((b"", b"\0", b"%02d" % (first + rng.randint(-1, 5))))))
    return ops


def written(ops: list[pb.RequestOp]) -> tuple[set[bytes], list[tuple[bytes, bytes]]]:
    """Return the puts and deletions of a branch. Compare each put with all writes before it, in etcd's order."""
    deletions = [op.request_delete_range for op in ops if op.HasField("request_delete_range")]
    deletes = [(one.key, one.range_end or one.key + b"\0") for one in deletions]
    puts: set[bytes] = set()

    def add(keys: set[bytes]) -> None:
        if keys & puts or any(first <= key < end for first, end in deletes for key in keys):
            raise errors.DuplicateKey
        puts.update(keys)

    for op in ops:
        then, otherwise = written(list(op.request_txn.success)), written(list(op.request_txn.failure))
        add(then[0] | otherwise[0])
        deletes += then[1] + otherwise[1]
    for op in ops:
        if op.HasField("request_put"):
            add({op.request_put.key})
    return puts, deletes


@pytest.mark.slow
def test_duplicate_keys_are_found_as_by_comparing_all_pairs() -> None:
    rng, refused = random.Random(1), 0
    for _ in range(3000):
        request = pb.TxnRequest(success=random_branch(rng, 3))
        try:
            written(list(request.success))
        except errors.DuplicateKey:
            refused += 1
            with pytest.raises(errors.DuplicateKey):
                finish(validate.check_txn(request, 128))
        else:
            finish(validate.check_txn(request, 128))
    assert 500 < refused < 2500


@pytest.mark.parametrize("side", ["success", "failure"])
def test_deep_nesting_does_not_multiply_the_work(side: str) -> None:
    ops = [nest([delete(b"d%d" % number) for number in range(1000)]), *(put(b"p%d" % number) for number in range(1000))]
    for level in range(40):
        other = [put(b"p%d" % level)]
        ops = [nest(ops, other) if side == "success" else nest(other, ops)]
    assert len(list(validate.check_txn(pb.TxnRequest(success=ops), 3000))) < 3 * 2000
