"""The Watch handler, called directly."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import Any, cast

import pytest

from raftkv.load.accounts import Account
from raftkv.load.evictor import Evictor
from raftkv.load.policy import MAX_ABANDONED_STREAMS
from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.drain import USER_AGENT
from raftkv.protocol.overload import Overloaded
from raftkv.server.api.watch import WatchService
from raftkv.store.watch.stream import TOO_MANY
from raftkv.transport.grpc.framing import PREFIX_BYTES
from tests.support.budgets import unlimited_account
from tests.support.replica.controlled import follower
from tests.unit.server.api.streams import writes_of

CREATE = pb.WatchCreateRequest(key=b"secret")


async def create_request() -> AsyncIterator[bytes]:
    yield pb.WatchRequest(create_request=CREATE).SerializeToString()


@pytest.mark.loop("virtual")
async def test_permissions_are_checked_again_after_a_wait_for_memory(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        member.api.memory.limits.max_bytes = 1
        auth = member.state.auth
        auth.user_add(pb.AuthUserAddRequest(name="root", options=auth_pb2.UserAddOptions(no_password=True)), b"")
        auth.user_grant_role("root", "root")
        other = member.api.hub.open(lambda: None)
        other.create(CREATE)
        for change in (auth.enable, other.close):
            asyncio.get_running_loop().call_later(0.5, change)
        requests: Any = create_request()
        call: Any = writes_of(WatchService(member.api, progress_seconds=5).watch, requests)
        async with aclosing(call):
            response = pb.WatchResponse.FromString((await anext(call))[PREFIX_BYTES:])
            assert (response.created, response.canceled) == (True, True)
            assert member.api.hub.count().watchers == 0


@pytest.mark.loop("virtual")
@pytest.mark.plain_python("replaces the cancel scope")
async def test_no_stream_is_ended_for_the_watchers_of_locks(tmp_path: Path) -> None:
    async with follower(tmp_path) as member:
        memory = member.api.memory
        Evictor(memory)
        requests: Any = create_request()
        ended: list[Exception] = []
        cancel: Any = ended.append
        call: Any = writes_of(WatchService(member.api, progress_seconds=5).watch, requests, cancel_scope=cancel)
        async with aclosing(call):
            await anext(call)
            one_watcher = member.api.hub.memory.watcher_bytes
            member.api.hub.open(lambda: None).create(CREATE)
            for max_bytes, ends in ((one_watcher, 0), (one_watcher - 1, 1)):
                memory.limits.max_bytes = max_bytes
                memory.on_shortage(1)
                await asyncio.sleep(1)
                assert len(ended) == ends


@pytest.mark.parametrize("agent", [USER_AGENT, "grpc-python"])
@pytest.mark.loop("virtual")
async def test_a_lack_of_memory_ends_other_watchers_only_if_their_client_resumes(tmp_path: Path, agent: str) -> None:
    async def three_requests() -> AsyncIterator[bytes]:
        yield await anext(create_request())
        await asyncio.sleep(1)
        member.api.memory.reserve(member.api.memory.free_bytes + (1 << 10))
        yield await anext(create_request())
        yield await anext(create_request())

    async with follower(tmp_path) as member:
        requests: Any = three_requests()
        call: Any = writes_of(WatchService(member.api, progress_seconds=60).watch, requests, agent)
        async with aclosing(call):
            await anext(call)
            if agent == USER_AGENT:
                with pytest.raises(Overloaded):
                    await anext(call)
            else:
                assert TOO_MANY.encode() in (await anext(call))
                async with asyncio.timeout(1):
                    assert TOO_MANY.encode() in (await anext(call))
                assert member.api.hub.count().watchers == 1


@pytest.mark.loop("virtual")
async def test_a_watcher_that_the_server_cancels_no_longer_counts_against_its_connection(tmp_path: Path) -> None:
    async def requests() -> AsyncIterator[bytes]:
        yield await anext(create_request())
        await asyncio.Event().wait()

    async with follower(tmp_path) as member:
        account, source = unlimited_account(), cast(Any, requests())
        call: Any = writes_of(WatchService(member.api, progress_seconds=60).watch, source, account=account)
        async with aclosing(call):
            await anext(call)
            assert account.watcher_bytes == member.api.hub.memory.watcher_bytes > 0
            (stream,) = member.api.hub._streams
            stream.cancel(0, "revoked")
            assert account.watcher_bytes == 0


async def refused_request() -> AsyncIterator[bytes]:
    yield pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k", range_end=b"a")).SerializeToString()


@pytest.mark.parametrize("refused", [True, False], ids=["refused", "canceled"])
@pytest.mark.loop("virtual")
async def test_a_half_closed_stream_stays_open_if_the_member_ended_its_watcher(tmp_path: Path, refused: bool) -> None:
    """As in etcd. jetcd takes the end of the call for the end of a watcher that it is about to create again."""
    async with follower(tmp_path) as member:
        requests: Any = refused_request() if refused else create_request()
        call: Any = writes_of(WatchService(member.api, progress_seconds=60).watch, requests)
        async with aclosing(call):
            response = await anext(call)
            if not refused:
                (stream,) = member.api.hub._streams
                stream.cancel(0, "revoked")
                response = await anext(call)
            assert pb.WatchResponse.FromString(response[PREFIX_BYTES:]).canceled
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(anext(call), 10)


@pytest.mark.slow
@pytest.mark.loop("virtual")
async def test_each_connection_may_abandon_a_limited_number_of_streams(tmp_path: Path) -> None:
    async def abandon(account: Account) -> asyncio.Future[object]:
        call: Any = writes_of(service.watch, cast(Any, refused_request()), account=account)
        await anext(call)
        end = asyncio.ensure_future(anext(call))
        opened.push_async_callback(asyncio.wait, [end])
        opened.callback(end.cancel)
        await asyncio.sleep(0.001)
        return end

    async with follower(tmp_path) as member:
        service, account = WatchService(member.api, progress_seconds=60), unlimited_account()
        async with AsyncExitStack() as opened:
            ends = [await abandon(account) for _ in range(MAX_ABANDONED_STREAMS)]
            assert not any(end.done() for end in ends)
            assert isinstance((await abandon(account)).exception(), Overloaded)
            assert not (await abandon(unlimited_account())).done()
            ends[0].cancel()
            await asyncio.wait(ends[:1])
            assert not (await abandon(account)).done()
        assert not service._abandoned
