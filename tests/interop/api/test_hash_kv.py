"""HashKV returns the same hashes as etcd, so that they can be compared after a migration."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.client.rpcs import HASH_KV
from raftkv.pb import rpc_pb2 as pb
from raftkv.store.mvcc import Store, hash_as_etcd
from tests.interop.oracle import ask_etcd, ask_store
from tests.support.builders.store_steps import compact, open_backend
from tests.support.programs.etcd_programs import etcd_cluster, required
from tests.support.programs.processes import CALL_SECONDS
from tests.unit.store.mvcc.requests import ENDS, Requests

pytestmark = required

ROUNDS, STEPS = 12, 25


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[Client]:
    with etcd_cluster(tmp_path, 1) as running, running.client(timeout=CALL_SECONDS) as client:
        yield client


@pytest.mark.parametrize("seed", range(2))
def test_hashes_match_etcd_before_and_after_compactions(seed: int, etcd: Client, tmp_path: Path) -> None:
    store = Store(open_backend(tmp_path / "store"))
    requests = Requests(seed, delete_ends=[end for end in ENDS if end != b"\0"])
    compared = set()
    for number in range(ROUNDS):
        for _ in range(STEPS):
            requests.revision = store.revision
            request = requests.txn()
            # Only whether a request fails is compared: one with two errors may be rejected for either.
            rejected = [isinstance(answer, str) for answer in (ask_store(store, request), ask_etcd(etcd, request))]
            assert rejected[0] == rejected[1]
        if number % 4 == 3:
            # An empty store is a special case.
            delete_all = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=b"\1", range_end=b"\xff\xff"))
            empty = pb.TxnRequest(success=[delete_all])
            assert ask_store(store, empty) == ask_etcd(etcd, empty)
        revision = store.compacted_revision + 1 + (store.revision - store.compacted_revision) * (number % 3) // 2
        if number and revision <= store.revision:
            etcd.admin.compact(revision, physical=True)
            compact(store, revision)
        store.flush()
        view = store.view()
        # For compacted revisions, etcd returns hashes that it computed before the compaction.
        for requested in (0, -1, *range(store.compacted_revision + 1, store.revision + 1)):
            expected = etcd.call(HASH_KV, pb.HashKVRequest(revision=requested))
            found = hash_as_etcd(view, requested)
            assert found == (expected.hash, expected.hash_revision, expected.compact_revision), (number, requested)
            compared.add(found)
    assert len(compared) > 100
    store.backend.close()
