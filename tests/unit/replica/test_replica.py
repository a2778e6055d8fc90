"""A replica whose disk is controlled by the test.

Guarantees: lease-expiry.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import count, pairwise
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.raft import (
    AppendEntries,
    AppendEntriesResponse,
    Entry,
    EntryKind,
    Heartbeat,
    HeartbeatResponse,
    Message,
    Propose,
    RequestVote,
    RequestVoteResponse,
    Role,
)
from raftkv.replica.leases.leases import EXPIRY_BATCH_KEYS
from raftkv.replica.persistence.compaction import CompactionTask
from raftkv.replica.runtime.timings import Timings
from raftkv.store.engine import Backend
from raftkv.store.mvcc import Store
from raftkv.store.wal import Wal
from raftkv.system.disk import OsDisk
from tests.support.builders.raft_messages import accepted, vote_request
from tests.support.builders.store_steps import apply_put
from tests.support.replica.members import member_of_three


async def test_a_failed_member_does_not_acknowledge_writes_that_end_later(tmp_path: Path) -> None:
    sent: list[Message] = []
    writes: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []
    server = member_of_three(tmp_path, sent, lambda work, done: writes.append((work, done)))
    server.inbox.receive(
        AppendEntries(
            sender=2,
            to=1,
            term=1,
            prev_log_index=0,
            prev_log_term=0,
            entries=[Entry(1, 1, EntryKind.NORMAL, b"")],
            commit=0,
        )
    )
    await asyncio.sleep(0)
    ((work, done),) = writes
    work()
    server.fail_stop.fail(OSError("the store cannot be written"))
    done(None)
    await asyncio.sleep(0)
    assert sent == []


async def test_a_vote_is_in_the_log_before_it_is_sent(tmp_path: Path) -> None:
    sent: list[Message] = []
    writes: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []
    server = member_of_three(tmp_path, sent, lambda work, done: writes.append((work, done)))
    server.inbox.receive(vote_request(sender=2, term=1))
    await asyncio.sleep(0)
    ((work, done),) = writes
    assert sent == []
    work()
    done(None)
    assert sent == [RequestVoteResponse(sender=1, to=2, term=1, granted=True, pre_vote=False)]
    _, contents = Wal.open(OsDisk(), str(tmp_path / "wal"))
    assert contents.hard_state == (1, 2, 0)


async def test_a_proposal_sent_to_one_leader_is_not_sent_to_the_next(tmp_path: Path) -> None:
    """The first leader may have replicated it: only an applied entry of a later term proves that it did not."""
    sent: list[Message] = []

    def run_wal(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        work()
        done(None)

    server = member_of_three(tmp_path, sent, run_wal)
    server.inbox.receive(
        AppendEntries(
            sender=2,
            to=1,
            term=1,
            prev_log_index=0,
            prev_log_term=0,
            entries=[Entry(1, 1, EntryKind.NORMAL, b"")],
            commit=0,
        )
    )
    call = server.api.consensus.propose("put", rpc_pb2.PutRequest(key=b"k").SerializeToString())
    await asyncio.sleep(0)
    server.inbox.receive(AppendEntries(sender=3, to=1, term=2, prev_log_index=1, prev_log_term=1, entries=[], commit=0))
    await asyncio.sleep(0)
    assert [message.to for message in sent if isinstance(message, Propose)] == [2]
    assert not call.done()


async def test_messages_of_one_event_loop_iteration_share_a_write(tmp_path: Path) -> None:
    sent: list[Message] = []
    writes: list[tuple[Callable[[], None], Callable[[BaseException | None], None]]] = []
    server = member_of_three(tmp_path, sent, lambda work, done: writes.append((work, done)))
    entries = [Entry(1, index, EntryKind.NORMAL, b"") for index in (1, 2)]
    for index in (0, 1):
        server.inbox.receive(
            AppendEntries(
                sender=2,
                to=1,
                term=1,
                prev_log_index=index,
                prev_log_term=min(index, 1),
                entries=[entries[index]],
                commit=0,
            )
        )
    await asyncio.sleep(0)
    ((work, done),) = writes
    work()
    done(None)
    assert [message.index for message in sent if isinstance(message, AppendEntriesResponse)] == [1, 2]
    assert len(writes) == 1


def write_immediately(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
    work()
    done(None)


@pytest.mark.loop("virtual")
async def test_streams_that_require_a_leader_end_after_three_election_timeouts_without_one(tmp_path: Path) -> None:
    """They continue while an election begins, because etcd's client gives up a watch that ends with this error."""
    loop = asyncio.get_running_loop()
    server = member_of_three(tmp_path, [], write_immediately)
    ended: list[Exception] = []
    server.api.leadership.calls[ended.append] = None
    server.start()
    for term, leader in ((1, 2), (2, 3)):
        server.inbox.receive(Heartbeat(sender=leader, to=1, term=term, commit=0, context=b""))
        while server.node.leader:
            await asyncio.sleep(1.0)
        lost_at = loop.time()
        await asyncio.sleep(28.0)
        assert not ended
    while not ended:
        await asyncio.sleep(0.1)
    assert loop.time() - lost_at == pytest.approx(30.0, abs=1.1)
    assert [type(error) for error in ended] == [errors.NoLeader]
    with pytest.raises(errors.NoLeader):
        await server.api.leadership.wait(indefinitely=False)
    await server.close()


