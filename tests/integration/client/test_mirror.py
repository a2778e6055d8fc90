"""`mirror`, with both clients."""

import gc
import signal
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv import errors
from raftkv.client import (
    AsyncWatch,
    Batch,
    Closed,
    DecodeError,
    Event,
    Header,
    Item,
    MirrorView,
    Put,
    Range,
    Unavailable,
    Watch,
    codecs,
)
from raftkv.client._core.scope import Scope
from raftkv.testing import until
from tests.integration.client.streams import ALSO_ON_ETCD, both_clients
from tests.support.faults.interceptor import Interceptor
from tests.support.programs.processes import CALL_SECONDS, free_ports
from tests.support.programs.servers import SLOW_KINDS, serve, serve_members
from tests.support.users import CHEAP


@ALSO_ON_ETCD
def test_is_complete_at_once_and_follows_only_its_prefix(keys):
    for first in range(0, 300, 100):
        keys.txn(then=[Put(f"c/{number:03}", "old") for number in range(first, first + 100)])
    last = keys.put("c0", "outside")
    with keys.mirror("c/") as mirror:
        assert list(mirror) == [f"{number:03}" for number in range(300)]
        assert mirror.revision == last
        before = mirror.view()
        keys.put("c/000", "new")
        keys.delete("c/001")
        mirror.catch_up()
        assert (mirror["000"], mirror.get("001"), len(mirror), "001" in mirror) == (b"new", None, 299, False)
        assert (before["000"], len(before), before.revision) == (b"old", 300, last)
        with pytest.raises(TypeError, match="keys of a mirror are str"):
            mirror.get(b"000")


def test_a_reader_never_sees_half_of_a_transaction(keys):
    def write():
        for number in range(1, 41):
            keys.txn(then=[Put(f"{key}", str(number)) for key in range(50)])

    with keys.mirror() as mirror, ThreadPoolExecutor() as pool:
        writer, seen = pool.submit(write), set()
        while seen != {b"40"} and not (writer.done() and writer.exception()):
            values = list(mirror.values())
            seen = set(values)
            assert (len(values), len(seen)) in ((0, 0), (50, 1))
        writer.result()


def test_waits_for_changes_and_misses_none(keys, client, prefix):
    with keys.mirror("c/") as mirror:
        start = mirror.revision
        keys.put("outside", "1")
        mirror.catch_up()
        assert not mirror.wait_changed(0, since=start)
        views = mirror.views(timeout=CALL_SECONDS)
        assert next(views) == {}
        keys.put("c/a", "1")
        mirror.catch_up()
        assert mirror.wait_changed(0, since=start)
        assert not mirror.wait_changed(0.05)
        assert next(views) == {"a": b"1"}
        views.close()
        hasty = mirror.views(timeout=0.05)
        next(hasty)
        with pytest.raises(TimeoutError, match="did not change"):
            next(hasty)


def test_catches_up_although_no_progress_is_reported(keys, monkeypatch):
    for watch in (Watch, AsyncWatch):
        monkeypatch.setattr(watch, "request_progress", lambda _: None)
    with keys.mirror("c/") as mirror:
        revision = keys.put("outside", "1")
        mirror.catch_up(timeout=CALL_SECONDS)
        assert mirror.revision >= revision
        keys.put("c/a", "1")
        assert mirror.wait_changed(CALL_SECONDS, since=revision)


def test_an_undecodable_value_affects_only_its_key(keys):
    keys.txn(then=[Put("bad", "x"), Put("good", "1"), Put("spoilt", "2")])
    with keys.namespace(codec=codecs.INTEGER).mirror() as mirror:
        keys.txn(then=[Put("spoilt", "y"), Put("new", "3")])
        mirror.catch_up()
        assert dict(mirror.items()) == {"good": 1, "new": 3}
        assert mirror.view().undecodable == {"bad": b"x", "spoilt": b"y"}
        assert (mirror.get("spoilt", 0), "spoilt" in mirror, len(mirror)) == (0, False, 2)
        assert isinstance(mirror.problem, DecodeError)
        assert all(repr(key) in str(mirror.problem) for key in ("bad", "spoilt"))
        keys.put("bad", "4")
        mirror.catch_up()
        assert (mirror["bad"], mirror.problem.key) == (4, "spoilt")
        keys.delete("spoilt")
        mirror.catch_up()
        assert mirror.problem is None


def test_an_outage_does_not_hide_an_undecodable_value(connect, live, keys, prefix):
    keys.put("bad", "x")
    with Interceptor(live) as proxy:
        numbers = connect(proxy.endpoint).namespace(codec=codecs.INTEGER)
        with numbers.mirror(prefix) as mirror:
            keys.put("good", "1")
            until(lambda: "good" in mirror)
            with proxy.outage():
                problem = until(lambda: not isinstance(found := mirror.problem, DecodeError) and found)
            assert (str(problem).count("'bad'"), problem.key) == (1, "bad")


