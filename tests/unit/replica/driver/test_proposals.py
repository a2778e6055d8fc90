"""Which proposals are handed to a leader."""

import asyncio
import random

import pytest

from raftkv import errors
from raftkv.load.memory import FRAGMENTED, MemoryBudget
from raftkv.load.policy import MAX_SUBMITTED_BYTES, MIN_LIMIT_BYTES, Limits
from raftkv.pb import log_pb2, rpc_pb2
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.driver.proposals import PROBE_SECONDS, Proposals
from raftkv.replica.driver.ready_loop import BATCH_BYTES
from raftkv.replica.state.entries import encode_proposal
from raftkv.server.config.memory import memory_budget
from tests.support.budgets import unlimited_budget


class Fixed:
    """A random number generator that returns a single ID."""

    def getrandbits(self, bits: int) -> int:
        return 7


def put(key: bytes, depth: int = 0) -> bytes:
    """Return an encoded PutRequest with an unknown field of nested groups (number 100)."""
    return rpc_pb2.PutRequest(key=key).SerializeToString() + b"\xa3\x06" * depth + b"\xa4\x06" * depth


async def test_a_request_that_could_not_be_decoded_from_the_log_is_not_proposed() -> None:
    """The request can be decoded by itself, but not inside an entry. Applying the entry would stop every member, again
    after each restart."""
    deepest = next(depth for depth in range(1, 1000) if not decodes(put(b"k", depth + 1)))
    proposals = Proposals(asyncio.get_running_loop(), 1, Fixed(), timeout_seconds=5.0, memory=unlimited_budget())  # type: ignore[arg-type]
    assert proposals.prepare("put", put(b"a", 1)).request.key == b"a"
    with pytest.raises(StatusError) as refused:
        proposals.prepare("put", put(b"b", deepest))
    assert refused.value.code is Code.INTERNAL
    assert not proposals.queued
    assert proposals.pending_bytes == 0


async def test_only_the_same_entry_reuses_the_decoded_requests() -> None:
    proposals = Proposals(asyncio.get_running_loop(), 1, Fixed(), timeout_seconds=5.0, memory=unlimited_budget())  # type: ignore[arg-type]
    own = proposals.prepare("put", put(b"own"))
    proposals.add(own)
    entries: list[bytes] = []
    proposals.submit_batch(3, 1 << 20, entries.append)
    assert proposals.take_decoded(encode_proposal(own.id, "put", put(b"not"))) is None
    assert proposals.take_decoded(entries[0]) == [own]


async def test_a_proposal_that_a_snapshot_may_contain_is_not_repeated() -> None:
    """The snapshot may contain the entry, so proposing it again might apply it twice."""
    proposals = Proposals(asyncio.get_running_loop(), 1, Fixed(), timeout_seconds=5.0, memory=unlimited_budget())  # type: ignore[arg-type]
    submitted = proposals.add(proposals.prepare("put", put(b"a")))
    proposals.submit_batch(3, 1 << 20, lambda _: None)
    queued = proposals.add(proposals.prepare("put", put(b"b")))
    proposals.entries_skipped(errors.Timeout)
    proposals.term_applied(4)
    with pytest.raises(errors.Timeout):
        await submitted
    entries: list[bytes] = []
    proposals.submit_batch(4, 1 << 20, entries.append)
    batch = log_pb2.Batch.FromString(b"".join(entries))
    assert [proposal.put.key for proposal in batch.proposals] == [b"b"]
    assert not queued.done()


def decodes(request: bytes) -> bool:
    try:
        rpc_pb2.PutRequest.FromString(request)
    except Exception:
        return False
    return True


async def test_cancelled_proposals_are_not_handed_to_a_leader() -> None:
    """After a time without a leader, most queued proposals may belong to clients that have given up."""
    proposals = Proposals(asyncio.get_running_loop(), 1, Fixed(), timeout_seconds=5.0, memory=unlimited_budget())  # type: ignore[arg-type]
    lost = proposals.add(proposals.prepare("put", put(b"lost")))
    proposals.submit_batch(3, 1 << 20, lambda _: None)
    queued = [proposals.add(proposals.prepare("put", put(key))) for key in (b"a", b"b", b"c")]
    lost.cancel()
    queued[1].cancel()
    assert len(proposals) == 4, "the cancelled proposal that the leader has may still be applied"
    proposals.term_applied(4)
    entries: list[bytes] = []
    proposals.submit_batch(4, 1 << 20, entries.append)
    batch = log_pb2.Batch.FromString(b"".join(entries))
    assert [proposal.put.key for proposal in batch.proposals] == [b"a", b"c"]
    assert len(proposals) == 2
    assert proposals.pending_bytes == len(entries[0])


