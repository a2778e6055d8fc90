"""Watches of both clients on one member: events, errors, and the stream that they share."""

import asyncio
import gc
import pickle
from collections.abc import Callable

import pytest

from raftkv import errors
from raftkv.client import (
    AsyncClient,
    Client,
    Closed,
    DecodeError,
    Namespace,
    NotConnected,
    Put,
    Refused,
    WatchCompacted,
    codecs,
)
from raftkv.client._async.watch_stream import MAX_BUFFER_BYTES
from tests.integration.client.streams import ALSO_ON_ETCD, background, compact, gauge, values, wait_for_watchers
from tests.support.faults.faulty import refusing
from tests.support.programs.processes import CALL_SECONDS

type Keys = Namespace[bytes]
MIB = 1 << 20


def test_a_watch_is_active_when_it_is_returned(keys: Keys) -> None:
    for number in range(10):
        with keys.watch("w") as watch:
            revision = keys.put("w", str(number))
            assert watch.next(CALL_SECONDS).revision == revision


def test_responses_can_be_read_as_messages(keys: Keys, prefix: str) -> None:
    with keys.watch(prefix="") as watch:
        with pytest.raises(TimeoutError, match="no event within 0 s"):
            watch.next_response(0)
        revision = keys.txn(then=[Put("a", "1"), Put("b", "2")]).revision
        events = watch.next_response(CALL_SECONDS).events
    found = [(event.kv.key.decode(), event.kv.value, event.kv.mod_revision) for event in events]
    assert found == [(f"{prefix}a", b"1", revision), (f"{prefix}b", b"2", revision)]


def test_events_contain_the_previous_values(keys: Keys) -> None:
    with keys.watch(prefix="c/", previous=True) as watch:
        keys.put("c/1", "a")
        keys.put("c/1", "b")
        keys.put("elsewhere", "x")
        keys.delete("c/1")
        events = [next(watch) for _ in range(3)]
    assert [(event.key, event.deleted) for event in events] == [("c/1", False), ("c/1", False), ("c/1", True)]
    assert [event.previous and event.previous.value for event in events] == [None, b"a", b"b"]
    assert events[-1].revision == keys.range("c/1").revision


def test_a_watch_from_an_old_revision_with_filters(keys: Keys) -> None:
    first = keys.put("p", "1")
    keys.delete("p")
    keys.put("p", "2")
    with keys.watch("p", start_revision=first) as watch:
        assert values(watch, 3) == [b"1", None, b"2"]
    with keys.watch("p", start_revision=first, deletes=False) as watch:
        assert values(watch, 2) == [b"1", b"2"]
    with keys.watch("p", start_revision=first, puts=False) as watch:
        assert values(watch, 1) == [None]


@ALSO_ON_ETCD
def test_a_watch_from_a_future_revision_does_not_hold_back_progress(keys: Keys) -> None:
    """A server reports no progress on a stream while one of its watchers starts in the future."""
    first = keys.put("k", "0")
    with keys.watch("k", start_revision=first + 3) as future, keys.watch("progress") as watch:
        revision = keys.put("k", "1")
        watch.request_progress()
        while (report := watch.next_batch(CALL_SECONDS)).revision != revision:
            watch.request_progress()
        assert report.events == []
        keys.put("k", "2")
        keys.put("k", "3")
        assert values(future, 1) == [b"3"]


@ALSO_ON_ETCD
def test_a_watch_of_compacted_history_ends_alone(client: Client, keys: Keys) -> None:
    first, last = keys.put("old", "1"), keys.put("old", "2")
    client.admin.compact(last)
    with keys.watch("old", start_revision=last) as other, keys.watch("old", start_revision=first) as watch:
        for _ in range(2):
            with pytest.raises(WatchCompacted) as caught:
                next(watch)
        assert isinstance(caught.value, errors.Compacted)
        assert pickle.loads(pickle.dumps(caught.value)).compact_revision == last
        assert values(other, 1) == [b"2"]
        # etcd reports no progress until the client has cancelled the compacted watcher.
        other.request_progress()
        assert other.next_batch(CALL_SECONDS).revision == last


@ALSO_ON_ETCD
def test_a_refused_watch_raises_the_reason_and_ends_alone(keys: Keys) -> None:
    with keys.watch("k") as other:
        with pytest.raises(Refused, match="range is empty"):
            keys.watch("b", "a")
        with pytest.raises(Refused):
            keys.watch("x" * 20 * MIB)
        keys.put("k", "v")
        assert values(other, 1) == [b"v"]