@pytest.mark.loop("virtual")
async def test_streams_that_require_a_leader_wait_for_the_first_one_until_a_timeout(
    tmp_path: Path,
) -> None:
    server = member_of_three(tmp_path, [], write_immediately)
    server.start()
    with pytest.raises(errors.Timeout):
        await server.api.leadership.wait(indefinitely=False)
    assert asyncio.get_running_loop().time() == pytest.approx(30.0, abs=1.1)
    waiting = [asyncio.ensure_future(server.api.leadership.wait(indefinitely=unlimited)) for unlimited in (True, False)]
    await asyncio.sleep(0)
    server.inbox.receive(Heartbeat(sender=2, to=1, term=1, commit=0, context=b""))
    await asyncio.gather(*waiting)
    await server.close()


def accept(message: Message) -> Message | None:
    """The response of a follower that accepts everything."""
    if isinstance(message, RequestVote):
        return RequestVoteResponse(sender=message.to, to=1, term=message.term, granted=True, pre_vote=message.pre_vote)
    if isinstance(message, AppendEntries):
        index = message.prev_log_index + len(message.entries)
        return accepted(sender=message.to, term=message.term, index=index)
    return HeartbeatResponse(message.to, 1, message.term, b"") if isinstance(message, Heartbeat) else None


@pytest.mark.loop("virtual")
async def test_a_leader_with_a_stalled_disk_keeps_leading_during_a_membership_change(tmp_path: Path) -> None:
    sent: list[Message] = []
    stalled: list[Callable[[], None]] = []
    stalls = False

    def run_wal(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        if stalls:
            stalled.append(partial(write_immediately, work, done))
        else:
            write_immediately(work, done)

    async def exchange_messages() -> None:
        while sent:
            responses = [response for message in sent if (response := accept(message)) is not None]
            sent.clear()
            server.inbox.receive(*responses)
            await asyncio.sleep(0)

    server = member_of_three(tmp_path, sent, run_wal)
    server.start()
    while not server.node.may_change_conf:
        await asyncio.sleep(1.0)
        await exchange_messages()
    server.node.propose_conf_change(log_pb2.ConfChange(remove=3).SerializeToString())
    server.components.wakeup.set()
    await asyncio.sleep(0)
    stalls = True
    await exchange_messages()
    for _ in range(50):
        await asyncio.sleep(1.0)
        assert {message.to for message in sent if isinstance(message, Heartbeat)} == {2, 3}
        await exchange_messages()
    assert server.node.role is Role.LEADER
    assert server.node.conf_state.voters == (1, 2, 3)
    (write,) = stalled
    write()
    await asyncio.sleep(0)
    assert server.node.conf_state.voters == (1, 2)


async def test_a_full_member_raises_its_alarm_once_the_proposal_queue_has_room(tmp_path: Path) -> None:
    def run_wal(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        work()
        done(None)

    server = member_of_three(tmp_path, [], run_wal)
    server.api.quota.bytes = 0
    batch = log_pb2.Batch(proposals=[log_pb2.Proposal(put=rpc_pb2.PutRequest(key=b"k"))]).SerializeToString()
    entries = [Entry(1, index, EntryKind.NORMAL, batch) for index in (1, 2, 3)]
    most, server.components.proposals.max_pending_bytes = server.components.proposals.max_pending_bytes, 0
    server.inbox.receive(
        AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=entries[:1], commit=1)
    )
    await asyncio.sleep(0)
    assert (server.state.index, len(server.components.proposals)) == (1, 0)
    assert not server.fail_stop.stopped
    server.components.proposals.max_pending_bytes = most
    for index in (2, 3):
        server.inbox.receive(
            AppendEntries(
                sender=2,
                to=1,
                term=1,
                prev_log_index=index - 1,
                prev_log_term=1,
                entries=[entries[index - 1]],
                commit=index,
            )
        )
        await asyncio.sleep(0)
        # The alarm is proposed only once.
        assert (server.state.index, len(server.components.proposals)) == (index, 1)


LEASES = 400
KEYS = 10
"""Keys of each lease."""
ITERATION_KEYS = 1000
"""Maximum number of keys that may change in one event loop iteration, about ten milliseconds of work."""


def _leases_that_expire() -> list[Entry]:
    """Return entries that grant leases with keys, and then expire them in batches as large as a leader makes them."""
    batches = []
    for lease in range(1, LEASES + 1):
        proposals = [log_pb2.Proposal(lease_grant=rpc_pb2.LeaseGrantRequest(ID=lease, TTL=60))]
        for number in range(KEYS):
            put = rpc_pb2.PutRequest(key=b"%d/%d" % (lease, number), lease=lease)
            proposals.append(log_pb2.Proposal(put=put))
        batches.append(proposals)
    size = EXPIRY_BATCH_KEYS // (KEYS + 1)
    for first in range(1, LEASES + 1, size):
        ids = range(first, min(first + size, LEASES + 1))
        batches.append([log_pb2.Proposal(lease_expiry=log_pb2.LeaseExpiry(term=1, grants=LEASES, ids=ids))])
    data = [log_pb2.Batch(proposals=proposals).SerializeToString() for proposals in batches]
    return [Entry(1, index, EntryKind.NORMAL, each) for index, each in enumerate(data, 1)]


async def test_heartbeats_are_answered_while_a_backlog_of_expired_leases_is_applied(tmp_path: Path) -> None:
    """A follower that was paused may find thousands of small entries that each delete many keys."""
    sent: list[Message] = []

    def run_wal(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        work()
        asyncio.get_running_loop().call_soon(done, None)

    server = member_of_three(tmp_path, sent, run_wal)
    entries = _leases_that_expire()
    server.inbox.receive(
        AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=entries, commit=len(entries))
    )
    counts, steps, answered = server.state.store.counts, [0], 0
    while server.state.index < len(entries):
        sent.clear()
        server.inbox.receive(Heartbeat(sender=2, to=1, term=1, commit=len(entries), context=b"", commit_term=1))
        await asyncio.sleep(0)
        answered += any(isinstance(message, HeartbeatResponse) for message in sent)
        steps.append(counts.puts + counts.deletes)
    iterations = [after - before for before, after in pairwise(steps) if after > before]
    assert max(iterations) <= ITERATION_KEYS
    assert answered >= len(iterations) - 1
    assert counts.deletes == LEASES * KEYS
    assert not server.state.leases


@pytest.mark.parametrize("iterations", range(9))
async def test_a_compaction_that_begins_as_another_ends_is_completed(
    iterations: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second compaction used to be forgotten: its history remained, and a task that waited for its end blocked the
    event loop."""
    # Each pause then lasts one iteration, so that the first compaction ends within the tested ones.
    monkeypatch.setattr("raftkv.replica.persistence.compaction.PAUSE", 0)

    def run_wal(work: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        work()
        done(None)

    server = member_of_three(tmp_path, [], run_wal)
    puts = [log_pb2.Proposal(put=rpc_pb2.PutRequest(key=b"k"))] * 9
    first, second = (log_pb2.Proposal(compaction=rpc_pb2.CompactionRequest(revision=revision)) for revision in (3, 6))
    data = [log_pb2.Batch(proposals=each).SerializeToString() for each in ([*puts, first], [second])]
    one, other = (Entry(1, index, EntryKind.NORMAL, each) for index, each in enumerate(data, 1))
    server.inbox.receive(
        AppendEntries(sender=2, to=1, term=1, prev_log_index=0, prev_log_term=0, entries=[one], commit=1)
    )
    for _ in range(iterations):
        await asyncio.sleep(0)
    server.inbox.receive(
        AppendEntries(sender=2, to=1, term=1, prev_log_index=1, prev_log_term=1, entries=[other], commit=2)
    )
    for _ in range(20):
        await asyncio.sleep(0)
    assert server.state.store.compacted_revision == 6
    await server.components.compaction.wait()
    assert not server.state.store.compacting


@pytest.mark.parametrize(("took", "expected"), [(0.001, 0.003), (0.005, 0.015), (0.25, 0.02)])
async def test_compaction_pauses_between_its_steps_until_it_is_complete(
    took: float, expected: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    paused: list[float] = []
    sleep = asyncio.sleep

    async def pause(seconds: float) -> None:
        paused.append(seconds)
        await sleep(0)

    store = Store(Backend())
    for number in range(2500):
        apply_put(store, rpc_pb2.PutRequest(key=b"k%d" % (number % 500)))
    monkeypatch.setattr(asyncio, "sleep", pause)
    store.compact(store.revision)
    compaction = CompactionTask(store, Timings(), clock=count(0.0, took).__next__, fail=pytest.fail)
    compaction.start()
    await compaction.wait()
    assert not store.compacting
    assert len(paused) >= 5
    assert paused == pytest.approx([expected] * len(paused))


@pytest.mark.parametrize("snapshot", [False, True])
@pytest.mark.loop("virtual")
async def test_a_blocked_compaction_ends_after_the_read_or_a_snapshot(snapshot: bool) -> None:
    store, received = Store(Backend()), Store(Backend())
    for one in (store, received) * 5:
        apply_put(one, rpc_pb2.PutRequest(key=b"k"))
    retained = store.retain(store.position)
    store.compact(store.revision)
    compaction = CompactionTask(store, Timings(), clock=lambda: 0.0, fail=pytest.fail)
    compaction.start()
    await asyncio.sleep(1)
    assert store.compacting
    if snapshot:
        store.replace(received)
    else:
        store.release(retained)
    await asyncio.wait_for(compaction.wait(), 1)
    assert not store.compacting


@pytest.mark.loop("virtual")
async def test_a_wait_for_a_leader_ends_if_the_same_leader_returns_before_the_ready_loop(tmp_path: Path) -> None:
    loop = asyncio.get_running_loop()
    server = member_of_three(tmp_path, [], write_immediately)
    server.start()
    server.inbox.receive(Heartbeat(sender=2, to=1, term=1, commit=0, context=b""))
    await asyncio.sleep(0)
    loop.call_soon(server.inbox.receive, vote_request(sender=3, term=2, transfer=True))
    waiting = asyncio.ensure_future(server.api.leadership.wait(indefinitely=False))
    loop.call_soon(server.inbox.receive, Heartbeat(sender=2, to=1, term=3, commit=0, context=b""))
    await asyncio.wait_for(waiting, 5.0)
    await server.close()