@ALSO_ON_ETCD
def test_reports_an_outage_and_lists_again_after_a_compaction(connect, live, client, keys, prefix):
    keys.txn(then=[Put("kept", "1"), Put("deleted", "1")])
    with Interceptor(live) as proxy, connect(proxy.endpoint).mirror(prefix) as mirror:
        start = mirror.revision
        keys.put("kept", "2")
        assert mirror.wait_changed(CALL_SECONDS, since=start)
        assert mirror.problem is None
        with proxy.outage():
            until(lambda: mirror.problem is not None)
            assert mirror.problem.key is None
            missed = keys.delete("deleted") and keys.put("added", "1")
            client.admin.compact(keys.put("added", "2"))
            assert dict(mirror.items()) == {"kept": b"2", "deleted": b"1"}
            with pytest.raises(Unavailable):
                mirror.catch_up(timeout=0.2)
        assert mirror.wait_changed(CALL_SECONDS, since=missed)
        assert dict(mirror.items()) == {"kept": b"2", "added": b"2"}
        keys.put("later", "1")
        until(lambda: "later" in mirror and mirror.problem is None)


@pytest.mark.parametrize("kind", SLOW_KINDS)
def test_reports_that_its_only_member_is_frozen(kind, tmp_path):
    with serve_members(kind, tmp_path, 1) as running, both_clients(running.endpoints) as clients:
        mirrors = [client.mirror() for client in clients]
        clients[0].put("a", "1")
        until(lambda: all("a" in mirror for mirror in mirrors))
        running.members[0].pause()
        until(lambda: all(mirror.problem is not None for mirror in mirrors), seconds=CALL_SECONDS / 2)
        running.members[0].signal(signal.SIGCONT)
        until(lambda: all(mirror.problem is None for mirror in mirrors))


@pytest.mark.parametrize("closed", ["mirror", "client"])
def test_raises_after_its_end_and_wakes_waiters(client, keys, closed):
    keys.put("a", "1")
    mirror = keys.mirror()
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(mirror.wait_changed, CALL_SECONDS)
        (mirror if closed == "mirror" else client).close()
        with pytest.raises(Closed, match="closed"):
            waiter.result()
    for use in (lambda: mirror["a"], lambda: "a" in mirror, lambda: len(mirror), mirror.items, mirror.catch_up):
        with pytest.raises(Closed):
            use()
    mirror.close()


@pytest.mark.parametrize("waiting", [False, True])
def test_closing_ends_a_loop_over_views(keys, waiting):
    mirror = keys.mirror()
    views = mirror.views()
    next(views)
    with ThreadPoolExecutor() as pool:
        rest = pool.submit(list, views) if waiting else None
        mirror.close()
        assert (rest.result() if waiting else list(views)) == []
    with pytest.raises(Closed):
        next(mirror.views())


def test_raises_once_the_server_refuses_its_watch(connect, kind, tmp_path):
    with serve_members(kind, tmp_path, 1, *CHEAP) as running:
        password, auth = "s3cret", connect(running.endpoints).auth
        for name in ("root", "reader"):
            auth.add_role(name)
            auth.add_user(name, password)
            auth.grant_role(name, name)
        auth.grant_permission("reader", "read", prefix="c/")
        auth.enable()
        root = connect(running.endpoints, user="root", password=password)
        with Interceptor(running.endpoints) as proxy:
            mirror = connect(proxy.endpoint, user="reader", password=password).mirror("c/")
            root.put("c/a", "1")
            mirror.catch_up()
            with proxy.outage():
                root.auth.delete_role("reader")
            with pytest.raises(Closed, match="permission denied") as raised:
                mirror.wait_changed(CALL_SECONDS)
            assert isinstance(raised.value.__cause__, errors.PermissionDenied)


@pytest.mark.parametrize("asks", [False, True])
def test_ends_if_the_store_goes_back_to_an_older_revision(connect, kind, tmp_path, asks):
    ports = free_ports(2)
    with serve(kind, tmp_path / "old", ports) as endpoint:
        client = connect(endpoint)
        client.put("a", "1")
        mirror = client.mirror()
        mirror.catch_up()
    with serve(kind, tmp_path / "new", ports), pytest.raises(Closed, match="went back"):
        mirror.catch_up() if asks else mirror.wait_changed(CALL_SECONDS)


def test_background_work_ends_with_the_last_reference(keys):
    mirror = keys.mirror()
    copier = weakref.ref(mirror._copier.wrapped if hasattr(mirror, "wrapped") else mirror._copier)
    del mirror
    until(lambda: gc.collect() is not None and copier() is None)
    until(lambda: all(thread.name != "raftkv-keeper" for thread in threading.enumerate()))


@given(st.lists(st.dictionaries(st.sampled_from("abcdefghijklmnop"), st.sampled_from([None, b"1", b"2", b"x"]))))
def test_every_view_keeps_the_contents_of_its_revision(transactions):
    view = MirrorView(Scope(b"", codecs.INTEGER), {}, {}, 0, 0)
    stored, history = {}, []
    for revision, changes in enumerate(transactions, 1):
        items = {
            key: value and Item(key=key, value=value, revision=revision, create_revision=1, version=1, lease=0)
            for key, value in changes.items()
        }
        view = view.after(
            Batch(
                [Event(key, revision, items[key], None) for key in items],
                revision,
                Header(cluster_id=0, member_id=0, revision=0, raft_term=0),
            )
        )
        stored = {key: item for key, item in (stored | items).items() if item}
        history.append((view, {key: int(stored[key].value) for key in sorted(stored) if stored[key].value != b"x"}))
    for old, expected in history:
        assert len(old) == len(expected)
        assert list(old.items()) == list(expected.items())
        assert {key for key in "abcdefghijklmnop" if key in old} == set(expected)
    assert view.after(Range(items=list(stored.values()), count=0, more=False, revision=1000)).changed == view.changed