def test_a_value_that_cannot_be_decoded_does_not_end_the_watch(keys: Keys) -> None:
    with keys.namespace(codec=codecs.JSON).watch("k") as watch:
        keys.put("k", "{")
        keys.put("k", "1")
        with pytest.raises(DecodeError):
            next(watch)
        assert next(watch).value == 1


def test_closing_a_watch_ends_its_iteration_but_closing_the_client_raises(client: Client, keys: Keys) -> None:
    closed, orphaned = keys.watch("nothing"), keys.watch("nothing")
    first, second = background(list, closed), background(list, orphaned)
    closed.close()
    assert first.result(CALL_SECONDS) == []
    client.close()
    with pytest.raises(Closed):
        second.result(CALL_SECONDS)


def test_a_watch_that_is_polled_survives_compactions(client: Client, keys: Keys) -> None:
    with keys.watch("config") as watch:
        for _ in range(3):
            with pytest.raises(TimeoutError, match=r"no event within 0\.02 s"):
                watch.next(0.02)
            compact(client)
        keys.put("config", "new")
        assert values(watch, 1) == [b"new"]


async def test_a_cancelled_wait_loses_no_event_and_survives_compactions(live: str) -> None:
    async with AsyncClient(live, timeout=CALL_SECONDS) as client, client.watch("cancelled") as watch:
        for _ in range(3):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.02)
            await client.put("x", "1")
            await client.admin.compact(await client.put("x", "2"))
        received = []
        for number in range(20):
            await client.put("cancelled", str(number))
            try:
                async with asyncio.timeout(0.001 * (number % 4)):
                    received.append((await anext(watch)).value)
            except TimeoutError:
                continue
        while len(received) < 20:
            received.append((await watch.next(CALL_SECONDS)).value)
        assert received == [b"%d" % number for number in range(20)]


def test_watches_share_a_stream_and_an_abandoned_one_is_cancelled(keys: Keys, live: str) -> None:
    wait_for_watchers(live, 0)
    first = keys.put("k", "v")
    with keys.watch("kept"):
        dropped = [keys.watch("k") for _ in range(5)]
        assert (gauge(live, "watch_stream"), gauge(live, "watcher")) == (1, 6)
        for _ in keys.watch("k", start_revision=first):
            break
        dropped.clear()
        gc.collect()
        wait_for_watchers(live, 1)
    wait_for_watchers(live, 0)


async def test_leaving_an_asynchronous_loop_cancels_its_watch(live: str) -> None:
    async with AsyncClient(live, timeout=CALL_SECONDS) as client, client.watch("kept"):
        async for _ in client.watch("left", start_revision=await client.put("left", "")):
            break
        await asyncio.to_thread(wait_for_watchers, live, 1)


def test_an_unread_watch_takes_bounded_memory_and_loses_nothing(keys: Keys, live: str) -> None:
    wait_for_watchers(live, 0)
    size = MIB // 2
    with keys.watch("k") as unread, keys.watch("k") as read:
        written = []
        for _ in range(3 * MAX_BUFFER_BYTES // size):
            written.append(keys.put("k", bytes(size)))
            assert read.next(CALL_SECONDS).revision == written[-1]
        wait_for_watchers(live, 1)
        buffer = getattr(unread, "wrapped", unread)._watcher.buffer
        assert sum(response.ByteSize() for response, _ in buffer) < MAX_BUFFER_BYTES + 3 * size
        written.append(keys.put("k", "last"))
        assert [unread.next(CALL_SECONDS).revision for _ in written] == written
        assert not unread.wait(0)


def test_a_revision_larger_than_the_buffer_arrives_whole(keys: Keys) -> None:
    count = MAX_BUFFER_BYTES // MIB + 2
    for number in range(count):
        keys.put(f"large/{number}", bytes(MIB))
    with keys.watch(prefix="large/", previous=True) as large, keys.watch("small") as small:
        keys.txn(then=[Put(f"large/{number}", "") for number in range(count)])
        keys.put("small", "v")
        assert values(small, 1) == [b"v"]
        events = large.next_batch(CALL_SECONDS).events
        assert [event.previous and len(event.previous.value) for event in events] == [MIB] * count


def test_a_watch_raises_not_connected_without_a_cluster(connect: Callable[..., Client]) -> None:
    with refusing() as endpoint:
        with pytest.raises(NotConnected, match="connection refused"):
            connect(endpoint, dial_timeout=0.3).watch("k")
        with pytest.raises(ValueError, match="revision"):
            connect(endpoint).watch("k", start_revision=-1)
