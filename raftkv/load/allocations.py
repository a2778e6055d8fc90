"""Allocations: the memory of calls, and the rules by which they get it.

1. A call gets free memory of the budget, unless its connection crowds out the others.
2. Otherwise it borrows from its priority's part of the reserve. A bulk call has no such part.
3. Otherwise it waits for its turn (`waiting`), and may cause evictions (`evictor`).
4. After `WAIT_SECONDS`, it is refused. Pages and responses to applied writes exceed the limits instead, one at a time.

A client's requests also wait while its connection is at its cap, about half of the budget. Those of unauthenticated
connections have lower caps, and never borrow or wait. Members get memory without asking.

A connection crowds out the others if it holds over half of what the index leaves. Its new calls and reads then cannot
take the last eighth of the budget. At its cap, its essential calls get up to the size of the reserve on top. A
connection that has half of a part gets no further loan from it. A full queue drops the newest request of the connection
that has the most bytes in it.

The allocation of a response passes to its stream, which releases it after the last byte. The whole response must fit:
if it were sent while it is read, a slow client would block compaction, and a read error could not be reported as a
status. A sorted range or a transaction reserves memory in steps. If two of them lack memory for a later step, the
second is treated as if it had waited for `WAIT_SECONDS`.

The process is also measured, which covers what nobody counts. That measurement never stops essential calls.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from raftkv.load.accounts import Account, Trust
from raftkv.load.memory import Loan
from raftkv.load.policy import IDLE_BYTES, SMALL_BYTES, STREAM_BYTES, UNRESERVED_BYTES, Priority
from raftkv.load.waiting import Outcome, Wait, WaitQueue, queue_of
from raftkv.protocol.status import Code, StatusError

_SMALL_CALL_BYTES: Final = STREAM_BYTES + SMALL_BYTES


class Allocation:
    """The memory of a call and its requests, in the account of its connection."""

    def __init__(self, account: Account, priority: Priority = Priority.BULK, lasts: bool = False) -> None:
        """Create an empty allocation. It loses its `priority` if it becomes large. `set_lasting` explains `lasts`."""
        self.account = account
        self.bytes = 0
        self.loan: Loan | None = None
        self._priority = priority
        self._lasts = lasts
        self._lasting_bytes = 0

    def resize(self, size: int) -> None:
        """Change the allocation to `size` bytes, whether or not they fit."""
        change, self.bytes = size - self.bytes, size
        if self._lasts:
            self.set_lasting(True)
        if self.loan is not None and not self.account.memory.loans.resize(self.loan, size):
            self.loan = None
        if change:
            self._count(change)

    def _count(self, change: int) -> None:
        self.account.count(change)

    def release(self) -> None:
        """Return all memory."""
        self.resize(0)

    def set_lasting(self, lasts: bool) -> None:
        """Say whether the client decides how long the memory stays, as for a stream or an unfinished request."""
        # A large request has a deadline instead.
        size = self.bytes if lasts and self.bytes <= _SMALL_CALL_BYTES else 0
        self.account.lasting_bytes += size - self._lasting_bytes
        self._lasts, self._lasting_bytes = lasts, size
        if self.loan is not None:
            self.loan.lasts = lasts

    def try_resize(self, size: int) -> bool:
        """Change the allocation to `size` bytes, or return False if the call would have to wait."""
        if size > self.bytes and not self._admit(size):
            return False
        self.resize(size)
        return True

    async def acquire(self, size: int, uncounted_bytes: int = 0) -> None:
        """Change the allocation to `size` bytes once they fit. Meanwhile, the call holds `uncounted_bytes` of data.

        Raises:
            Overloaded: they do not fit in time, or the call cannot wait.
        """
        if self.try_resize(size):
            return
        account, priority = self.account, self._priority_at(size)
        if account.trust is Trust.UNAUTHENTICATED or size > account.memory.limits.cap_bytes(priority):
            raise self._refusal()
        # A call that holds memory must not queue behind a new one, which may be waiting for that memory.
        lane = (account, "request" if self.bytes else "call")
        wait = Wait(lane, partial(self.try_resize, size), partial(self._evict_for, size))
        wait.uncounted_bytes = STREAM_BYTES + uncounted_bytes
        if not await account.wait(priority, wait):
            raise self._refusal()

    async def receive(self, size: int, uncounted_bytes: int) -> None:
        """Like `acquire`, for data that an admitted call has received. A small request does not wait again.

        Beyond the ceiling, a lasting call gets only `IDLE_BYTES` that way, because thousands of them may be open.
        """
        memory = self.account.memory
        must_ask = self._lasts and uncounted_bytes > IDLE_BYTES and memory.used_bytes > memory.limits.ceiling_bytes
        if size <= _SMALL_CALL_BYTES and not must_ask and self.account.trust is not Trust.UNAUTHENTICATED:
            self.resize(size)
        else:
            await self.acquire(size, uncounted_bytes)

    def _priority_at(self, size: int) -> Priority:
        limit = self.account.memory.limits.page_bytes if self._priority is Priority.PAGE else _SMALL_CALL_BYTES
        return self._priority if size <= limit else Priority.BULK

    def _admit(self, size: int) -> bool:
        account, more = self.account, size - self.bytes
        if account.trust is Trust.CLIENT:
            return self._is_within_cap(size) and self._find_room(size, in_turn=True)
        if account.trust is Trust.MEMBER:
            return True
        is_bulk = self._priority_at(size) is Priority.BULK
        return account.is_within_caps(more) and (not is_bulk or account.memory.has_room(more))

    def _is_within_cap(self, size: int) -> bool:
        limits, total = self.account.memory.limits, self.account.total_bytes + size - self.bytes
        return total <= limits.one_client_bytes or total <= limits.cap_bytes(self._priority_at(size))

    def _evict_for(self, size: int) -> None:
        if self._is_within_cap(size) or size > self.account.memory.free_bytes:
            self.account.evict_for(size)
        else:
            self.account.memory.on_crowding(self.account)

    def _find_room(self, size: int, *, in_turn: bool) -> bool:
        """Take free memory (rule 1), or borrow from the reserve (rule 2).

        Unless `in_turn`, neither other calls nor the connection's share hold it back.
        """
        account, memory, priority = self.account, self.account.memory, self._priority_at(size)
        more = size - self.bytes + (0 if self.loan is None else self.loan.bytes)
        is_essential = priority is not Priority.BULK
        if not (in_turn and account.crowds_out(more)) and memory.has_room(more, essential=is_essential):
            if self.loan is not None:
                memory.loans.resize(self.loan, 0)
                self.loan = None
            return True
        return is_essential and self._borrow(self.loan or Loan(account, priority, self._lasts), size, in_turn=in_turn)

    def _borrow(self, loan: Loan, size: int, *, in_turn: bool) -> bool:
        """Begin a loan of `size` bytes, or raise it to that size."""
        memory, priority = self.account.memory, loan.priority
        loans, queue = memory.loans, queue_of(memory, priority)
        has_share = loans.holder_bytes.get((loan.holder, priority), 0) >= memory.limits.share_bytes(priority)
        if in_turn and (has_share or queue.blocked):
            return False
        if loans.part_bytes.get(priority, 0) + size - loan.bytes > memory.limits.part_bytes(priority):
            queue.blocked = len(queue) > 0
            return False
        self.loan = loan
        loans.current[loan] = None
        return loans.resize(loan, size)

    def _refusal(self) -> StatusError:
        self.account.memory.refused_calls += 1
        return self.account.memory.refusal("bytes of requests and responses are in flight")


class ResponseAllocation(Allocation):
    """The memory of a response. A call passes it to its read, which reserves it, and then to the stream that sends it.

    Each of its users calls `release` once. After the last one, it stays empty.
    """

    def __init__(self, account: Account) -> None:
        super().__init__(account, Priority.PAGE)
        self._users = 1
        self._shared: ResponseAllocation | None = None
        self._waiting: tuple[WaitQueue, Wait] | None = None

    def resize(self, size: int) -> None:
        super().resize(size if self._users else 0)
        if not self.bytes and self.account.memory.overdraft is self:
            self.account.memory.overdraft = None

    def _count(self, change: int) -> None:
        self.account.response_bytes += change
        self.account.memory.count(change)

    def retain(self) -> None:
        """Add a user."""
        self._users += 1

    def release(self) -> None:
        """Remove a user."""
        self._users -= 1
        if not self._users:
            # Most allocations are empty, and an empty one holds neither a loan nor the overdraft (see `resize`).
            if self.bytes:
                self.resize(0)
            if (shared := self._shared) is not None:
                self._shared = None
                self.account.response_bytes -= shared.bytes
                shared.release()

    def share(self, size: int) -> None:
        """Make this the allocation of a finished body of `size` bytes, which belongs to no connection."""
        self.resize(size)
        self.account.response_bytes -= size
        self.account = Account(self.account.memory)

    def join(self, shared: ResponseAllocation) -> None:
        """Become a user of a shared body. It counts once in the budget, but for each call in its connection's share."""
        if self._users:
            shared.retain()
            self._shared = shared
            self.account.response_bytes += shared.bytes

    @property
    def exceeds_budget(self) -> bool:
        """Whether other calls may be waiting for their turn at this memory, so that it must not serve later ones."""
        return self.loan is not None or self.account.memory.overdraft is self

    def cover(self, size: int, *, required: bool = False) -> None:
        """Count a finished response of `size` bytes. It exists already, so waiting would save nothing.

        Raises:
            StatusError: UNAVAILABLE if no read has reserved it, it is not `required`, and it exceeds the ceiling.
        """
        if self._shared is not None or (size <= UNRESERVED_BYTES and not self.bytes):
            return
        memory = self.account.memory
        fits = memory.used_bytes + size <= memory.limits.ceiling_bytes
        if not (self.bytes or required or fits or memory.client_bytes <= memory.limits.quiet_bytes):
            memory.refused_calls += 1
            raise StatusError(Code.UNAVAILABLE, "raftkv: the response would exceed the limit of bytes in flight")
        self.resize(size)

    def reserve(self, more: int, then: Callable[[Exception | None], None], *, required: bool = False) -> bool:
        """Add `more` bytes for a read. Return False if it waits; `then` later gets None, or an error.

        The response to an applied write is `required`, and never refused.

        Raises:
            StatusError: RESOURCE_EXHAUSTED if the response can never fit, or `Overloaded` if it cannot wait.
        """
        account, memory, size = self.account, self.account.memory, self.bytes + more
        if size > memory.max_response_bytes and not required:
            raise self._too_large(size)
        priority = self._priority_at(size)
        patient = required or priority is Priority.PAGE
        if self._attempt(size, patient):
            return True
        wait = Wait((account, "response"), partial(self._attempt, size, patient), partial(account.evict_for, more))
        wait.then, wait.patient = partial(self._wait_ended, then), patient
        if self.bytes:
            # Two reads that hold memory could wait for each other, so the second one is overdue at once.
            wait.lane, wait.overdue, priority = self, bool(memory.growing), Priority.BULK
            if wait.overdue and not patient:
                raise self._refusal()
            memory.growing.add(self)
        self._waiting = queue_of(memory, priority), wait
        queue_of(memory, priority).add(wait)
        return False

    def stop_waiting(self) -> None:
        """Withdraw from the queue, without a call of `then`."""
        if self._waiting is not None:
            (queue, wait), self._waiting = self._waiting, None
            queue.remove(wait)
            self.account.memory.growing.discard(self)

    def _wait_ended(self, then: Callable[[Exception | None], None], outcome: Outcome) -> None:
        self.stop_waiting()
        if isinstance(outcome, Exception):
            then(outcome)
        else:
            then(None if outcome else self._refusal())

    def _attempt(self, size: int, patient: bool) -> bool:
        memory = self.account.memory
        # Others may be waiting for a read that has begun, so it does not wait for them.
        if not self._find_room(size, in_turn=not self.bytes):
            if patient and memory.overdraft is None and self._waiting is not None:
                _, wait = self._waiting
                if wait.overdue:
                    memory.overdraft = self
            if not patient or memory.overdraft is not self:
                return False
        self.resize(size)
        return True

    def _too_large(self, size: int) -> StatusError:
        memory = self.account.memory
        memory.refused_calls += 1
        return StatusError(
            Code.RESOURCE_EXHAUSTED,
            f"raftkv: the response needs at least {size} bytes of memory, but this member allows "
            f"{memory.max_response_bytes}: read the keys in pages with a limit, delete smaller ranges with prev_kv, or "
            "raise the member's memory limit. The request has had no effect",
        )
