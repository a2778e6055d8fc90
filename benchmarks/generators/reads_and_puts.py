"""Load generator that reads and writes random keys (`python -m benchmarks.generators.reads_and_puts PLAN`).

It checks every response. A read must return its key, with a value of the right size and a mod revision that is at least
as new as the last write of this key acknowledged before the read began.
"""

import array
import contextlib
import gc
import random
import selectors
import sys
import time
from dataclasses import dataclass
from typing import NamedTuple

from benchmarks.clients.grpc_channel import FRAME_HEAD_BYTES, PUT, RANGE
from benchmarks.clients.http2 import DATA, END_STREAM, HEADERS, RST_STREAM, Connection, Frame
from benchmarks.generators.child_process import BadResponse, serve_plan
from raftkv.pb import rpc_pb2 as pb

PREFIX = b"/mixed/"
METHODS = (RANGE, PUT)
OVERDUE_SECONDS = 30.0
"""Time without any response after which the run fails."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Mix:
    """The load to generate. All keys exist already."""

    endpoint: str
    connections: int
    streams: int
    """Number of requests in flight on each connection, if there is no `rate`."""
    keys: int
    value_bytes: int
    reads: float
    """Part of the requests that are reads (0 to 1)."""
    requests: int
    rate: float = 0.0
    """Requests per second, whether or not earlier ones have been answered. 0: send one after each response."""
    seed: int = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The results of a run."""

    seconds: float
    puts: int
    p50_ms: float
    """Latency, measured from the time at which the request was due."""
    p99_ms: float
    busy: float
    """Part of a CPU that the generator used (0 to 1)."""


class PendingRequest(NamedTuple):
    """A request in progress."""

    number: int
    """Number of the key."""
    reading: bool
    due: int
    """Time at which the request was due (ns)."""
    floor: int
    """Lowest correct mod revision of the key."""


class Driver:
    """Creates requests and checks the responses."""

    def __init__(self, plan: Mix) -> None:
        self.plan = plan
        self.started = self.answered = self.puts = 0
        self.latencies = array.array("q")
        self._rng = random.Random(plan.seed)
        self._acknowledged = [0] * plan.keys
        self._value = b"v" * plan.value_bytes

    def begin(self, line: "Line", due: int) -> None:
        """Queue the next request."""
        number = self._rng.randrange(self.plan.keys)
        key = key_of(number)
        reading = self._rng.random() < self.plan.reads
        request = pb.RangeRequest(key=key) if reading else pb.PutRequest(key=key, value=self._value)
        stream = line.connection.queue([request.SerializeToString()], last=True, method=0 if reading else 1)
        line.in_flight[stream] = PendingRequest(number, reading, due, self.floor(number))
        self.started += 1
        self.puts += not reading

    def floor(self, number: int) -> int:
        """Return the highest acknowledged mod revision of a key."""
        return self._acknowledged[number]

    def end(self, request: PendingRequest, body: bytes) -> None:
        """Check a response.

        Raises:
            BadResponse
        """
        self.latencies.append(time.perf_counter_ns() - request.due)
        self.answered += 1
        if not body:
            raise BadResponse(f"request {self.answered} was refused")
        message = body[FRAME_HEAD_BYTES:]
        if request.reading:
            self._judge(request, pb.RangeResponse.FromString(message))
        else:
            revision = pb.PutResponse.FromString(message).header.revision
            self._acknowledged[request.number] = max(self._acknowledged[request.number], revision)

    def _judge(self, request: PendingRequest, response: pb.RangeResponse) -> None:
        key = key_of(request.number)
        if len(response.kvs) != 1 or response.kvs[0].key != key or len(response.kvs[0].value) != self.plan.value_bytes:
            raise BadResponse(f"{key!r} was read as {str(response)[:200]}")
        if response.kvs[0].mod_revision < request.floor:
            raise BadResponse(
                f"{key!r} was put at revision {request.floor}, then read as of {response.kvs[0].mod_revision}"
            )


class Line:
    """A connection and its requests in progress."""

    def __init__(self, driver: Driver) -> None:
        self.connection = Connection(driver.plan.endpoint, *METHODS)
        self.in_flight: dict[int, PendingRequest] = {}
        self._driver = driver
        self._bodies: dict[int, bytes] = {}

    def take(self) -> int:
        """Receive responses and return their number.

        Raises:
            BadResponse, ConnectionError
        """
        return sum(self._take(one) for one in self.connection.receive())

    def _take(self, one: Frame) -> bool:
        if one.kind == RST_STREAM:
            raise BadResponse("a request was reset")
        if one.kind == DATA:
            self._bodies[one.stream] = self._bodies.get(one.stream, b"") + one.payload
        if one.kind in (DATA, HEADERS) and one.flags & END_STREAM:
            self._driver.end(self.in_flight.pop(one.stream), self._bodies.pop(one.stream, b""))
            return True
        return False


def key_of(number: int) -> bytes:
    return PREFIX + b"%08d" % number


def drive(driver: Driver, lines: list[Line], selector: selectors.BaseSelector) -> None:
    """Send all requests and receive all responses.

    Raises:
        BadResponse, ConnectionError
    """
    plan = driver.plan
    start = last_response = time.perf_counter_ns()
    if not plan.rate:
        for line in lines:
            _refill(driver, line, plan.streams)
    while driver.answered < plan.requests:
        if plan.rate:
            _begin_due(driver, lines, start)
        waits = 0.001 if plan.rate and driver.started < plan.requests else 1.0
        for key, _ in selector.select(waits):
            ready: Line = key.data
            ended = ready.take()
            last_response = time.perf_counter_ns()
            if ended and not plan.rate:
                _refill(driver, ready, ended)
        if time.perf_counter_ns() - last_response > OVERDUE_SECONDS * 1e9:
            raise BadResponse(f"only {driver.answered} of {driver.started} requests were answered")


def _refill(driver: Driver, line: Line, count: int) -> None:
    now = time.perf_counter_ns()
    for _ in range(min(count, driver.plan.requests - driver.started)):
        driver.begin(line, now)
    line.connection.flush()


def _begin_due(driver: Driver, lines: list[Line], start: int) -> None:
    plan = driver.plan
    due = int((time.perf_counter_ns() - start) / 1e9 * plan.rate) + 1
    touched = set()
    while driver.started < min(due, plan.requests):
        line = lines[driver.started % len(lines)]
        driver.begin(line, start + int(driver.started / plan.rate * 1e9))
        touched.add(line)
    for line in touched:
        line.connection.flush()


def run(plan: Mix) -> Outcome:
    """Run a plan.

    Raises:
        BadResponse, OSError
    """
    driver = Driver(plan)
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        lines = [Line(driver) for _ in range(plan.connections)]
        for line in lines:
            stack.callback(line.connection.close)
            selector.register(line.connection.socket, selectors.EVENT_READ, line)
        gc.collect()
        gc.disable()
        wall, processor = time.perf_counter(), time.process_time()
        drive(driver, lines, selector)
        wall, processor = time.perf_counter() - wall, time.process_time() - processor
    found = sorted(driver.latencies)
    return Outcome(
        seconds=wall,
        puts=driver.puts,
        p50_ms=found[len(found) // 2] / 1e6,
        p99_ms=found[len(found) * 99 // 100] / 1e6,
        busy=processor / wall,
    )


if __name__ == "__main__":
    sys.exit(serve_plan(sys.argv[1], Mix, run))
