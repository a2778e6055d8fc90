"""The stream that all watches of a client share, against scripted members in virtual time."""

import asyncio
import gc
import itertools
from contextlib import AbstractAsyncContextManager
from typing import Any

import pytest

from raftkv import errors
from raftkv.client import AsyncClient, AsyncWatch, Closed, NotConnected, Refused, Unavailable
from raftkv.client._async.watch_stream import ALL_WATCHERS, MAX_BUFFER_BYTES
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.status import Code, StatusError
from tests.unit.client.fakes import ENDPOINTS, FakeStream, FakeTransport, as_ann, client_of, events, now, settle

pytestmark = pytest.mark.loop("virtual")

FULL = "rpc error: code = ResourceExhausted desc = no room"
EXPIRED_TOKEN = f"rpc error: code = Unauthenticated desc = {errors.InvalidAuthToken.TEXT}"


class Members(FakeTransport):
    """Members that confirm watchers and report progress. The test sends the events."""

    def __init__(self) -> None:
        super().__init__()
        self.revision = 10
        self.reports = True
        """Whether requests for progress are answered."""
        self.room: dict[str, int] = {}
        """Maximum number of watchers of a target."""
        self.oldest_token = ""
        self.fatal: dict[bytes | str, tuple[Code, str]] = {}
        """The status with which a request for a key, or any request to a target, ends the stream."""
        self.watchers: dict[FakeStream, dict[bytes, pb.WatchCreateRequest]] = {}

    @property
    def active(self) -> dict[bytes, pb.WatchCreateRequest]:
        """The watchers of the newest stream, by key."""
        return self.watchers.setdefault(self.stream, {})

    def serve(self, stream: FakeStream, request: Any) -> None:
        if stream.target in self.frozen or stream.closed:
            return
        if request.HasField("create_request"):
            self._create(stream, request.create_request)
        elif request.HasField("cancel_request"):
            cancelled = request.cancel_request.watch_id
            self.watchers[stream] = {key: one for key, one in self.active.items() if one.watch_id != cancelled}
        elif self.reports:
            stream.respond(events(ALL_WATCHERS, header=self.revision))

    def _create(self, stream: FakeStream, request: pb.WatchCreateRequest) -> None:
        response = pb.WatchResponse(header=pb.ResponseHeader(revision=self.revision), created=True, watch_id=-1)
        if status := self.fatal.get(request.key) or self.fatal.get(stream.target):
            stream.end(*status)
        elif stream.token < self.oldest_token:
            response.canceled, response.cancel_reason = True, EXPIRED_TOKEN
        elif len(self.active) >= self.room.get(stream.target, 1000):
            response.canceled, response.cancel_reason = True, FULL
        else:
            self.active[request.key], response.watch_id = request, request.watch_id
        stream.respond(response)

    def put(self, key: bytes, size: int = 0) -> int:
        """Make a revision, and send its event if the key is watched."""
        self.revision += 1
        if key in self.active:
            self.stream.respond(events(self.active[key].watch_id, self.revision, size=size))
        return self.revision

    async def reconnect(self) -> None:
        """Make a revision while the stream is broken, and wait for the next stream."""
        self.stream.end()
        self.revision += 1
        await asyncio.sleep(0.2)


async def assert_works(watch: AsyncWatch[bytes], key: bytes, members: Members) -> None:
    await asyncio.sleep(0.5)
    revision = members.put(key)
    assert (await watch.next(1)).revision == revision


@pytest.fixture
def members() -> Members:
    return Members()


@pytest.fixture
def options() -> dict[str, str]:
    return {}


@pytest.fixture
def client(members: Members, options: dict[str, str]) -> AbstractAsyncContextManager[AsyncClient]:
    return client_of(members, **options)


async def test_a_timeout_of_a_wait_leaves_the_stream_alone(client: AsyncClient, members: Members) -> None:
    watch = await client.watch("k")
    with pytest.raises(TimeoutError, match="the watch had no event within 5 s"):
        await watch.next(5)
    assert now() == pytest.approx(5)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(anext(watch), 5)
    await assert_works(watch, b"k", members)
    assert len(members.streams) == 1


async def test_a_second_reader_is_refused(client: AsyncClient, members: Members) -> None:
    watch = await client.watch("k")
    first = asyncio.create_task(watch.next())
    await settle()
    with pytest.raises(RuntimeError, match="another task is reading"):
        await watch.next()
    assert members.put(b"k") == (await first).revision


async def test_a_closed_or_dropped_watch_is_cancelled(client: AsyncClient, members: Members) -> None:
    watches = [await client.watch(key) for key in "abc"]
    await watches[0].close()
    del watches[1]
    gc.collect()
    await settle()
    assert list(members.active) == [b"c"]
    watches.clear()
    await settle()
    assert members.stream.closed


