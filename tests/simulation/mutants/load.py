"""Mutants of the path that calls and responses take, and of the memory that they hold."""

from typing import Any

from raftkv.load.allocations import Allocation, ResponseAllocation
from raftkv.load.evictor import Evictor
from raftkv.load.waiting import Wait, WaitQueue
from raftkv.server.api.keep_alive import KeepAliveStream
from raftkv.server.api.watch_sender import Outlet
from raftkv.transport.grpc.unary_call import UnaryCall
from raftkv.transport.http.stream import Stream
from tests.simulation.mutants.registry import replaces, searched


@searched("I14", seeds=10, faults="crash", seconds=4, first=3)
@replaces(Outlet, "_write_queue")
def watch_response_is_dropped(original: Any) -> Any:
    """One write of a watch stream leaves its queue, but never reaches the connection."""

    def write_queue(self: Outlet) -> None:
        if self._sent == 3:
            self.watches.take(1 << 20)
            self._sent = self.watches.queue.responses
        original(self)

    return write_queue


@searched("I60", seeds=10, faults="greedy-clients", seconds=1)
@replaces(Outlet, "_write_queue")
def watch_stream_falls_silent(original: Any) -> Any:
    """A watch stream drops all responses after its first few. A client that reconnects would hide that."""
    return lambda self: self.watches.take(1 << 20) if self._sent >= 3 else original(self)


@searched("I59", seeds=10, faults="greedy-clients", seconds=1)
@replaces(UnaryCall, "_done")
def memory_is_released_twice(original: Any) -> Any:
    """A call returns its memory twice."""

    def done(self: UnaryCall, future: Any) -> None:
        self._allocation.account.count(-self._allocation.bytes)
        original(self, future)

    return done


@searched("I58", "I59", seeds=10, faults="greedy-clients", seconds=1)
@replaces(Stream, "close")
def unread_response_keeps_its_memory(original: Any) -> Any:
    """The data that a client has not read still counts after its stream has closed."""

    def close(self: Stream) -> None:
        self.counts_unsent = False
        original(self)

    return close


@searched("I58", seeds=40, faults="greedy-clients", seconds=1, first=11)
@replaces(WaitQueue, "add")
def waiting_calls_take_no_turns(original: Any) -> Any:
    """The places of waiting calls go to those that come first, so a flood takes them all."""

    def add(self: WaitQueue, wait: Wait) -> None:
        wait.lane = None
        original(self, wait)

    return add


@searched("I58", seeds=40, faults="greedy-clients", seconds=1, first=11)
@replaces(Evictor, "evict")
def nobody_is_evicted(original: Any) -> Any:
    """Connections that fill the reserve stay open."""
    return lambda *_: None


@searched("I60", seeds=10, faults="greedy-clients", seconds=1)
@replaces(Stream, "is_stalled")
def stalled_stream_closes_its_connection(original: Any) -> Any:
    """A client that does not read takes along the others that share its connection."""
    return lambda self: False


@searched("I59", seeds=10, faults="greedy-clients", seconds=1)
@replaces(Stream, "hold")
def sent_response_keeps_its_allocation(original: Any) -> Any:
    """A stream never releases the allocation of a large response."""

    def hold(self: Stream, allocation: ResponseAllocation) -> None:
        original(self, allocation)
        self._response_allocation = None

    return hold


@searched("I59", seeds=10, faults="greedy-clients", seconds=1)
@replaces(ResponseAllocation, "join")
def shared_body_is_released_early(original: Any) -> Any:
    """The first response that is sent releases a body which others still share."""

    def join(self: ResponseAllocation, shared: ResponseAllocation) -> None:
        users = shared._users
        original(self, shared)
        shared._users = users

    return join


@searched("I59", "I60", seeds=10, faults="greedy-clients", seconds=1, first=2)
@replaces(ResponseAllocation, "resize")
def overdraft_is_never_returned(original: Any) -> Any:
    """After one response has exceeded the limits, no other one may."""
    return lambda self, size: Allocation.resize(self, size if self._users else 0)


@searched("I60", seeds=10, faults="greedy-clients", seconds=1, first=2)
@replaces(ResponseAllocation, "reserve")
def applied_write_is_refused(original: Any) -> Any:
    """A write that has taken effect fails, because its response does not fit."""
    return lambda self, more, then, required=False: original(self, more, then)


@searched("I60", seeds=10, faults="greedy-clients", seconds=1)
@replaces(KeepAliveStream, "_drain")
def congested_renewals_never_resume(original: Any) -> Any:
    """A stream of renewals still counts responses as unsent after its client has read them."""

    async def drain(self: KeepAliveStream) -> None:
        await self._responses.drain()

    return drain


@searched("I60", seeds=10, faults="greedy-clients", seconds=1)
@replaces(Outlet, "send")
def congested_watch_never_resumes(original: Any) -> Any:
    """Nothing wakes the task of a watch stream whose flow-control window has filled."""

    def send(self: Outlet) -> None:
        self._write_queue()
        if not self._responses.congested:
            original(self)

    return send


@searched("I59", seeds=10, faults="greedy-clients", seconds=1)
@replaces(ResponseAllocation, "_count")
def responses_are_not_counted(original: Any) -> Any:
    """Responses count only for their connection, so the budget is wrong until they are sent."""

    def count(self: ResponseAllocation, change: int) -> None:
        self.account.response_bytes += change

    return count
