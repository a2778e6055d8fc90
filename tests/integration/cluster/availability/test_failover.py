"""A killed leader is replaced without an election timeout, which is 50 s here.

Guarantees: fast-failover.
"""

from pathlib import Path

import pytest

from raftkv.testing import Loopback
from raftkv.testing.proxies import Proxies
from tests.support.programs.processes import Cluster


@pytest.mark.parametrize(("size", "proxied"), [(3, False), pytest.param(5, True, marks=pytest.mark.soak)])
def test_each_killed_leader_is_replaced_in_the_next_term(tmp_path: Path, size: int, proxied: bool) -> None:
    """A proxy accepts the connection to a dead member, and then closes it."""
    flags = ["--heartbeat-interval", "500", "--election-timeout", "50000"]
    with Cluster(tmp_path, size, *flags, network=Proxies(0) if proxied else Loopback()) as group:
        group.start()
        for number in range(2):
            leader = group.leader()
            with group.followers()[0].client(timeout=30) as client:
                client.put("key", "before")
                term = client.admin.status().raft_term
                leader.kill()
                client.put("key", f"after {number}")
                assert client.admin.status().raft_term == term + 1
            leader.start()
            group.wait_ready(leader)
