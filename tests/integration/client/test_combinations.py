"""Codecs, namespaces, transactions and recipes, used together."""

import contextlib

import pytest

from raftkv.client import Client, Conflict, DecodeError, Delete, Get, GetRange, Key, LockLost, Put, Txn, codecs
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve

LONG = 600
"""A TTL in seconds that outlasts the test."""


@pytest.fixture
def numbers(keys):
    return keys.namespace("numbers/", codec=codecs.INTEGER)


@pytest.fixture
def names(keys):
    return keys.namespace("names/", codec=codecs.TEXT)


def contents(keys):
    return {item.key: item.value for item in keys.scan()}


def test_a_transaction_spans_namespaces_with_different_codecs(keys, numbers, names):
    names.put("a", "Ann")
    names.put("old/1", "")
    number, name, all_names = Get("a"), Get(names.key("b")), GetRange(names.key(prefix=""))
    delete, skipped = Delete(names.key(prefix="old/")), Get("a")
    result = numbers.txn(
        when=[names.key("a").value == "Ann", names.key("a", "z").exists, Key("a").missing],
        then=[Put("a", 1), Put(names.key("b"), "Bob"), delete, number, Txn(then=[name, all_names])],
        otherwise=[skipped],
    )
    assert (result[number].value, result[name].value, result[delete]) == (1, "Bob", 1)
    assert [(item.key, item.value) for item in result[all_names]] == [("a", "Ann"), ("b", "Bob")]
    assert contents(keys) == {"names/a": b"Ann", "names/b": b"Bob", "numbers/a": b"1"}
    assert (number in result, skipped in result) == (True, False)
    with pytest.raises(KeyError, match="did not run"):
        result[skipped]


def test_a_bound_range_is_not_mistaken_for_something_else(numbers, names):
    for wrong in (Put(names.key(prefix="a"), "x"), Get(names.key("a", "b")), Delete(names.key("a"), end="z")):
        with pytest.raises(TypeError, match="range"):
            numbers.txn(then=[wrong])


def test_stm_spans_namespaces_and_notices_their_changes(keys, numbers, names):
    names.put("a", "Ann")
    seen = []

    def measure(transaction):
        seen.append(name := transaction.get(names.key("a")))
        if len(seen) == 1:
            names.put("a", "Annabel")
        transaction.put("a", len(name))
        transaction.put(names.key("b"), name)
        transaction.delete(names.key("a"))
        return transaction.get(keys.key("numbers/a"))

    assert numbers.stm(measure) == b"7"
    assert (seen, contents(keys)) == (["Ann", "Annabel"], {"names/b": b"Annabel", "numbers/a": b"7"})


@ALSO_ON_ETCD
@pytest.mark.parametrize("codec", [codecs.INTEGER, codecs.JSON], ids=["integer", "json"])
def test_recipes_are_not_among_the_data_of_a_namespace(keys, codec):
    app = keys.namespace(codec=codec)
    with app.watch(prefix="") as changes, app.mirror() as early, contextlib.ExitStack() as held:
        held.enter_context(app.lock("a-lock", ttl=LONG).acquire())
        held.enter_context(app.election("an-election", ttl=LONG).campaign(7))
        held.enter_context(app.namespace("nested/").lock("lock", ttl=LONG).acquire())
        app.txn(then=[Put("x", 1), Put("y", 2)])

        data = {"x": 1, "y": 2}
        assert (contents(app), list(app.keys()), app.count()) == (data, ["x", "y"], 2)
        assert [item.key for page in app.pages(prefix="") for item in page] == ["x", "y"]
        whole, first = app.range(prefix=""), app.range(prefix="", limit=1)
        assert (len(whole), whole.count, len(first), first[0].key, first.more) == (2, 2, 1, "x", True)
        assert app.txn(then=[GetRange(prefix="")]).results == [whole]
        early.catch_up()
        with app.mirror() as late:
            assert [(dict(one.view()), one.view().undecodable) for one in (early, late)] == [(data, {})] * 2
        assert keys.count() > 2

        held.close()
        early.catch_up()
        assert dict(early.view()) == data
        app.put("z", 3)
        assert [changes.next(CALL_SECONDS).key for _ in range(3)] == ["x", "y", "z"]


def test_a_batch_of_hidden_events_reports_their_revision(numbers):
    with numbers.watch(prefix="") as changes, numbers.lock("l").acquire() as held:
        batch = changes.next_batch(CALL_SECONDS)
        assert (batch.events, batch.revision) == ([], held.token)


