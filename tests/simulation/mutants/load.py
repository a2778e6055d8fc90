"""Mutants of the path that calls and responses take, and of the memory that they hold."""

from typing import Any

from raftkv.load.evictor import Evictor
from raftkv.load.waiting import Wait, WaitQueue
from raftkv.server.api.watch_sender import Outlet
from raftkv.transport.grpc.unary_call import UnaryCall
from raftkv.transport.http.stream import Stream
from tests.simulation.mutants.registry import replaces, searched


@searched("I14", seeds=10, faults="crash", seconds=4)
@replaces(Outlet, "_write_queue")
def watch_response_is_dropped(original: Any) -> Any:
    """One write of a watch stream leaves its queue, but never reaches the connection."""

    def write_queue(self: Outlet) -> None:
        if self._sent == 3:
            self.watches.take(1 << 20)
        original(self)

    return write_queue


@searched("I59", seeds=10, faults="greedy-clients", seconds=1)
@replaces(UnaryCall, "_done")
def memory_is_released_twice(original: Any) -> Any:
    """A call returns its memory twice."""

    def done(self: UnaryCall, future: Any) -> None:
        self._grant.account.count(-self._grant.bytes)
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


@searched("I58", seeds=40, faults="greedy-clients", seconds=1)
@replaces(WaitQueue, "add")
def waiting_calls_take_no_turns(original: Any) -> Any:
    """The places of waiting calls go to those that come first, so a flood takes them all."""

    def add(self: WaitQueue, wait: Wait) -> None:
        wait.lane = None
        original(self, wait)

    return add


@searched("I58", seeds=40, faults="greedy-clients", seconds=1)
@replaces(Evictor, "evict")
def nobody_is_evicted(original: Any) -> Any:
    """Connections that fill the reserve stay open."""
    return lambda *_: None
