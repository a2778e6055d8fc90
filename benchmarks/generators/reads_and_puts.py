"""Load generator that reads and writes random keys (`python -m benchmarks.generators.reads_and_puts PLAN`).

It checks every response. A read must return its key, with a value of the right size and a mod revision that is at least
as new as the last write of this key acknowledged before the read began.
"""

import array
import contextlib
import random
import selectors
import sys
import time
from dataclasses import dataclass
from typing import NamedTuple

from benchmarks.generators.child_process import NANOSECONDS_PER_MS, BadResponse, serve_plan, timed
from benchmarks.generators.load import p50_and_p99_ms
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.grpc_protocol import FRAME_HEAD_BYTES, PUT, RANGE
from tests.support.load.http2 import DATA, END_STREAM, HEADERS, RST_STREAM, Connection, Frame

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

    def begin(self, due: int) -> tuple[bytes, PendingRequest]:
        """Return the next request, and what is needed to check its response. `due` is in ns."""
        number = self._rng.randrange(self.plan.keys)
        key = key_of(number)
        reading = self._rng.random() < self.plan.reads
        request = pb.RangeRequest(key=key) if reading else pb.PutRequest(key=key, value=self._value)
        self.started += 1
        self.puts += not reading
        return request.SerializeToString(), PendingRequest(number, reading, due, self.floor(number))

    def floor(self, number: int) -> int:
        """Return the highest acknowledged mod revision of a key."""
        return self._acknowledged[number]

    def end(self, request: PendingRequest, body: bytes) -> None:
        """Check a response. In this example, key 1 is read as of revision 8:

        >>> from tests.support.load.grpc_protocol import frame
        >>> driver = Driver(Mix(endpoint="", connections=1, streams=1, keys=3, value_bytes=2, reads=0.5, requests=9))
        >>> response = pb.RangeResponse(kvs=[{"key": key_of(1), "value": b"vv", "mod_revision": 8}])
        >>> body = frame(response.SerializeToString())
        >>> driver.end(PendingRequest(1, True, 0, floor=8), body)
        >>> driver.end(PendingRequest(1, True, 0, floor=9), body)
        Traceback (most recent call last):
        benchmarks...BadResponse: ... was put at revision 9, then read as of 8
        >>> driver.end(PendingRequest(2, True, 0, floor=8), body)
        Traceback (most recent call last):
        benchmarks...BadResponse: ... was read as ...
        >>> driver.end(PendingRequest(1, True, 0, floor=8), b"")
        Traceback (most recent call last):
        benchmarks...BadResponse: request 4 was refused

        Raises:
            BadResponse: the request was refused, or a read is wrong or stale.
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
        self._in_flight: dict[int, PendingRequest] = {}
        self._driver = driver
        self._bodies: dict[int, bytes] = {}

    def queue(self, due: int) -> None:
        """Queue the driver's next request. `due` is in ns."""
        message, request = self._driver.begin(due)
        stream = self.connection.queue([message], last=True, method=0 if request.reading else 1)
        self._in_flight[stream] = request

    def take(self) -> int:
        """Receive responses and return their number.

        Raises:
            BadResponse: a response is wrong.
            ConnectionError: the server closed the connection.
        """
        return sum(self._take(one) for one in self.connection.receive())

    def _take(self, one: Frame) -> bool:
        if one.kind == RST_STREAM:
            raise BadResponse("a request was reset")
        if one.kind == DATA:
            self._bodies[one.stream] = self._bodies.get(one.stream, b"") + one.payload
        if one.kind in (DATA, HEADERS) and one.flags & END_STREAM:
            self._driver.end(self._in_flight.pop(one.stream), self._bodies.pop(one.stream, b""))
            return True
        return False


def key_of(number: int) -> bytes:
    """Return the key with a number."""
    return PREFIX + b"%08d" % number


def drive(driver: Driver, lines: list[Line], selector: selectors.BaseSelector) -> None:
    """Send all requests and receive all responses.

    Raises:
        BadResponse: a response is missing or wrong.
        ConnectionError: the server closed a connection.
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
        line.queue(now)
    line.connection.flush()


def _begin_due(driver: Driver, lines: list[Line], start: int) -> None:
    plan = driver.plan
    due = int((time.perf_counter_ns() - start) / 1e9 * plan.rate) + 1
    touched = set()
    while driver.started < min(due, plan.requests):
        line = lines[driver.started % len(lines)]
        line.queue(start + int(driver.started / plan.rate * 1e9))
        touched.add(line)
    for line in touched:
        line.connection.flush()


def run(plan: Mix) -> Outcome:
    """Run a plan.

    Raises:
        BadResponse: a response is missing or wrong.
        OSError: a connection failed.
    """
    driver = Driver(plan)
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        lines = [Line(driver) for _ in range(plan.connections)]
        for line in lines:
            stack.callback(line.connection.close)
            selector.register(line.connection.socket, selectors.EVENT_READ, line)
        _, seconds, busy = timed(lambda: drive(driver, lines, selector))
    p50, p99 = p50_and_p99_ms(sorted(driver.latencies), NANOSECONDS_PER_MS)
    return Outcome(seconds=seconds, puts=driver.puts, p50_ms=p50, p99_ms=p99, busy=busy)


if __name__ == "__main__":
    sys.exit(serve_plan(sys.argv[1], Mix, run))
