"""Reads, writes, scans, namespaces and codecs."""

import asyncio
import copy
import pickle
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from raftkv import errors
from raftkv.client import (
    NO_END,
    AsyncClient,
    Client,
    Closed,
    Codec,
    DecodeError,
    Delete,
    Get,
    GetRange,
    Item,
    Key,
    Namespace,
    Put,
    Refused,
    codecs,
    rpcs,
)
from raftkv.client._core.paging import Pages
from raftkv.pb import rpc_pb2
from raftkv.protocol.status import Code
from tests.integration.client.streams import ALSO_ON_ETCD
from tests.support.faults.faulty import faulty, refusing, silence
from tests.support.programs.processes import CALL_SECONDS


def fill(keys: Namespace[bytes], count: int, value: bytes = b"old") -> list[str]:
    """Write keys, and return them in order."""
    names = [f"{number:03}" for number in range(count)]
    for first in range(0, count, 50):
        keys.txn(then=[Put(name, value) for name in names[first : first + 50]])
    return names


def test_put_get_delete(keys: Namespace[bytes]) -> None:
    assert keys.get("k") is None
    first, second = keys.put("k", "1"), keys.put("k", b"\xff\x00")
    assert keys.get("k") == keys.get(b"k", serializable=True) == Item("k", b"\xff\x00", second, first, 2, 0)
    assert keys.get("k", revision=first) == Item("k", b"1", first, first, 1, 0)
    assert (keys.delete("k"), keys.delete("k"), keys.get("k")) == (1, 0, None)


def test_a_key_that_is_not_utf_8_can_be_used_as_it_is_returned(keys: Namespace[bytes]) -> None:
    keys.put(b"\xff\x00\xc3", "v")
    (name,) = keys.keys()
    assert keys.delete(name) == 1


@ALSO_ON_ETCD
def test_ranges(keys: Namespace[bytes]) -> None:
    names = fill(keys, 5)
    limited = keys.range(prefix="", limit=2)
    assert ([item.key for item in limited.items], limited.count, limited.more) == (names[:2], 5, True)
    assert [item.key for item in keys.range("001", "003").items] == names[1:3]
    assert [item.key for item in keys.range("003", NO_END).items] == names[3:]
    assert [item.key for item in keys.range("003").items] == ["003"]
    assert keys.range("003", "001").items == []
    assert (keys.count(), keys.count("004"), list(keys.keys())) == (5, 1, names)
    assert (keys.delete("000", end="002"), keys.delete(prefix="")) == (2, 3)
    old = keys.range(prefix="", revision=limited.revision)
    assert (old.count, old.revision, keys.count(revision=old.revision)) == (5, limited.revision, 5)


@ALSO_ON_ETCD
def test_the_limit_applies_after_sorting(keys: Namespace[bytes]) -> None:
    for name, value in ("c0", "a0", "d0", "b0", "d0", "d1", "b4", "a2", "c3", "c3", "c3"):
        keys.put(name, value)
    orders = {"key": "abcd", "value": "dacb", "revision": "dbac", "create_revision": "cadb", "version": "dc"}
    for field, order in orders.items():
        whole = "".join(item.key for item in keys.range(prefix="", sort_by=field).items)
        assert whole.endswith(order), field
        assert "".join(item.key for item in keys.range(prefix="", sort_by=field, limit=1).items) == whole[0]
        last = keys.range(prefix="", sort_by=field, descending=True, limit=2)
        assert "".join(item.key for item in last.items) == order[::-1][:2], field


def test_pages_are_complete_and_of_about_one_mebibyte(keys: Namespace[bytes]) -> None:
    names = fill(keys, 200, b"x" * 20_000)
    pages = list(keys.pages(prefix=""))
    assert [item.key for page in pages for item in page.items] == names
    assert [len(page.items) for page in pages] == [Pages.FIRST_KEYS, 52, 52, 32]
    assert (pages[0].count, len({page.revision for page in pages})) == (200, 1)
    assert [page.items for page in keys.pages(prefix="none")] == [[]]


def test_a_scan_does_not_see_later_writes(keys: Namespace[bytes]) -> None:
    names = fill(keys, 2 * Pages.FIRST_KEYS)
    items = keys.scan()
    first = next(items)
    keys.txn(then=[Put(names[-1], "new"), Delete(names[-2]), Put("later", "new")])
    assert [(item.key, item.value) for item in (first, *items)] == [(name, b"old") for name in names]


def test_a_scan_raises_if_its_revision_is_compacted(client: Client, keys: Namespace[bytes]) -> None:
    fill(keys, 2 * Pages.FIRST_KEYS)
    items = keys.scan()
    next(items)
    client.admin.compact(keys.put("later", "new"))
    with pytest.raises(errors.Compacted):
        list(items)


