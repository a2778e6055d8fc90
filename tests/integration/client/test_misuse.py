"""Mistakes that come from the habits of other clients raise immediately, and change nothing."""

from datetime import timedelta

import pytest

from raftkv.client import Client, Closed, Delete, Key, Put, Refused, codecs
from tests.support.programs.processes import CALL_SECONDS


def test_two_keys_are_not_deleted_as_a_range(keys):
    keys.put("m", "1")
    for delete in (keys.delete, Delete):
        with pytest.raises(TypeError):
            delete("a", "z")
    assert keys.delete("a", end="z") == 1


def test_update_needs_a_function_that_returns_the_value(keys):
    async def awaited(value):
        return value

    documents = keys.namespace(codec=codecs.JSON)
    documents.put("k", {"a": 1})
    with pytest.raises(TypeError, match="returned None"):
        documents.update("k", lambda document: document.update(b=2))
    with pytest.raises(TypeError, match="returned a coroutine"):
        keys.namespace(codec=codecs.Codec(lambda value: b"%r" % value, bytes)).update("k", awaited)
    assert documents.get("k").version == 1


@pytest.mark.parametrize("codec", [codecs.INTEGER, codecs.JSON], ids=["integer", "json"])
def test_numbers_are_not_ordered_as_text(keys, codec):
    numbers = keys.namespace(codec=codec)
    numbers.put("stock", 10)
    with pytest.raises(TypeError, match="orders values as bytes"):
        numbers.txn(when=[Key("stock").value < 9], then=[Put("stock", 0)])
    assert numbers.txn(when=[Key("stock").value == 10, Key("stock").version < 9])


def test_an_empty_range_is_false(keys):
    keys.put("a", "1")
    assert keys.range(prefix="a")
    assert not keys.range(prefix="b")


def test_a_mirror_does_not_deny_a_key_that_is_given_as_bytes(keys):
    keys.put("a", "1")
    with keys.mirror() as mirror, pytest.raises(TypeError, match="keys of a mirror are str"):
        _ = b"a" in mirror


def test_a_watch_or_a_mirror_cannot_be_used_after_its_block(keys):
    with keys.watch("k") as watch, keys.mirror() as mirror:
        pass
    with pytest.raises(Closed):
        aiter(watch.wrapped) if hasattr(watch, "wrapped") else iter(watch)
    for ended in (watch, mirror):
        with pytest.raises(Closed), ended:
            pass


@pytest.mark.parametrize("timeout", [0, CALL_SECONDS])
def test_a_lock_or_an_election_does_not_wait_for_data_under_its_name(keys, timeout):
    keys.put("reports/1", "data")
    with pytest.raises(Refused, match="blocked by the key 'reports/1'"):
        keys.lock("reports", timeout=timeout).acquire()
    with pytest.raises(Refused, match="blocked by the key 'reports/1'"):
        next(keys.election("reports").terms("me", timeout=CALL_SECONDS))
    assert list(keys.keys()) == ["reports/1"]


def test_a_nested_block_of_a_lock_does_not_wait_for_itself(live, prefix):
    with Client(live, timeout=CALL_SECONDS) as client:
        with client.lock(prefix + "a"), client.lock(prefix + "b"):
            with pytest.raises(TimeoutError), client.lock(prefix + "a", timeout=0):
                pass
            with pytest.raises(RuntimeError, match="not reentrant"), client.namespace(prefix).lock("a"):
                pass
        with client.lock(prefix + "a"):
            pass


def test_a_wrong_ttl_or_timeout_is_named(keys):
    for recipe in (keys.lock, keys.election):
        with pytest.raises(ValueError, match="ttl must be"):
            recipe("a", ttl=0.5)
    with pytest.raises(TypeError, match="number of seconds"):
        keys.lock("a").acquire(timeout=timedelta(seconds=1))
