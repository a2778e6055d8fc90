"""When a follower learns of a commit: immediately, or with the next entry of a series of writes."""

import contextlib
from collections.abc import AsyncIterator

import pytest

from raftkv.raft import AppendEntries, Propose, ReadIndexResponse
from raftkv.transport.peer import transport
from tests.unit.transport.peer.hosts import Host, append, hosts

pytestmark = pytest.mark.deadline(90)


@pytest.fixture(autouse=True)
def endless_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transport, "COMMIT_DELAY_SECONDS", 3600.0)
    monkeypatch.setattr(transport, "FORWARDING_SECONDS", 3600.0)


def commit(index: int) -> AppendEntries:
    return AppendEntries(
        sender=1, to=2, term=1, prev_log_index=index, prev_log_term=1, entries=[], commit=index, silent=True
    )


@contextlib.asynccontextmanager
async def series() -> AsyncIterator[tuple[Host, Host]]:
    """Return a leader and a follower after two entries. The commit of the first one must not be delayed."""
    async with hosts(1, 2) as (leader, follower):
        for message in (append(sender=1, to=2, number=0), commit(1), append(sender=1, to=2, number=1)):
            leader.send(message)
            await follower.until(lambda: bool(follower.received))
            assert follower.received.pop() == message
        yield leader, follower


async def test_the_next_entry_replaces_a_commit() -> None:
    async with series() as (leader, follower):
        leader.send(commit(2))
        leader.send(append(sender=1, to=2, number=2))
        await follower.until(lambda: bool(follower.received))
        assert follower.received == [append(sender=1, to=2, number=2)]


async def test_the_last_commit_is_sent_after_the_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    async with series() as (leader, follower):
        monkeypatch.setattr(transport, "COMMIT_DELAY_SECONDS", 0.001)
        leader.send(commit(2))
        await follower.until(lambda: commit(2) in follower.received)


async def test_a_read_on_the_follower_does_not_wait() -> None:
    async with series() as (leader, follower):
        leader.send(commit(2), ReadIndexResponse(sender=1, to=2, term=1, context=b"read", index=2))
        await follower.until(lambda: commit(2) in follower.received)


async def test_a_write_on_the_follower_does_not_wait() -> None:
    async with series() as (leader, follower):
        follower.send(Propose(sender=2, to=1, term=1, data=(b"write",)))
        await leader.until(lambda: bool(leader.received))
        leader.send(commit(2))
        await follower.until(lambda: commit(2) in follower.received)


async def test_the_last_commit_is_sent_before_the_leader_stops() -> None:
    async with series() as (leader, follower):
        leader.send(commit(2))
        assert leader.transport is not None
        await leader.transport.close()
        await follower.until(lambda: commit(2) in follower.received)
