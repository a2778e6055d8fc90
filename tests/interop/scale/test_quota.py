"""What fits into etcd's quota fits into that of raftkv, even if etcd's file is as small as it can be.

Guarantees: bounded-store.
"""

from pathlib import Path

import pytest

from raftkv.client import Client, Put
from tests.support.programs import etcd_programs
from tests.support.programs.processes import CALL_SECONDS, cluster

pytestmark = etcd_programs.required


def used_bytes(client: Client) -> int:
    client.admin.defragment()
    return client.admin.status().db_size_in_use


@pytest.mark.parametrize(
    "value_sizes", [(0, 10, 100_000), pytest.param((100, 400, 1500, 4000), marks=pytest.mark.soak)]
)
def test_versions_and_deletions_count_no_more_than_in_etcd(tmp_path: Path, value_sizes: tuple[int, ...]) -> None:
    with (
        cluster(tmp_path, 1) as ours,
        etcd_programs.etcd_cluster(tmp_path, 1) as theirs,
        ours.client() as own_client,
        Client(theirs.members[0].endpoint, timeout=CALL_SECONDS) as etcd_client,
    ):
        for key_bytes, value_bytes in ((key, value) for key in (20, 500) for value in value_sizes):
            keys = [f"k{number}".ljust(key_bytes, "-") for number in range(100 if value_bytes < 10_000 else 10)]
            sizes = []
            for client in (own_client, etcd_client):
                empty = used_bytes(client)
                for _ in range(40 if value_bytes < 1000 else 4):
                    client.txn(then=[Put(key, bytes(value_bytes)) for key in keys])
                written = used_bytes(client)
                client.delete(prefix="k")
                sizes.append((written - empty, used_bytes(client) - empty))
                client.admin.compact(client.put("last", ""), physical=True)
            print(key_bytes, value_bytes, sizes)
            assert all(own <= of_etcd for own, of_etcd in zip(*sizes, strict=True)), (key_bytes, value_bytes, sizes)
