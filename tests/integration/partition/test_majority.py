"""Three real members and a partition. `make test` runs this, so it is short, and needs neither root nor other tools."""

import pytest

from raftkv.client import ClientError
from raftkv.testing import Cluster, until
from tests.support.skips import needs_proc


@needs_proc
def test_only_the_majority_serves_during_a_partition_and_all_agree_afterwards() -> None:
    with Cluster(3) as cluster:
        old = cluster.leader()
        with old.client() as client:
            until(lambda: client.put("before", "kept"), "the cluster accepts a write")

        with cluster.partition([old], cluster.others(old)), old.client(timeout=0.3) as minority:
            with pytest.raises(ClientError):
                minority.put("unacknowledged", "")
            with cluster.leader(other_than=old).client() as majority:
                until(lambda: majority.put("during", "kept"), "the majority accepts a write")
            # The old leader lacks this key, so any answer would be stale.
            with pytest.raises(ClientError):
                minority.get("during")

        for member in cluster.members:
            with member.client() as client:
                assert until(lambda: client.get("before"), f"{member} serves reads").value == b"kept"
                assert until(lambda: client.get("during"), f"{member} serves reads").value == b"kept"


def test_proxies_refuse_to_start_on_linux_without_proc(monkeypatch: pytest.MonkeyPatch) -> None:
    """They would drop every connection between the members."""
    monkeypatch.setattr("raftkv.testing.proxies.lacks_proc", lambda: True)
    with pytest.raises(OSError, match="without /proc: mount it"), Cluster(3):
        pass
