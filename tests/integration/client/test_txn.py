"""Conditions, transactions, conditional writes and fences.

Guarantees: exclusive-locks.
"""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from raftkv.client import Client, Conflict, Delete, Get, GetRange, Key, LockLost, Namespace, Put, Txn, codecs
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.programs.processes import CALL_SECONDS


def test_conditions_on_one_key(keys: Namespace[bytes]) -> None:
    lease = keys.lease(600)
    created, changed = keys.put("k", "0"), keys.put("k", "5", lease=lease)
    key = Key("k")
    true = [key.exists, key.value == "5", key.value != "4", key.value < "6", key.value > "10"]
    false = [key.missing, key.value == "4", key.value != "5", key.value < "5", key.value > "5"]
    for field, n in ((key.version, 2), (key.revision, changed), (key.create_revision, created), (key.lease, lease.id)):
        true += [field == n, field != n + 1, field <= n, field >= n, field < n + 1, n - 1 < field]
        false += [field == n + 1, field != n, field <= n - 1, field >= n + 1, field < n, field > n]
    assert keys.txn(when=true)
    assert not any(keys.txn(then=[Txn(when=[key.exists, one]) for one in false]).results)


@ALSO_ON_ETCD
def test_conditions_on_a_missing_key(keys: Namespace[bytes]) -> None:
    key = Key("k")
    assert keys.txn(when=[key.missing, key.version == 0, key.revision == 0, key.create_revision < 1, key.lease == 0])
    for condition in (key.exists, key.value == "", key.value != "x", key.value < "x"):
        assert not keys.txn(when=[condition])


def test_a_condition_on_a_range_must_hold_for_each_key(keys: Namespace[bytes]) -> None:
    first, second = keys.put("a/1", "x"), keys.put("a/2", "y")
    both, none = Key(prefix="a/"), Key(prefix="b/")
    assert keys.txn(when=[both.exists, both.revision <= second, Key("a/", "a/2").value == "x", none.missing])
    for condition in (both.missing, both.revision <= first, both.value == "x", none.exists, none.value != "x"):
        assert not keys.txn(when=[condition])


def test_a_transaction_runs_one_branch_in_one_revision(keys: Namespace[bytes]) -> None:
    before = keys.put("old", "0")
    branches = {"then": [Put("k", "1"), Delete("old"), Get("old"), GetRange(prefix="")], "otherwise": [Get("k")]}
    first = keys.txn(when=[Key("k").missing], **branches)
    item = keys.get("k")
    assert (bool(first), first.succeeded, first.revision, item.revision) == (True, True, before + 1, before + 1)
    assert first.results[:3] == [None, 1, None]
    assert first.results[3].items == [item]
    second = keys.txn(when=[Key("k").missing], **branches)
    assert (bool(second), second.results, second.revision) == (False, [item], first.revision)


@ALSO_ON_ETCD
def test_nested_conditions_refer_to_the_store_before_the_transaction(keys: Namespace[bytes]) -> None:
    inner = Txn(when=[Key("a").exists], then=[Put("b", "then")], otherwise=[Put("b", "otherwise"), Get("a")])
    outer = keys.txn(then=[Put("a", "1"), inner])
    nested = outer.results[1]
    assert (nested.succeeded, nested.revision, nested.results[1].value) == (False, outer.revision, b"1")
    assert keys.get("b").value == b"otherwise"


def test_create_and_compare_and_swap(keys: Namespace[bytes]) -> None:
    lease = keys.lease(600)
    assert not keys.compare_and_swap("k", "", "1")
    assert (keys.create("k", "1", lease=lease), keys.create("k", "2")) == (True, False)
    assert (keys.compare_and_swap("k", "2", "3"), keys.compare_and_swap("k", "1", "4")) == (False, True)
    item = keys.get("k")
    assert (item.value, item.version, item.lease) == (b"4", 2, lease.id)


def test_a_write_with_an_old_revision_raises_conflict(keys: Namespace[bytes]) -> None:
    old = keys.put("k", "1", if_revision=0)
    new = keys.put("k", "2", if_revision=old)
    for write in (lambda: keys.put("k", "3", if_revision=0), lambda: keys.delete("k", if_revision=old)):
        with pytest.raises(Conflict, match=f"'k' was changed at revision {new}") as caught:
            write()
        assert caught.value.current == keys.get("k")
    assert keys.delete("k", if_revision=new) == 1
    with pytest.raises(Conflict, match="'k' does not exist") as caught:
        keys.put("k", "3", if_revision=new)
    assert caught.value.current is keys.get("k") is None


def test_update_keeps_the_lease_and_needs_a_key_or_a_default(keys: Namespace[bytes]) -> None:
    with pytest.raises(KeyError):
        keys.update("k", bytes.upper)
    lease = keys.lease(600)
    keys.put("k", "a", lease=lease)
    assert keys.update("k", bytes.upper, default=b"unused") == b"A"
    assert keys.get("k").lease == lease.id


def test_update_runs_again_with_a_fresh_value(keys: Namespace[bytes], live: str, prefix: str) -> None:
    default, seen = [], []

    def append(value: list[int]) -> list[int]:
        seen.append(list(value))
        if len(seen) == 1:
            other.put(f"{prefix}k", "[7]")
        value.append(1)
        return value

    with Client(live, timeout=CALL_SECONDS) as other:
        assert keys.namespace(codec=codecs.JSON).update("k", append, default=default) == [7, 1]
    assert (seen, default) == ([[], [7]], [])


def test_update_gives_up_at_its_timeout(keys: Namespace[bytes], live: str, prefix: str) -> None:
    with (
        Client(live, timeout=CALL_SECONDS) as other,
        pytest.raises(TimeoutError, match="without a conflict within 0 s"),
    ):
        keys.update("k", lambda _: b"%d" % other.put(f"{prefix}k", "other"), default=b"", timeout=0)
    assert keys.get("k").value == b"other"


def test_concurrent_updates_are_not_lost(keys: Namespace[bytes]) -> None:
    counters = keys.namespace(codec=codecs.INTEGER)
    with ThreadPoolExecutor(6) as pool:
        results = pool.map(lambda _: counters.update("k", lambda n: n + 1, default=0), range(36))
        assert sorted(results) == list(range(1, 37))
    assert counters.get("k").value == 36


FENCED: dict[str, Callable[..., object]] = {
    "put": lambda keys, fence: keys.put("k", "new", fence=fence),
    "delete": lambda keys, fence: keys.delete(prefix="k", fence=fence),
    "create": lambda keys, fence: keys.create("k2", "new", fence=fence),
    "swap": lambda keys, fence: keys.compare_and_swap("k", "old", "new", fence=fence),
    "update": lambda keys, fence: keys.update("k", bytes.upper, fence=fence),
    "otherwise": lambda keys, fence: keys.txn(when=[Key("k").missing], otherwise=[Put("k", "new")], fence=fence),
    "stm": lambda keys, fence: keys.stm(lambda transaction: transaction.put("k", "new"), fence=fence),
}


def test_the_server_checks_the_fence_of_each_kind_of_write(keys: Namespace[bytes]) -> None:
    data, locks = keys.namespace("data/"), keys.namespace("locks/")
    for name, write in FENCED.items():
        held = locks.lock(name, ttl=600).acquire()
        before = data.put("k", "old")
        write(data, held)
        assert data.range(prefix="").revision == before + 1, name
        # The lease goes on, so the client cannot know that the lock is lost.
        locks.delete(prefix=name)
        before = data.put("k", "old")
        with pytest.raises(LockLost):
            write(data, held)
        assert data.range(prefix="").revision == before, name
