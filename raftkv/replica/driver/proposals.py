"""Proposals on their way through the log, and the calls that wait for them.

A proposal is decoded once, both for the checks of the request and for applying it. All proposals that wait at the same
time become one `raftkvpb.Batch`, the data of a single log entry.

A client's operation takes effect at most once. A proposal is submitted to the leader of one term, and only that leader
accepts it. Terms never decrease along the log. Once an entry of a later term has been applied and the proposal has not,
it is in no log and never will be, so it can safely be proposed again. Without that proof it is not repeated, and the
call ends in a timeout, which tells the client that the outcome is unknown.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from raftkv.load.allocations import ResponseAllocation
from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import MAX_PROPOSED_BYTES, MAX_SUBMITTED_BYTES, SMALL_PROPOSAL_BYTES
from raftkv.pb import log_pb2
from raftkv.protocol.overload import Overloaded
from raftkv.protocol.status import StatusError
from raftkv.raft import ProposalDropped
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.state.entries import Proposal, encode_proposal
from raftkv.store.auth import Caller
from raftkv.transport.grpc.framing import decode

COPIES: Final = 2
"""Number of times that a waiting proposal is in memory, besides its request: encoded and decoded."""
PROBE_SECONDS: Final = 1.0
"""Interval at which one proposal is submitted while `throttled`. If the earlier ones were lost, its result shows it."""
URGENT_OPERATION: Final = "lease_checkpoints"
"""The operation that overtakes all others in the queue and is never throttled, because renewals wait for it."""


class _Call:
    """A call that waits for its proposal."""

    __slots__ = ("deadline", "future", "offset", "proposal", "term")

    def __init__(self, proposal: Proposal, future: asyncio.Future[list[bytes]], deadline: float) -> None:
        self.proposal = proposal
        self.future = future
        self.deadline = deadline
        self.term = 0
        """Term of the leader that has the proposal; 0 while it is queued."""
        self.offset = 0
        """The value of `Proposals._submitted_bytes` after this proposal was submitted."""


@dataclass(eq=False, repr=False)
class Proposals:
    """The proposals made through this member that have not been applied yet.

    Invariants:
    1. `_waiting` holds exactly the calls that have not been answered, by ID and in the order of their deadlines.
    2. `_queued` holds the waiting calls that have not been submitted to a leader, and calls that have ended.
    3. `pending_bytes` is the size of all proposals in `_waiting`.
    """

    loop: asyncio.AbstractEventLoop
    """Provides futures and the time."""
    member_id: int
    """This member's ID, whose low 16 bits begin each proposal ID."""
    rng: random.Random
    timeout_seconds: float
    """The timeout of a request."""
    memory: MemoryBudget
    """Counts the waiting proposals, and bounds those that are submitted at a time."""
    max_pending_bytes: int = MAX_PROPOSED_BYTES
    """The maximum total size of the waiting proposals."""
    timings: Timings = field(default_factory=Timings)

    def __post_init__(self) -> None:
        self._submitted_bytes = 0
        """Size of all proposals that were ever submitted."""
        self._settled_bytes = 0
        """The highest offset of a call that has ended. Proposals keep their order, so none before it is on its way."""
        self._probe_at = 0.0
        # 16 bits of the member ID, then a random start for each run of the process: when entries of an earlier run are
        # applied again, they must not answer calls of this one.
        self._next_id = (self.member_id & 0xFFFF) << 48 | self.rng.getrandbits(47)
        self._oldest: _Call | None = None
        """The oldest call answered since the last report."""
        self._applying = 0.0
        self.failed = 0
        """Number of calls that ended without an answer from the log."""
        self._queued: deque[_Call] = deque()
        self._waiting: dict[int, _Call] = {}
        self._submitted: deque[tuple[bytes, list[Proposal]]] = deque()
        """Cache of the batches submitted since the last tick, encoded and decoded."""
        self.pending_bytes = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def awaits(self, proposal_id: int) -> bool:
        """Return whether a call waits for this proposal."""
        return proposal_id in self._waiting

    def prepare(self, operation: str, request: bytes, caller: Caller | None = None) -> Proposal:
        """Wrap and decode a request, so that it can be checked before it is queued.

        It is decoded as part of an entry, where it is nested two messages deeper. A request that exceeds protobuf's
        limit only there would be committed but could not be applied, and every member would stop for good.

        Raises:
            StatusError: INTERNAL if the request is malformed.
        """
        self._next_id += 1
        framed = encode_proposal(self._next_id, operation, request, caller)
        return Proposal(self._next_id, operation, decode(log_pb2.Batch, framed).proposals[0], framed)

    def has_room(self, size: int) -> bool:
        """Return whether there is memory for a proposal of `size` bytes."""
        # A small one was admitted with its call, and may be a deletion.
        if size <= SMALL_PROPOSAL_BYTES or self.pending_bytes + size <= self.memory.limits.window_bytes:
            return True
        return self.memory.has_room(COPIES * size)

    def add(self, proposal: Proposal) -> asyncio.Future[list[bytes]]:
        """Queue a prepared proposal. The future returns the chunks of the encoded response once it is applied.

        Raises:
            Overloaded: `max_pending_bytes` are waiting already, or a large proposal has no room.
        """
        size = len(proposal.framed)
        pending_bytes = self.pending_bytes + size
        if pending_bytes > self.max_pending_bytes:
            raise Overloaded("bytes of proposals are waiting")
        if not self.has_room(size):
            raise self.memory.refusal("bytes of proposals are waiting")
        self.pending_bytes = pending_bytes
        self.memory.reserve(COPIES * size)
        future: asyncio.Future[list[bytes]] = self.loop.create_future()
        call = self._waiting[proposal.id] = _Call(proposal, future, self.loop.time() + self.timeout_seconds)
        if proposal.operation == URGENT_OPERATION:
            self._queued.insert(self._urgent_end(), call)
        else:
            self._queued.append(call)
        return future

    def _urgent_end(self) -> int:
        """Return the position after the last urgent call in the queue. A reset must not overtake its checkpoint."""
        end = 0
        for position, call in enumerate(self._queued, 1):
            if call.proposal.operation == URGENT_OPERATION:
                end = position
        return end

    # Submission to a leader

    @property
    def queued(self) -> bool:
        """Whether proposals wait to be submitted to a leader."""
        return bool(self._queued)

    @property
    def throttled(self) -> bool:
        """Whether only probes and urgent proposals are submitted until earlier proposals have ended."""
        in_flight = self._submitted_bytes - self._settled_bytes
        return in_flight > min(self.memory.limits.submitted_bytes, MAX_SUBMITTED_BYTES)

    def submit_batch(self, term: int, max_bytes: int, propose: Callable[[bytes], None]) -> None:
        """Submit the queued proposals to the leader of `term`, in batches.

        A batch has at most `max_bytes`, unless it consists of one larger proposal.

        If `propose` raises ProposalDropped, the remaining proposals stay queued.
        """
        while self._queued and (not self.throttled or self._may_exceed_limit()):
            batch = self._take_batch(0 if self.throttled else max_bytes)
            if not batch:
                continue
            proposals = [call.proposal for call in batch]
            data = b"".join([proposal.framed for proposal in proposals])
            try:
                propose(data)
            except ProposalDropped:
                self._queued.extendleft(reversed(batch))
                return
            self._submitted.append((data, proposals))
            now = self.loop.time()
            self._probe_at = now + PROBE_SECONDS
            for call in batch:
                self._submitted_bytes += len(call.proposal.framed)
                call.offset = self._submitted_bytes
                call.term = term
                if call.proposal.phases is not None:
                    call.proposal.phases.submitted = now

    def _may_exceed_limit(self) -> bool:
        return self.loop.time() >= self._probe_at or self._queued[0].proposal.operation == URGENT_OPERATION

    def _take_batch(self, max_bytes: int) -> list[_Call]:
        batch: list[_Call] = []
        size = 0
        while self._queued:
            call = self._queued[0]
            if call.future.done():
                # Drop a call that has timed out or was cancelled. After a long election, this may be most of the queue.
                self._remove(call.proposal.id, answered=False)
            else:
                size += len(call.proposal.framed)
                if batch and size > max_bytes:
                    break
                batch.append(call)
            self._queued.popleft()
        return batch

    def take_decoded(self, data: bytes) -> list[Proposal] | None:
        """Return the proposals of a log entry if this member has recently submitted it."""
        if self._submitted:
            submitted, proposals = self._submitted[0]
            if submitted == data:
                self._submitted.popleft()
                return proposals
        return None

    def term_applied(self, term: int) -> None:
        """Requeue the proposals that were submitted to leaders before `term`.

        An entry of `term` is about to be applied, which proves that they can no longer be committed.
        """
        lost = [call for call in self._waiting.values() if 0 < call.term < term]
        for call in lost:
            call.term = 0
            self._settled_bytes = max(self._settled_bytes, call.offset)
        self._queued.extendleft(reversed(lost))

    # Answers

    def resolve(self, proposal_id: int, response: list[bytes]) -> None:
        """Answer the call that waits for this proposal, if there is one."""
        future = self.take_applied(proposal_id)
        if future is not None:
            future.set_result(response)

    def allocation_of(self, proposal_id: int) -> ResponseAllocation | None:
        """Return the allocation for the response to a proposal whose call waits."""
        return self._waiting[proposal_id].proposal.allocation

    def take_applied(self, proposal_id: int) -> asyncio.Future[list[bytes]] | None:
        """Record that a proposal has been applied. Return the future for its response, if a call still waits for it."""
        call = self._remove(proposal_id)
        if call is None:
            return None
        if self._oldest is None or call.deadline < self._oldest.deadline:
            self._oldest = call
        return None if call.future.done() else call.future

    def reject(self, proposal_id: int, error: StatusError, *, answered: bool = True) -> None:
        """End the call that waits for this proposal with an error, if there is one."""
        call = self._remove(proposal_id, answered=answered)
        if call is not None and not call.future.done():
            call.future.set_exception(error)

    def _fail(self, call: _Call, error: StatusError) -> None:
        self.failed += 1
        self.reject(call.proposal.id, error, answered=False)

    def _remove(self, proposal_id: int, *, answered: bool = True) -> _Call | None:
        call = self._waiting.pop(proposal_id, None)
        if call is not None:
            size = len(call.proposal.framed)
            self.pending_bytes -= size
            self._settled_bytes = max(self._settled_bytes, call.offset)
            self.memory.release(COPIES * size)
            if answered and call.proposal.phases is not None:
                call.proposal.phases.applying = self._applying
            seconds = self.loop.time() - call.deadline + self.timeout_seconds
            self.timings.requests[call.proposal.operation, answered].observe(seconds)
        return call

    def applying(self, now: float) -> None:
        """Record the time at which a batch begins to be applied (loop time, seconds), until `report`."""
        self._applying = now

    def report(self, clock: Callable[[], float], slow_seconds: float) -> None:
        """Count the applied batch as slow if one of its calls has taken longer than `slow_seconds` by `clock`."""
        call, self._oldest, self._applying = self._oldest, None, 0.0
        if call is not None and clock() - (call.deadline - self.timeout_seconds) > slow_seconds:
            self.timings.slow_applies += 1

    def entries_skipped(self, error: Callable[[], StatusError]) -> None:
        """End all submitted calls, because a snapshot replaces entries that were never seen here.

        Their proposals may be among those entries or lost, and a later entry no longer proves that they were not
        applied.
        """
        for call in list(self._waiting.values()):
            if call.term:
                self._fail(call, error())

    def expire(self, now: float, error: Callable[[], StatusError]) -> None:
        """End every call whose deadline has passed. A proposal that is still queued then is never made."""
        # Clear the cache, because `take_decoded` checks only its first batch, and a lost one would stay there.
        self._submitted.clear()
        while self._waiting:
            call = next(iter(self._waiting.values()))
            if call.deadline > now:
                break
            self._fail(call, error())
        # Without a leader nothing is removed from the queue: drop the calls that have ended.
        if len(self._queued) > 2 * len(self._waiting) + 1000:
            self._queued = deque(call for call in self._queued if call.proposal.id in self._waiting)

    def fail_all(self, error: Callable[[], StatusError]) -> None:
        """End every waiting call when the member stops."""
        for proposal_id in list(self._waiting):
            self.reject(proposal_id, error())