def test_a_scan_raises_if_the_client_is_closed(client: Client, keys: Namespace[bytes]) -> None:
    fill(keys, 2 * Pages.FIRST_KEYS)
    names = keys.keys()
    next(names)
    client.close()
    with pytest.raises(Closed):
        list(names)


@ALSO_ON_ETCD
def test_raw_calls(client: Client, keys: Namespace[bytes], prefix: str) -> None:
    names = fill(keys, 100, b"x" * 100)
    put = client.call(rpcs.PUT, rpc_pb2.PutRequest(key=f"{prefix}000".encode(), prev_kv=True))
    assert put.prev_kv.value == b"x" * 100
    request = rpc_pb2.RangeRequest(key=prefix.encode(), range_end=prefix[:-1].encode() + b"0")
    chunks = [response.range_response for response in client.call_stream(rpcs.RANGE_STREAM, request)]
    assert len(chunks) > 1
    assert [kv.key.decode() for chunk in chunks for kv in chunk.kvs] == [prefix + name for name in names]
    assert (chunks[-1].count, chunks[-1].header.revision) == (100, put.header.revision)


@pytest.mark.parametrize(("inside", "after"), [(b"b", b"c"), (b"b\xff", b"c"), (b"b\0", b"b\1")])
def test_a_namespace_reaches_no_other_keys(keys: Namespace[bytes], inside: bytes, after: bytes) -> None:
    outside = [b"a", inside[:-1], after]
    lease = keys.lease(600)
    keys.txn(then=[Put(name, "outside", lease=lease.id) for name in outside])
    space = keys.namespace(inside)
    space.txn(then=[Put(name, "inside", lease=lease.id) for name in ("", "k", b"\xff\xff")])
    names = ["", "k", "\udcff\udcff"]
    assert list(space.keys()) == space.lease_info(lease.id, keys=True).keys == names
    for everything in ({"prefix": ""}, {"key": "", "end": NO_END}, {"key": "", "end": b"\xff" * 9}):
        assert [item.key for item in space.range(**everything).items] == names
        result = space.txn(when=[Key(**everything).value == "inside"], then=[GetRange(**everything)])
        assert [item.key for item in result.results[0].items] == names
    assert space.count(b"\xff") == 1
    assert space.delete("", end=NO_END) == 3
    assert keys.count() == len(outside)


@pytest.mark.parametrize(
    ("codec", "value", "stored"),
    [
        (codecs.TEXT, "ä", "ä".encode()),
        (codecs.INTEGER, -12, b"-12"),
        (codecs.JSON, {"b": [1.5, None], "a": True}, b'{"a":true,"b":[1.5,null]}'),
        (Codec(lambda number: b"%r" % number, float), 0.5, b"0.5"),
    ],
    ids=["text", "integer", "json", "own"],
)
def test_codecs(keys: Namespace[bytes], codec: Codec[Any], value: object, stored: bytes) -> None:
    space = keys.namespace("a/", codec=codec).namespace("b/")
    space.put("k", value)
    assert (space.get("k").value, keys.get("a/b/k").value) == (value, stored)
    assert space.txn(when=[Key("k").value == value], then=[Get("k")]).results[0].value == value
    keys.put("a/b/k", b"\xff")
    with pytest.raises(DecodeError, match="cannot decode the value of 'k'") as caught:
        list(space.scan())
    assert (caught.value.key, caught.value.stored) == ("k", b"\xff")


@ALSO_ON_ETCD
def test_errors_have_the_classes_of_etcd_and_of_the_client(client: Client) -> None:
    calls: dict[type[errors.EtcdError], Callable[[], object]] = {
        errors.FutureRev: lambda: client.admin.compact(1 << 60),
        errors.EmptyKey: lambda: client.put("", "x"),
        errors.LeaseNotFound: lambda: client.put("k", "x", lease=99),
        errors.DuplicateKey: lambda: client.txn(then=[Put("k", "1"), Put("k", "2")]),
    }
    for kind, call in calls.items():
        with pytest.raises(kind) as caught:
            call()
        assert isinstance(caught.value, Refused)
        assert caught.value.code is kind.CODE


@ALSO_ON_ETCD
@pytest.mark.parametrize("size", [1_600_000, 3_000_000, 20_000_000])
def test_a_put_that_is_too_large_is_refused(keys: Namespace[bytes], size: int) -> None:
    with pytest.raises(Refused, match=r"too large|larger than max") as caught:
        keys.put("k", bytes(size))
    assert caught.value.code in (Code.INVALID_ARGUMENT, Code.RESOURCE_EXHAUSTED)
    assert keys.get("k") is None