async def test_a_watch_that_is_confirmed_too_late_is_cancelled(client: AsyncClient, members: Members) -> None:
    async with client.watch("kept"):
        members.frozen.add("a:1")
        with pytest.raises(Unavailable, match="no member created the watch in time"):
            await client.watch("late", timeout=0.5)
        await settle()
        members.frozen.clear()
        members.serve(members.stream, members.stream.requests[-1])
        assert b"late" in members.active
        await settle()
        assert list(members.active) == [b"kept"]


async def test_a_watch_that_cannot_connect_creates_no_watcher(client: AsyncClient, members: Members) -> None:
    members.frozen.update(ENDPOINTS)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(client.watch("k"), 1)
    with pytest.raises(NotConnected):
        await client.watch("k")
    members.frozen.clear()
    await asyncio.sleep(10)
    assert not members.streams


async def test_closing_ends_a_wait_while_no_member_responds(client: AsyncClient, members: Members) -> None:
    watches = [await client.watch(key) for key in "ab"]
    waits = [asyncio.ensure_future(anext(watch, None)) for watch in watches]
    members.frozen.update(ENDPOINTS)
    await asyncio.sleep(100)
    await watches[0].close()
    assert await waits[0] is None
    await client.close()
    with pytest.raises(Closed):
        await waits[1]


