"""`compare_and_swap`, `==` and `!=` compare decoded values, whichever program has written them."""

import itertools
import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv import errors
from raftkv.client import Client, Codec, Get, Key, LockLost, OutcomeUnknown, Put, Txn, codecs
from tests.integration.client.programs import WAIT_SECONDS
from tests.integration.client.streams import ALSO_ON_ETCD


class Point:
    """A class without `__eq__`."""

    def __init__(self, x):
        self.x = x


POINT = Codec(lambda point: b"%d" % point.x, lambda stored: Point(int(stored)))
SALTED = Codec(lambda text: os.urandom(8) + text.encode(), lambda stored: stored[8:].decode())
UNSORTED = Codec(lambda value: json.dumps(value).encode(), json.loads)

CASES = [
    (codecs.INTEGER, b"5", 5, True),
    (codecs.INTEGER, b"5\n", 5, True),
    (codecs.INTEGER, b" +05", 5, True),
    (codecs.INTEGER, b"6\n", 5, False),
    (codecs.INTEGER, b"five", 5, False),
    (codecs.INTEGER, None, 0, False),
    (codecs.JSON, '{ "b": [1.0, "é"],\n "a": null }\n'.encode(), {"a": None, "b": (1, "é")}, True),
    (codecs.JSON, b'{"a": [true]}', {"a": [1]}, False),
    (codecs.JSON, b'{"a": 1, "b": 2}', {"a": 1}, False),
    (codecs.JSON, b"[1, 2]", [1], False),
    (codecs.JSON, None, None, False),
    (codecs.TEXT, b"a\n", "a", False),
    (POINT, b"5\n", Point(5), True),
    (SALTED, b"12345678a", "a", True),
    (SALTED, b"12345678b", "a", False),
    (UNSORTED, b'{"b": 2, "a": 1}', {"a": 1, "b": 2}, True),
]


def test_every_form_of_comparison_decodes_the_stored_value(keys):
    for number, (codec, stored, value, equal) in enumerate(CASES):
        raw, typed = keys.namespace(f"{number}/"), keys.namespace(f"{number}/", codec=codec)
        if stored is not None:
            raw.put("k", stored)
        same, different, read = typed.key("k").value == value, typed.key("k").value != value, Get("k")
        result = raw.txn(when=[same], then=[read], otherwise=[read])
        assert (result.succeeded, result.results) == (equal, [raw.get("k")]), stored
        assert raw.txn(when=[different]).succeeded == (stored is not None and not equal), stored
        assert raw.txn(then=[Txn(when=[same])]).results[0].succeeded == equal, stored
        assert not raw.txn(when=[same, Key("other").exists]), stored

        result = raw.txn(when=[same, same], then=[Put("ran", "then")], otherwise=[Put("ran", "otherwise")])
        ran = raw.get("ran")
        assert (ran.value, ran.version, ran.revision) == (b"then" if equal else b"otherwise", 1, result.revision)

        assert typed.compare_and_swap("k", value, value) == equal, stored
        assert stored is None or raw.get("k").version == 1 + equal


def test_a_swap_of_other_bytes_keeps_the_lease_and_the_fence(keys):
    numbers = keys.namespace(codec=codecs.INTEGER)
    keys.put("k", "5\n", ttl=600)
    lease = keys.get("k").lease
    with keys.lock("lock", ttl=600) as held:
        assert numbers.txn(when=[Key("k").value != 4], fence=held)
        assert numbers.compare_and_swap("k", 5, 6, fence=held)
    with pytest.raises(LockLost):
        numbers.compare_and_swap("k", 6, 7, fence=held)
    assert (keys.get("k").value, keys.get("k").lease) == (b"6", lease)


@pytest.mark.parametrize("otherwise", [[], [Put("failed", 1)]], ids=["reads", "writes"])
def test_concurrent_swaps_of_other_bytes_lose_no_update(keys, otherwise):
    numbers = keys.namespace(codec=codecs.INTEGER)
    keys.put("k", "0\n")

    def increment(_):
        while True:
            seen = numbers.get("k").value
            if numbers.txn(
                when=[Key("k").value == seen], then=[Put(keys.key("k"), f"{seen + 1}\n")], otherwise=otherwise
            ):
                return seen

    with ThreadPoolExecutor(4) as threads:
        assert sorted(threads.map(increment, range(40))) == list(range(40))


@pytest.mark.parametrize("form", ["reads", "writes", "unequal", "nested"])
def test_a_transaction_may_have_as_many_operations_as_the_server_allows(keys, form):
    numbers, names = keys.namespace(codec=codecs.INTEGER), [str(number) for number in range(128)]
    keys.txn(then=[Put(name, "5\n") for name in names])
    equal, reads, writes = ([*map(make, names)] for make in (lambda n: Key(n).value == 5, Get, lambda n: Put(n, 6)))
    if form == "nested":
        parts = [Txn(when=equal[start : start + 64], then=writes[start : start + 64]) for start in (0, 64)]
        assert all(numbers.txn(then=parts).results)
    elif form == "unequal":
        assert not numbers.txn(when=[Key("0").value != 5], otherwise=writes)
    else:
        assert numbers.txn(when=equal, then=writes, otherwise=reads if form == "reads" else [Put("failed", 1)])
    assert [(item.value, item.version) for item in numbers.scan()] == [(6, 2)] * 128
    with pytest.raises(errors.TooManyOps):
        numbers.txn(when=[*equal, Key("more").value == 5])


@ALSO_ON_ETCD
def test_a_transaction_may_be_nested_as_deeply_as_the_server_allows(keys):
    numbers, deepest = keys.namespace(codec=codecs.INTEGER), Put("ran", 1)
    keys.put("k", "5\n")
    for _ in range(48):
        deepest = Txn(then=[deepest])
    assert not numbers.txn(when=[Key("k").value != 5], otherwise=[deepest])
    assert numbers.get("ran").version == 1


@pytest.fixture
def writer(live, prefix):
    """The test's namespace in a client that a codec may call, because it needs no event loop."""
    with Client(live, timeout=WAIT_SECONDS) as client:
        yield client.namespace(prefix)


@pytest.mark.parametrize("spelling", ["%d", "%d\n"], ids=["own", "other"])
def test_a_key_that_never_rests_is_compared_as_bytes_only_in_the_codecs_encoding(keys, writer, spelling):
    written = itertools.count(1)

    def decode(stored):
        # This runs between a read and the next attempt.
        writer.put("k", spelling % next(written))
        return int(stored)

    busy = keys.namespace(codec=Codec(codecs.INTEGER.encode, decode))
    writer.put("k", spelling % next(written))
    if spelling == "%d":
        assert busy.txn(when=[Key("k").value != 0], then=[Put("ran", 1)])
        assert keys.get("ran").version == 1
    else:
        with pytest.raises((TimeoutError, OutcomeUnknown)):
            busy.txn(when=[Key("k").value != 0], then=[Put("ran", 1)], timeout=1)
        assert keys.get("ran") is None