@ALSO_ON_ETCD
def test_locks_with_the_names_of_etcd_are_left_out_but_data_that_resembles_them_is_not(keys, numbers):
    with keys.lease(LONG) as lease, keys.lock("numbers/l").acquire(), keys.election("numbers/e").campaign("me"):
        numbers.put(f"services/{lease.id:x}", 80, lease=lease)
        assert contents(numbers) == {f"services/{lease.id:x}": 80}
        assert (list(numbers.keys()), numbers.count()) == ([f"services/{lease.id:x}"], 1)
        keys.put("numbers/empty", "", lease=lease)
        with pytest.raises(DecodeError):
            contents(numbers)


def test_the_release_of_a_lock_with_the_name_of_etcd_does_not_break_a_watch(keys, numbers):
    with numbers.watch(prefix="", previous=True) as changes:
        keys.lock("numbers/l").acquire().release()
        numbers.put("a", 1)
        numbers.delete("a")
        events = [changes.next(CALL_SECONDS) for _ in range(2)]
    assert [(event.key, event.deleted) for event in events] == [("a", False), ("a", True)]


def test_a_key_that_scans_would_leave_out_cannot_be_written(keys, numbers):
    key = "home/.raftkv/size"
    for write in (
        lambda: numbers.put(key, 1),
        lambda: keys.txn(then=[Put(numbers.key(key), 1)]),
        lambda: numbers.stm(lambda transaction: transaction.put(key, 1)),
        lambda: numbers.register(key, 1),
    ):
        with pytest.raises(ValueError, match="choose another name"):
            write()
    with numbers.election("e").campaign(1) as term:
        term.proclaim(2)
    keys.put(key, "1")
    assert contents(keys) == {key: b"1"}


def test_a_lock_excludes_the_same_lock_of_a_namespace_with_another_codec(keys, numbers):
    locks = [numbers.lock("l"), keys.lock("numbers/l")]
    for first, second in (locks, reversed(locks)):
        with first.acquire(), pytest.raises(TimeoutError):
            second.acquire(timeout=0)


def test_a_key_with_a_ttl_has_a_lease_of_its_own(keys):
    before = set(keys.lease_ids())
    keys.put("a", "1", ttl=LONG)
    assert keys.create("b", "1", ttl=LONG + 1)
    leases = [item.lease for item in keys.scan()]
    assert [keys.lease_info(lease).ttl for lease in leases] == [LONG, LONG + 1]

    assert not keys.create("a", "2", ttl=LONG)
    with pytest.raises(Conflict):
        keys.put("a", "2", ttl=LONG, if_revision=0)
    with pytest.raises(TypeError, match="either `ttl` or `lease`"):
        keys.put("a", "2", ttl=LONG, lease=leases[0])
    with pytest.raises(TypeError, match="must be bytes or str"):
        keys.put("a", 2, ttl=LONG)
    assert set(keys.lease_ids()) - before == set(leases)


def test_a_refused_write_leaves_no_lease_behind(keys, numbers):
    keys.put("numbers/a", "not a number")
    with keys.lock("l") as released:
        pass
    before = set(keys.lease_ids())
    with pytest.raises(DecodeError):
        numbers.put("a", 1, ttl=LONG, if_revision=0)
    with pytest.raises(LockLost):
        numbers.create("b", 1, ttl=LONG, fence=released)
    with pytest.raises(LockLost):
        numbers.put("c", 1, ttl=LONG, fence=released)
    assert set(keys.lease_ids()) <= before


def test_a_prefix_is_not_read_as_one_key(keys):
    with pytest.raises(ValueError, match="write prefix='fruit/'"):
        keys.range("fruit/")


def test_a_role_for_one_prefix_is_enough_for_locks_and_elections(tmp_path):
    with serve("raftkv", tmp_path, flags=["--bcrypt-cost=4"]) as endpoint:
        with Client(endpoint, timeout=CALL_SECONDS) as root:
            for name in ("root", "app"):
                root.auth.add_role(name)
                root.auth.add_user(name, "secret")
                root.auth.grant_role(name, name)
            root.auth.grant_permission("app", "readwrite", prefix="app/")
            root.auth.enable()
        with Client(endpoint, user="app", password="secret", timeout=CALL_SECONDS) as client:
            for keys, name in ((client, "app/a"), (client.namespace("app/", codec=codecs.TEXT), "b")):
                with keys.lock(name, ttl=LONG), pytest.raises(TimeoutError):
                    keys.election(name, ttl=LONG).campaign("second", timeout=0)
                with keys.election(name, ttl=LONG).campaign("me") as term:
                    term.proclaim("still me")
            assert client.count("app/") == 0