MISUSE: list[tuple[Callable[[Any], object], type[Exception], str]] = [
    (lambda c: c.put("k", None), TypeError, "must be bytes or str, not NoneType"),
    (lambda c: c.put("k", 1), TypeError, "another codec"),
    (lambda c: c.put(1, "v"), TypeError, "must be str or bytes, not 1"),
    (lambda c: c.put("k", "v", lease="7"), TypeError, "lease must be a lease"),
    (lambda c: c.put("k", "v", fence=c.lock("l")), TypeError, "fence must be a held lock"),
    (lambda c: c.put("k", "v", if_revision="3"), TypeError, "must be compared with an int"),
    (lambda c: c.get(None), TypeError, "must be str or bytes, not None"),
    (lambda c: c.get("k", revision=-1), ValueError, "revision must be 0 or more"),
    (lambda c: c.get("k", revision=None), TypeError, "revision must be an int"),
    (lambda c: c.get("k", timeout=0), ValueError, "timeout must be more than 0"),
    (lambda c: c.get("k", timeout=float("nan")), ValueError, "timeout must be more than 0"),
    (lambda c: c.get("k", timeout="5"), TypeError, "timeout must be a number of seconds"),
    (lambda c: c.range("a", prefix=True), TypeError, 'as in prefix="jobs/"'),
    (lambda c: c.range(prefix="a", limit=-1), ValueError, "limit must be 0 or more"),
    (lambda c: c.range(prefix="a", sort_by="size"), ValueError, "cannot sort by 'size'"),
    (lambda c: c.delete(), TypeError, "give either a key"),
    (lambda c: c.delete(prefix=False), TypeError, "must be str or bytes, not False"),
    (lambda c: c.delete("a", end=""), ValueError, "use NO_END"),
    (lambda c: c.delete(prefix="a", if_revision=3), TypeError, "applies to one key"),
    (lambda c: c.namespace("a", codec="json"), TypeError, "codec must be"),
    (lambda c: c.namespace(codec=codecs.INTEGER).put("k", 1.5), TypeError, "must be int, not float"),
    (lambda c: c.namespace(codec=Codec(str, int)).put("k", 1), TypeError, "must return bytes, not str"),
    (lambda c: c.txn(when=Key("a").exists), TypeError, "must be lists"),
    (lambda c: c.txn(when=[Key("a") == "v"]), TypeError, "False is not a condition"),
    (lambda c: c.txn(when=[Key("a").value]), TypeError, "is not a condition"),
    (lambda c: c.txn(when=[Key("a").exists and Key("b").exists]), TypeError, "list all of them"),
    (lambda c: c.txn(when=[1 < Key("a").version < 5]), TypeError, "list all of them"),
    (lambda c: c.txn(then=[("put", "k")]), TypeError, "is not an operation"),
    (lambda c: c.call(rpcs.DELETE_RANGE, rpc_pb2.PutRequest()), TypeError, "takes a DeleteRangeRequest"),
    (lambda c: c.admin.compact(-1), ValueError, "revision must be 0 or more"),
    (lambda c: c.admin.status("localhost"), ValueError, "has no port"),
    (lambda c: c.auth.grant_permission("r", "all", "k"), ValueError, "access must be read, write or readwrite"),
]


def test_misuse_raises_before_anything_is_sent(connect: Callable[..., Client]) -> None:
    with faulty(silence) as server:
        client = connect(server.endpoint)
        for misuse, kind, message in MISUSE:
            with pytest.raises(kind, match=message):
                misuse(client)
        assert not server.requests


def test_a_client_cannot_be_copied() -> None:
    with Client("a:1") as client:
        for duplicate in (copy.copy, copy.deepcopy, pickle.dumps):
            with pytest.raises(TypeError, match="create one in each process"):
                duplicate(client)
        # `multiprocessing` pickles the arguments of a process that it spawns.
        for handle in (client.namespace("a"), client.lock("a"), client.admin):
            with pytest.raises(TypeError, match="create one in each process"):
                pickle.dumps(handle)


def test_threads_share_a_client(live: str, prefix: str) -> None:
    with refusing() as dead, Client([dead, live], timeout=CALL_SECONDS) as client, ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda number: client.put(f"{prefix}{number % 8}", "v"), range(160)))
        assert [item.version for item in client.scan(prefix)] == [20] * 8


async def test_tasks_share_a_client(live: str, prefix: str) -> None:
    with refusing() as dead:
        async with AsyncClient([dead, live], timeout=CALL_SECONDS) as client:
            await asyncio.gather(*(client.put(f"{prefix}{number % 8}", "v") for number in range(160)))
            assert [item.version async for item in client.scan(prefix)] == [20] * 8
