"""Leases of both clients on one member. tests/unit/client/test_lease.py checks when they are renewed and lost."""

import pytest

from raftkv import errors
from raftkv.client import Client, LeaseLost, Namespace
from raftkv.testing import until
from tests.integration.client.streams import ALSO_ON_ETCD, background, both_clients
from tests.support.programs.processes import CALL_SECONDS

type Keys = Namespace[bytes]


def test_a_lease_outlives_its_ttl_only_inside_a_block(live: str) -> None:
    with both_clients(live) as (one, two), one.lease(5) as first, two.lease(5) as second:
        unused = [one.lease(6), two.lease(6)]
        for lease in (first, second, *unused):
            one.put(f"outlives/{lease.id}", "", lease=lease.id)
        until(lambda: one.count("outlives/") <= 2, "two leases have expired")
        assert set(one.keys("outlives/")) == {f"outlives/{first.id}", f"outlives/{second.id}"}
        assert [lease.lost for lease in (first, second, *unused)] == [False, False, True, True]


@ALSO_ON_ETCD
def test_the_end_of_a_block_deletes_the_keys(keys: Keys) -> None:
    with keys.lease(60) as lease:
        keys.put("k", "v", lease=lease)
        info = keys.lease_info(lease.id, keys=True)
        assert info is not None
        assert (info.ttl, info.keys) == (lease.ttl, ["k"])
        assert lease.lost is False
    assert lease.lost is True
    assert (keys.get("k"), keys.lease_info(lease.id)) == (None, None)
    with pytest.raises(errors.LeaseNotFound):
        keys.put("k", "v", lease=lease)


@ALSO_ON_ETCD
def test_a_revoked_lease_is_reported_and_the_others_go_on(keys: Keys) -> None:
    with keys.lease(60) as other, keys.lease(3) as lease:
        keys.revoke_lease(lease.id)
        assert lease.wait_lost(CALL_SECONDS)
        # A call in response to the loss must not block the client.
        assert keys.get("k") is None
        with pytest.raises(LeaseLost, match=f"{lease.id:016x}"):
            lease.check()
        other.renew()


def test_closing_the_client_loses_its_leases(client: Client) -> None:
    with client.lease(60) as lease:
        waiting = background(lease.wait_lost)
        client.close()
        assert waiting.result(CALL_SECONDS)
        with pytest.raises(LeaseLost, match="the client is closed"):
            lease.check()


def test_misuse_of_a_lease_raises_immediately(client: Client) -> None:
    for ttl in (0, -1, 1.5):
        with pytest.raises(ValueError, match="ttl must be a whole number"):
            client.lease(ttl)
    with client.lease(60) as lease:
        with pytest.raises(RuntimeError, match="already kept alive"):
            lease.__enter__()
        with pytest.raises(errors.LeaseExist):
            client.lease(60, lease_id=lease.id)
    with pytest.raises(LeaseLost):
        lease.__enter__()