@pytest.mark.loop("virtual")
async def test_a_part_of_a_window_is_submitted_at_a_time() -> None:
    memory, sent = MemoryBudget(Limits(1 << 20, 16 * 1500, limited=True)), list[bytes]()
    proposals = Proposals(asyncio.get_running_loop(), 1, random.Random(1), timeout_seconds=5.0, memory=memory)
    request = rpc_pb2.PutRequest(key=bytes(1000)).SerializeToString()
    prepared = [proposals.prepare("put", request, None) for _ in range(4)]
    for proposal in prepared:
        proposals.add(proposal)
    proposals.submit_batch(1, 1, sent.append)
    proposals.term_applied(2)
    for proposal, expected in zip(prepared, (4, 5, 6, 6), strict=True):
        proposals.submit_batch(2, 1, sent.append)
        assert len(sent) == expected
        proposals.resolve(proposal.id, [])
    assert memory.used_bytes == 0


@pytest.mark.parametrize("size", [100_000, 1_000_000, 1_500_000])
@pytest.mark.loop("virtual")
async def test_the_leader_has_room_for_what_seven_members_submit(size: int) -> None:
    memory, sent = memory_budget(MIN_LIMIT_BYTES), list[bytes]()
    proposals = Proposals(asyncio.get_running_loop(), 1, random.Random(1), timeout_seconds=5.0, memory=memory)
    while proposals.pending_bytes + size < memory.limits.window_bytes:
        proposals.add(proposals.prepare("put", put(bytes(size))))
    proposals.submit_batch(1, BATCH_BYTES, sent.append)
    assert 0 < 7 * sum(map(len, sent)) <= memory.limits.log_bytes


@pytest.mark.loop("virtual")
async def test_the_smallest_leader_has_room_for_what_a_member_without_a_limit_submits() -> None:
    proposals, sent = (
        Proposals(asyncio.get_running_loop(), 1, random.Random(1), timeout_seconds=5.0, memory=unlimited_budget()),
        list[bytes](),
    )
    for _ in range(20):
        proposals.add(proposals.prepare("put", put(bytes(1_000_000))))
    proposals.submit_batch(1, BATCH_BYTES, sent.append)
    assert 0 < sum(map(len, sent)) <= memory_budget(MIN_LIMIT_BYTES).limits.log_bytes


@pytest.mark.loop("virtual")
async def test_lost_proposals_hold_up_later_ones_only_until_a_probe_is_applied() -> None:
    proposals, sent = (
        Proposals(asyncio.get_running_loop(), 1, random.Random(1), timeout_seconds=7.0, memory=unlimited_budget()),
        list[bytes](),
    )
    lost, probe, later = (proposals.prepare("put", put(key)) for key in (bytes(MAX_SUBMITTED_BYTES), b"a", b"b"))
    for proposal in (lost, probe, later):
        proposals.add(proposal)
    proposals.submit_batch(1, BATCH_BYTES, sent.append)
    assert len(sent) == 1
    await asyncio.sleep(1.1 * PROBE_SECONDS)
    proposals.submit_batch(1, BATCH_BYTES, sent.append)
    assert sent[1:] == [probe.framed]
    proposals.resolve(probe.id, [])
    proposals.submit_batch(1, BATCH_BYTES, sent.append)
    assert sent[2:] == [later.framed]
    assert proposals.awaits(lost.id)


async def test_too_many_waiting_proposals_are_not_blamed_on_fragmentation() -> None:
    memory = MemoryBudget(Limits(100 << 20, 20 << 20, limited=True), lambda size: False)
    assert not memory.has_room(2 << 20)
    assert FRAGMENTED in memory.refusal("calls").message
    loop = asyncio.get_running_loop()
    proposals = Proposals(loop, 1, random.Random(1), timeout_seconds=5.0, max_pending_bytes=1, memory=memory)
    with pytest.raises(StatusError, match=r"proposals are waiting$"):
        proposals.add(proposals.prepare("put", put(b"a")))
