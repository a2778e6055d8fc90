"""etcdutl accepts the bbolt files that raftkv writes."""

import json
from pathlib import Path

from raftkv.pb import kv_pb2
from tests.support.builders.etcd_files import write_buckets
from tests.support.programs.etcd_programs import required, run


@required
def test_etcdutl_accepts_the_file(tmp_path: Path) -> None:
    """`etcdutl snapshot status` reads all keys and checks the consistency of the file."""
    sizes = [*(number % 300 for number in range(100_000)), 1_000_000]
    items = (
        (b"%s_%s" % (number.to_bytes(8), bytes(8)), kv_pb2.KeyValue(key=b"k", value=b"v" * size).SerializeToString())
        for number, size in enumerate(sizes, 1)
    )
    write_buckets(tmp_path / "db", {b"key": items, b"meta": [(b"storageVersion", b"3.7.0")]})
    status = json.loads(run("etcdutl", "snapshot", "status", tmp_path / "db", "-w", "json"))
    assert (status["revision"], status["totalSize"]) == (len(sizes), (tmp_path / "db").stat().st_size)
