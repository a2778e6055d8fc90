"""Leases do not expire early while their leader is isolated from the other members, but not from clients."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import until
from tests.integration.partition.cluster import FaultyCluster, faulty_cluster

TTL = 6


@pytest.fixture
def three(tmp_path: Path) -> Iterator[FaultyCluster]:
    """A cluster with proxies, so that this test also runs where namespaces are not permitted."""
    with faulty_cluster(tmp_path, 3, proxies=True) as cluster:
        yield cluster


def test_a_lease_survives_the_isolation_of_its_leader(three: FaultyCluster) -> None:
    with Client(three.endpoints, timeout=60.0) as client, client.lease(TTL) as lease:
        old = three.leader()
        client.put("kept", "v", lease=lease.id)
        asked = time.monotonic()
        client.put("let go", "v", lease=client.lease(TTL).id)
        three.isolate(old)
        cut = time.monotonic()
        new = three.leader(other_than=old)
        with Client(new.endpoint, timeout=60.0) as others:
            until(lambda: others.get("let go") is None, "the lease that is not renewed expires")
            assert time.monotonic() - asked >= TTL
            # By the clock of the old leader, both leases have expired.
            assert not lease.wait_lost(max(0.0, cut + 2 * TTL - time.monotonic()))
            three.reconnect()
            three.wait_ready(old)
            assert not lease.wait_lost(2.5)
            lease.check()
            kept = others.get("kept")
            assert kept is not None
            assert kept.lease == lease.id
