"""The conversion of a snapshot builds one index, and keeps few values in memory."""

import contextlib
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.backup.snapshot import conversion
from raftkv.backup.snapshot.etcd_file import EtcdFile
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.server.datadir.offline import hash_offline
from raftkv.server.restore.new_data_dir import Plan, Skip, restore
from raftkv.store.engine import Backend
from raftkv.store.lease import LeaseStore
from raftkv.store.mvcc import Store, hash_as_etcd, index, keyspace
from tests.support.builders.etcd_files import database, revision, signed, write_buckets
from tests.support.builders.store_steps import open_backend


@pytest.fixture
def path(tmp_path: Path) -> str:
    """Return the path of a compacted snapshot with updates, deletions and a lease."""
    (tmp_path / "db").write_bytes(signed(database()))
    return str(tmp_path / "db")


@pytest.fixture
def backend(tmp_path: Path) -> Iterator[Backend]:
    with contextlib.closing(open_backend(str(tmp_path / "store"))) as opened:
        yield opened


def contents(store: Store) -> list[object]:
    revisions = range(store.compacted_revision, store.revision + 1, 7)
    reads = [store.range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", revision=one)) for one in (0, *revisions)]
    leased = [sorted(lease.keys) for lease in LeaseStore(store).leases.values()]
    return [list(map(b"".join, reads)), leased, store.index.live_bytes, hash_as_etcd(store.view())]


def test_the_converted_store_equals_the_reopened_one(
    path: str, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(conversion, "FLUSH_BYTES", 4000)
    monkeypatch.setattr(index, "PAGE_KEYS", 8)
    with EtcdFile(path) as file:
        store = conversion.convert(file, backend)
    with contextlib.closing(Backend(backend.files.directory)) as reopened:
        assert contents(store) == contents(Store(reopened))


def test_no_second_index_is_built(path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(keyspace, "load_index")
    assert restore(Plan(path, [f"--data-dir={tmp_path / 'restored'}"], skip=Skip(100))).revision == 221
    assert hash_offline(path).revision == 121


def test_values_and_copies_of_keys_do_not_stay_in_memory(
    tmp_path: Path, backend: Backend, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The file has 200 versions of ten keys. Their keys take 2 MB, and so do their values."""
    large = bytes(10_000)
    kvs = [
        kv_pb2.KeyValue(key=large + b"%d" % (main % 10), value=large, create_revision=1, mod_revision=main, version=1)
        for main in range(1, 201)
    ]
    records = [(revision(kv.mod_revision, 0), kv.SerializeToString()) for kv in kvs]
    write_buckets(tmp_path / "db", {b"key": records, b"meta": []})
    monkeypatch.setattr(conversion, "FLUSH_BYTES", 200_000)
    with EtcdFile(str(tmp_path / "db"), skip_hash_check=True) as file:
        tracemalloc.start()
        try:
            conversion.convert(file, backend)
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
    assert peak_bytes < 1_500_000


def test_the_largest_numbers_are_converted(tmp_path: Path, backend: Backend) -> None:
    """Compiled code has another representation for integers of more than 62 bits."""
    last = (1 << 63) - 1
    kv = kv_pb2.KeyValue(key=b"k", create_revision=last, mod_revision=last, version=last, lease=-last - 1)
    write_buckets(tmp_path / "db", {b"key": [(revision(last, (1 << 32) - 1), kv.SerializeToString())], b"meta": []})
    with EtcdFile(str(tmp_path / "db"), skip_hash_check=True) as file:
        store = conversion.convert(file, backend)
        assert file.summary().revision == store.revision == last
    assert rpc_pb2.RangeResponse.FromString(b"".join(store.range(rpc_pb2.RangeRequest(key=b"k")))).kvs == [kv]
