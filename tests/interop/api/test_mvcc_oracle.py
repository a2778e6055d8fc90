"""The store compared with etcd: both get the same random requests, and every field of every response is compared.

Guarantees: etcd-responses.
"""

import contextlib
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from google.protobuf.message import Message

from raftkv import errors
from raftkv.client import Client
from raftkv.load.tasks import finish
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import StatusError
from raftkv.store.mvcc import Store, validate
from tests.interop.oracle import ask_etcd, ask_store, started_etcd_endpoint
from tests.support.builders.store_steps import open_backend
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import CALL_SECONDS
from tests.unit.store.mvcc.requests import ENDS, Requests

pytestmark = required

STEPS = 500


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Client]:
    with started_etcd(tmp_path) as client:
        yield client


@contextlib.contextmanager
def started_etcd(tmp_path: Path, *flags: str) -> Iterator[Client]:
    with started_etcd_endpoint(tmp_path, *flags) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        yield client


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(3, 8))])
def test_responses_match_etcd(seed: int, etcd: Client, tmp_path: Path) -> None:
    backend = open_backend(tmp_path / "store")
    store = Store(backend)
    # etcd does not notice if a put overlaps with a deletion that has an open range end.
    requests = Requests(seed, delete_ends=[end for end in ENDS if end != b"\0"])
    for number in range(STEPS):
        requests.revision = store.revision
        request: Message
        if requests.chance(0.4):
            request = requests.range()
        elif requests.chance(0.04):
            request = pb.CompactionRequest(revision=requests.some_revision())
        else:
            request = requests.txn()
        expected = ask_etcd(etcd, request)
        found = ask_store(store, request)
        assert found == expected, request
        if number % 20 == 0:
            store.flush()
    backend.close()


def test_the_limit_of_operations_in_nested_transactions_matches_etcd(tmp_path: Path) -> None:
    """Random nested transactions with a limit so small that it is exceeded at every depth."""
    rng = random.Random(5)
    limit, outcomes = 5, set()
    with started_etcd(tmp_path, f"--max-txn-ops={limit}") as etcd:
        for _ in range(400):
            request = shape(rng, depth=rng.randint(0, 4))
            expected = ask_etcd(etcd, request)
            try:
                finish(validate.check_txn(request, limit))
                found = None
            except StatusError as error:
                found = error.message
            assert found == (expected if isinstance(expected, str) else None), request
            outcomes.add(found)
    assert outcomes == {None, errors.TooManyOps().message, errors.EmptyKey().message, errors.KeyNotFound().message}


def shape(rng: random.Random, depth: int) -> pb.TxnRequest:
    """Return a transaction that only reads, because only its shape matters. Sometimes it contains another error."""
    request = pb.TxnRequest()
    for _ in range(rng.choice((0, 0, 0, 1, 2, 3, 6))):
        request.compare.add(key=b"" if rng.random() < 0.02 else b"k")
    for branch in (request.success, request.failure):
        for _ in range(rng.choice((0, 1, 1, 2))):
            op = branch.add()
            if depth and rng.random() < 0.8:
                op.request_txn.CopyFrom(shape(rng, depth - 1))
            elif rng.random() < 0.99:
                op.request_range.key = b"" if rng.random() < 0.02 else b"k"
    return request