async def test_an_unread_watch_is_paused_and_resumes_at_its_next_revision(
    client: AsyncClient, members: Members
) -> None:
    slow, other = await client.watch("slow"), await client.watch("other")
    # The last ones are already on their way when the watcher is cancelled.
    sent = [members.put(b"slow", size=MAX_BUFFER_BYTES // 4) for _ in range(20)]
    await assert_works(other, b"other", members)
    await asyncio.sleep(10)
    await members.reconnect()
    assert list(members.active) == [b"other"]
    assert [(await slow.next(0)).revision for _ in range(5)] == sent[:5]
    assert not await slow.wait(0.1)
    assert members.active[b"slow"].start_revision == sent[5]


async def test_an_idle_watch_resumes_at_the_last_report(client: AsyncClient, members: Members) -> None:
    async with client.watch("k") as watch:
        members.revision = 50
        assert not await watch.wait(1.5)
        await members.reconnect()
        assert members.active[b"k"].start_revision == 51


async def test_a_watch_from_a_future_revision_starts_now_and_drops_events(
    client: AsyncClient, members: Members
) -> None:
    async with client.watch("k", start_revision=13) as watch:
        assert members.active[b"k"].start_revision == 0
        assert [members.put(b"k") for _ in range(3)] == [11, 12, 13]
        assert (await watch.next(1)).revision == 13


@pytest.mark.parametrize(
    ("version", "resumes_at"), [("3.4.23", 12), ("3.4.31", 21), ("3.5.12", 12), ("3.5.13", 21), ("3.6.0-rc.1", 21)]
)
async def test_reports_of_old_versions_never_skip_events(version: str, resumes_at: int) -> None:
    members = Members()
    members.version = version
    async with client_of(members) as client, client.watch("k") as watch:
        await assert_works(watch, b"k", members)
        members.revision = 20
        watch.request_progress()
        assert (await watch.next_batch(0.1)).revision == resumes_at - 1
        await asyncio.sleep(5)
        await members.reconnect()
        assert members.active[b"k"].start_revision == resumes_at


async def test_a_report_from_before_a_watcher_does_not_skip_its_history(client: AsyncClient, members: Members) -> None:
    async with client.watch("first"):
        members.reports = False
        await asyncio.sleep(1.5)
        async with client.watch("k", start_revision=5) as watch:
            members.stream.respond(events(ALL_WATCHERS, header=10))
            members.stream.respond(events(members.active[b"k"].watch_id, 7))
            assert (await watch.next(1)).revision == 7


async def test_progress_is_reported_after_many_requests_were_ignored(client: AsyncClient, members: Members) -> None:
    async with client.watch("first"):
        members.reports = False
        await asyncio.sleep(100)
        members.reports = True
        async with client.watch("k", start_revision=5) as watch:
            watch.request_progress()
            assert (await watch.next_batch(0.1)).revision == 10
    # The member was silent, but it answered the probes.
    assert len(members.streams) == 1


async def test_watches_leave_a_frozen_member_within_five_seconds(client: AsyncClient, members: Members) -> None:
    async with client.watch("k") as watch:
        for frozen, following in itertools.pairwise(ENDPOINTS):
            await asyncio.sleep(1.01)
            members.frozen.add(frozen)
            await asyncio.sleep(4.2)
            assert members.stream.target == following
            await assert_works(watch, b"k", members)


@as_ann
async def test_a_new_token_does_not_set_the_other_watches_back(client: AsyncClient, members: Members) -> None:
    async with client.watch("old") as old:
        for token in "234567":
            members.oldest_token = token
            members.revision += 10
            async with client.watch("new"):
                assert members.stream.token == token
                # Otherwise it would begin before a compaction that may just have happened.
                assert members.active[b"old"].start_revision == 0
        await assert_works(old, b"old", members)


@as_ann
async def test_a_watch_fails_if_no_token_is_accepted(client: AsyncClient, members: Members) -> None:
    members.oldest_token = "6"
    with pytest.raises(errors.InvalidAuthToken):
        await client.watch("k")
    await assert_works(await client.watch("k"), b"k", members)


@as_ann
async def test_a_watch_waits_for_a_quorum_to_log_in(client: AsyncClient, members: Members) -> None:
    async with client.watch("k") as watch:
        members.oldest_token = "2"
        members.login_error = StatusError(errors.NoLeader.CODE, errors.NoLeader.TEXT)
        members.stream.end(errors.NoLeader.CODE, errors.NoLeader.TEXT)
        assert not await watch.wait(60)
        members.login_error = None
        await assert_works(watch, b"k", members)


@as_ann
async def test_a_watch_ends_if_its_user_cannot_log_in_any_more(client: AsyncClient, members: Members) -> None:
    async with client.watch("k") as watch:
        members.oldest_token = "2"
        members.login_error = StatusError(errors.AuthFailed.CODE, errors.AuthFailed.TEXT)
        members.stream.end()
        with pytest.raises(errors.AuthFailed):
            await watch.next(5)


@pytest.mark.parametrize("code", [Code.RESOURCE_EXHAUSTED, Code.INTERNAL, Code.UNKNOWN])
async def test_a_request_that_ends_the_stream_ends_only_its_own_watch(code: Code) -> None:
    members = Members()
    members.fatal[b"huge"] = (code, "too large")
    async with client_of(members) as client, client.watch("old") as old:
        starts = (client.watch(key) for key in ("before", "huge", "after"))
        before, huge, after = await asyncio.gather(*starts, return_exceptions=True)
        assert isinstance(huge, Refused)
        assert now() < 1
        for key, watch in {b"old": old, b"before": before, b"after": after}.items():
            assert isinstance(watch, AsyncWatch)
            await assert_works(watch, key, members)


async def test_an_overload_only_delays_a_watch(client: AsyncClient, members: Members) -> None:
    async with client.watch("k") as watch:
        members.fatal[b"k"] = (Code.UNAVAILABLE, "raftkv: too many bytes are in flight")
        members.stream.end()
        assert not await watch.wait(3)
        members.fatal.clear()
        await assert_works(watch, b"k", members)


@pytest.mark.parametrize("by", ["answer", "status"])
@pytest.mark.parametrize(("endpoints", "full"), [(3, 2), (1, 1), (2, 2)])
async def test_a_watch_tries_each_member_once_if_they_are_full(by: str, endpoints: int, full: int) -> None:
    members = Members()
    for target in ENDPOINTS[:full]:
        members.room[target] = 0
        if by == "status":
            members.fatal[target] = (Code.RESOURCE_EXHAUSTED, "no room")
    async with client_of(members, endpoints=ENDPOINTS[:endpoints]) as client:
        if full < endpoints:
            await assert_works(await client.watch("k"), b"k", members)
        else:
            with pytest.raises(Refused, match=r"^no room$") as caught:
                await client.watch("k")
            assert caught.value.code is Code.RESOURCE_EXHAUSTED
        assert tuple(stream.target for stream in members.streams) == ENDPOINTS[:endpoints]


async def test_a_watch_without_room_does_not_end_the_others(client: AsyncClient, members: Members) -> None:
    members.room = {"a:1": 1, "b:1": 0, "c:1": 0}
    async with client.watch("old") as old:
        for _ in range(2):
            with pytest.raises(Refused, match="no room"):
                await client.watch("new")
            await assert_works(old, b"old", members)


async def test_a_watch_that_exceeds_a_limit_after_it_was_created_fails(client: AsyncClient, members: Members) -> None:
    """For example, a response is too large for a proxy: another member would send the same."""
    async with client.watch("k") as watch:
        revision = members.put(b"k")
        members.stream.end(Code.RESOURCE_EXHAUSTED, "no room")
        await settle()
        assert (await watch.next()).revision == revision
        for _ in range(2):
            with pytest.raises(Refused, match="no room"):
                await anext(watch)
    assert len(members.streams) == 1
