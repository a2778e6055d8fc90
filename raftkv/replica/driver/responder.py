"""Turns the results of applied entries into responses for the calls that wait on this member."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from raftkv import errors
from raftkv.load.accounts import Account
from raftkv.load.tasks import BYTES_PER_UNIT, Task
from raftkv.protocol.chunked import ChunkedMessage
from raftkv.protocol.status import StatusError
from raftkv.replica.driver.headers import HeaderEncoder
from raftkv.replica.driver.proposals import Proposals
from raftkv.replica.runtime.read_scheduler import ReadScheduler
from raftkv.replica.runtime.timings import Timings
from raftkv.replica.state.entries import Proposal, decode_proposals
from raftkv.replica.state.results import ResultListener
from raftkv.store.engine import StoreDamaged
from raftkv.store.mvcc import Body, StoreReplacedError


@dataclass(eq=False, repr=False)
class Responder(ResultListener):
    """Responds to waiting calls, and records how long each operation took to apply."""

    proposals: Proposals
    headers: HeaderEncoder
    scheduler: ReadScheduler
    on_damage: Callable[[StoreDamaged], None] = lambda _: None
    """Called if such a range is damaged. It must stop the member."""
    clock: Callable[[], float] = time.perf_counter
    timings: Timings = field(default_factory=Timings)

    def __post_init__(self) -> None:
        self._started_at = 0.0

    def term_started(self, term: int) -> None:
        self.proposals.term_applied(term)

    def decode(self, data: bytes) -> list[Proposal]:
        return self.proposals.take_decoded(data) or decode_proposals(data)

    def started(self) -> None:
        self._started_at = self.clock()

    def succeeded(self, proposal: Proposal, body: Body, revision: int, term: int) -> None:
        if self.proposals.awaits(proposal.id):
            self._respond(proposal.id, self.headers.encode(revision, term), body)
        self.timings.applied[proposal.operation, True].observe(self.clock() - self._started_at)

    def failed(self, proposal: Proposal, error: StatusError) -> None:
        self.proposals.reject(proposal.id, error)
        self.timings.applied[proposal.operation, False].observe(self.clock() - self._started_at)

    def lease_granted(self, ttl: int) -> None:
        self.timings.lease_ttl.observe(ttl)

    def _respond(self, proposal_id: int, header: bytes, body: Body) -> None:
        """Answer a call. A body that must be read from the store goes to the scheduler, so no later entry waits."""
        if isinstance(body, bytes):
            self.proposals.resolve(proposal_id, [header, body])
            return
        allocation = self.proposals.allocation_of(proposal_id)
        if (future := self.proposals.take_applied(proposal_id)) is not None:
            # The member's own proposals belong to no connection.
            owner = Account(self.scheduler.memory) if allocation is None else allocation
            self.scheduler.start(partial(self._read_response, header, body), future, owner, required=True)

    def _read_response(self, header: bytes, read: Callable[[ChunkedMessage], Task[None]]) -> Task[list[bytes]]:
        """Return the chunks of the response to a write that has been applied."""
        body = ChunkedMessage()
        try:
            yield from read(body)
        except StoreReplacedError:
            # A read would start again on the new store, but a write cannot, so report an unknown outcome.
            raise errors.Timeout from None
        except StoreDamaged as error:
            # Report an unknown outcome: the write has been applied, and DATA_LOSS would suggest that it failed.
            if error.may_be_transient:
                raise errors.Timeout from None
            self.on_damage(error)
            raise errors.Stopped from None
        chunks = [header]
        for chunk in body.chunks():
            chunks.append(chunk)
            if len(chunk) > BYTES_PER_UNIT:
                yield len(chunk) // (BYTES_PER_UNIT // 16)
        return chunks
