"""`register`, with both clients."""

import contextlib
import gc

import pytest

from raftkv.client import Closed, Refused, codecs
from raftkv.testing import until
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.faults.interceptor import Interceptor
from tests.support.programs.processes import CALL_SECONDS

LONG = 600
"""A TTL in seconds that outlasts the test."""


def value(keys, key="web"):
    item = keys.get(key)
    return item and item.value


def test_the_key_exists_during_the_block(keys):
    services = keys.namespace(codec=codecs.JSON)
    with contextlib.suppress(ZeroDivisionError), services.register("web", {"port": 1}, ttl=LONG) as registration:
        first = services.get("web")
        assert (first.value, registration.active) == ({"port": 1}, True)
        assert registration.update({"port": 2})
        assert (value(services), services.get("web").lease) == ({"port": 2}, first.lease)
        raise ZeroDivisionError
    assert (keys.get("web"), keys.lease_info(first.lease), registration.active) == (None, None, False)
    with pytest.raises(Closed):
        registration.update({})


def test_invalid_arguments_raise_at_once(keys):
    with pytest.raises(ValueError, match="ttl"):
        keys.register("web", "a", ttl=0)
    with pytest.raises(TypeError):
        keys.register("web", None)
    assert keys.count() == 0


@ALSO_ON_ETCD
def test_returns_with_the_latest_value_after_a_deletion_or_a_revocation(keys):
    with keys.register("web", "old", ttl=LONG) as registration:
        registration.update("new")
        with pytest.raises(Refused):
            registration.update(bytes(3 << 20))
        keys.delete("web")
        assert until(lambda: value(keys)) == b"new"
        keys.revoke_lease(keys.get("web").lease)
        assert until(lambda: value(keys)) == b"new"
        until(lambda: registration.active)
    assert keys.get("web") is None


def test_returns_after_an_outage_with_a_compaction(connect, live, client, keys, prefix):
    with Interceptor(live) as proxy, connect(proxy.endpoint).register(prefix + "web", "a", ttl=2) as registration:
        with proxy.outage():
            until(lambda: keys.get("web") is None)
            assert not registration.active
            client.admin.compact(keys.put("other", ""))
        until(lambda: value(keys) == b"a" and registration.active)


def test_stands_by_for_a_successor_and_does_not_delete_its_key(keys):
    with keys.register("web", "first", ttl=LONG) as first:
        with keys.register("web", "second", ttl=LONG):
            taken = keys.get("web")
            until(lambda: not first.active)
            assert not first.update("first again")
            assert (keys.get("web"), taken.value) == (taken, b"second")
        assert until(lambda: value(keys)) == b"first again"
        with keys.register("web", "third", ttl=LONG):
            taken = keys.get("web")
            first.close()
            assert (keys.get("web"), taken.value) == (taken, b"third")


def test_a_delayed_write_does_not_overwrite_a_successor(connect, live, keys, prefix):
    delayed = []
    with Interceptor(live) as proxy:
        proxy.intercept(b"first", delayed.append)
        with connect(proxy.endpoint).register(prefix + "web", "first", ttl=LONG), keys.register("web", "2", ttl=LONG):
            delayed[0]()
            assert value(keys) == b"2"


def test_a_lost_response_writes_the_key_once(connect, live, keys, prefix):
    with Interceptor(live) as proxy:
        proxy.intercept(b"first", lambda send: send())
        with connect(proxy.endpoint).register(prefix + "web", "first", ttl=LONG):
            assert keys.get("web").version == 1
    assert keys.get("web") is None


@pytest.mark.parametrize("end", ["close of the client", "last reference"])
def test_the_key_expires_if_the_registration_is_abandoned(connect, live, keys, prefix, end):
    owner = connect(live)
    registration = owner.register(prefix + "web", "a", ttl=2)
    if end == "last reference":
        del registration
        gc.collect()
    else:
        owner.close()
        assert not registration.active
    until(lambda: keys.get("web") is None, seconds=CALL_SECONDS)
    with keys.watch("web") as watch:
        assert not watch.wait(0.6)
    assert keys.get("web") is None
