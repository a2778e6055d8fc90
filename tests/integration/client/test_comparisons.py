"""`compare_and_swap`, `==` and `!=` compare decoded values, whichever program has written them."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import Codec, Get, Key, LockLost, Put, Txn, codecs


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
