"""Load generator that watches keys and writes them (`python -m benchmarks.generators.puts_and_watches PLAN`).

During the measurement, it only sends puts and stores the received bytes with their time of arrival. It counts markers
in the values to detect that all events have arrived. The events are decoded and checked afterwards: every watcher must
have received exactly the puts to its key, once each and in order. Each value contains the time at which the put was
sent, from the same clock.
"""

import array
import contextlib
import selectors
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from benchmarks.generators.child_process import NANOSECONDS_PER_MS, BadResponse, serve_plan, timed
from benchmarks.generators.load import p50_and_p99_ms
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.prefix import prefix_end
from tests.support.load.grpc_protocol import PUT, WATCH, unframe
from tests.support.load.http2 import DATA, END_STREAM, HEADERS, RECEIVE_BYTES, RST_STREAM, Connection, Frame, split

MARK = b"#event#"
VALUE_BYTES = 64
OVERDUE_SECONDS = 20.0
"""Time without any event after which the run fails."""
RECOUNT_SECONDS = 2.0
"""Time without any event after which events are decoded and counted, because a frame header may split a marker.

The wait distorts `Outcome.busy`, and also the rate if puts remain to be sent.
"""
QUIET_SECONDS = 0.1
"""Time after the last expected event in which an additional one would be noticed."""
NANO = 10**9


@dataclass(frozen=True, slots=True, kw_only=True)
class Watching:
    """The load to generate. Watcher number n watches key n modulo `keys`, and put number n writes that key."""

    endpoint: str
    connections: int
    streams: int
    """Number of streams on each connection."""
    watchers: int
    """Number of watchers on each stream."""
    keys: int
    prefix: bool
    """Whether watchers watch the prefix of their key instead of the key."""
    puts: int
    rate: float
    """Puts per second; 0: as many as `window` allows."""
    window: int
    """Maximum number of puts whose events have not all arrived."""

    @property
    def fan_out(self) -> int:
        """Number of events caused by a put."""
        return self.connections * self.streams * self.watchers // self.keys

    def key(self, number: int) -> bytes:
        """Return the key of a put or a watcher."""
        return b"/watch/%05d/" % (number % self.keys)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The results of a run."""

    events: int
    seconds: float
    p50_ms: float
    """Time from sending a put to receiving its event."""
    p99_ms: float
    puts_per_second: float
    busy: float
    """Part of a CPU that the generator used (0 to 1)."""


class Marks:
    """Counts markers in a stream of bytes."""

    def __init__(self) -> None:
        self._tail = b""

    def count(self, chunk: bytes) -> int:
        """Return the number of markers that end in this chunk."""
        seam = self._tail + chunk[: len(MARK) - 1]
        self._tail = (self._tail + chunk[1 - len(MARK) :])[1 - len(MARK) :]
        return chunk.count(MARK) + seam.count(MARK)


class Messages:
    """Extracts gRPC messages from the frames of a connection."""

    def __init__(self) -> None:
        self._parts: dict[int, bytes] = {}

    def take(self, one: Frame) -> Iterator[bytes]:
        """Yield the messages that end in a frame.

        Raises:
            BadResponse: the stream has ended.
        """
        if one.kind == RST_STREAM or (one.kind in (DATA, HEADERS) and one.flags & END_STREAM):
            raise BadResponse("the server ended a watch stream")
        if one.kind != DATA:
            return
        messages, self._parts[one.stream] = unframe(self._parts.get(one.stream, b"") + one.payload)
        yield from messages


class Listener:
    """A connection with watchers. Received data is stored, and decoded by `deliveries`."""

    def __init__(self, plan: Watching, place: int) -> None:
        self.connection = Connection(plan.endpoint, WATCH)
        self._first: dict[int, int] = {}
        """Number of the first watcher of each stream. The others follow, and the server numbers them from 0."""
        for stream in range(place * plan.streams, (place + 1) * plan.streams):
            number = stream * plan.watchers
            requests = [_create(plan, number + offset) for offset in range(plan.watchers)]
            self._first[self.connection.request(requests, last=False)] = number
        self._chunks: list[bytes] = []
        self._times: list[int] = []
        self._marks = Marks()

    def wait_created(self, count: int) -> None:
        """Wait until this many watchers have been created.

        Raises:
            BadResponse: one was refused.
        """
        messages = Messages()
        while count:
            for one in self.connection.receive():
                for message in messages.take(one):
                    response = pb.WatchResponse.FromString(message)
                    if not response.created or response.canceled:
                        raise BadResponse(f"a watcher was not created: {response.cancel_reason}")
                    count -= 1
        self._chunks.append(self.connection.rest)
        self._times.append(0)

    def take(self) -> int:
        """Receive data and return the number of events that it completes.

        Raises:
            ConnectionError: the server closed the connection.
        """
        chunk = self.connection.socket.recv(RECEIVE_BYTES)
        if not chunk:
            raise ConnectionError("the server closed the connection")
        self._times.append(time.perf_counter_ns())
        self._chunks.append(chunk)
        return self._marks.count(chunk)

    def deliveries(self) -> Iterator[tuple[int, int, pb.WatchResponse]]:
        """Yield the number of the watcher, the time of arrival (ns) and the response for everything received."""
        data, messages = b"".join(self._chunks), Messages()
        place, arrived = 0, len(self._chunks[0])
        for one, end in split(data):
            while arrived < end:
                place += 1
                arrived += len(self._chunks[place])
            for message in messages.take(one) if one.stream else ():
                response = pb.WatchResponse.FromString(message)
                yield self._first[one.stream] + response.watch_id, self._times[place], response


def _create(plan: Watching, number: int) -> bytes:
    request = pb.WatchRequest()
    request.create_request.key = plan.key(number)
    if plan.prefix:
        request.create_request.range_end = prefix_end(plan.key(number))
    return request.SerializeToString()


class Writer:
    """The connection for puts."""

    def __init__(self, plan: Watching) -> None:
        self.connection = Connection(plan.endpoint, PUT)
        self._plan = plan
        self.sent = 0
        self.answered = 0

    def put(self) -> None:
        """Send the next put."""
        key = self._plan.key(self.sent) + (b"k" if self._plan.prefix else b"")
        value = (MARK + b"%d:%d:" % (self.sent, time.perf_counter_ns())).ljust(VALUE_BYTES, b".")
        self.connection.request([pb.PutRequest(key=key, value=value).SerializeToString()], last=True)
        self.sent += 1

    def take(self) -> int:
        """Receive responses. Return 0, because they contain no events."""
        self.answered += sum(
            one.kind in (DATA, HEADERS) and one.flags & END_STREAM for one in self.connection.receive()
        )
        return 0


def drive(plan: Watching, writer: Writer, listeners: list[Listener], selector: selectors.BaseSelector) -> float:
    """Send all puts and receive all events. Return the rate at which the puts were sent, per second.

    Raises:
        BadResponse: events or responses are missing.
    """
    expected, counted = plan.puts * plan.fan_out, 0
    begin = last_received = time.perf_counter()
    ended = begin
    while counted < expected or writer.answered < plan.puts or time.perf_counter() - last_received < QUIET_SECONDS:
        now = time.perf_counter()
        allowed = (now - begin) * plan.rate + 1 if plan.rate else counted / plan.fan_out + plan.window
        while writer.sent < min(int(allowed), plan.puts):
            writer.put()
            ended = time.perf_counter()
        # One millisecond is the resolution of `select`, and the next puts are due then at the rates used here.
        ready = selector.select(0.001 if plan.rate and writer.sent < plan.puts else QUIET_SECONDS)
        if ready:
            last_received = time.perf_counter()
        elif now - last_received > OVERDUE_SECONDS:
            raise BadResponse(
                f"received {counted} of {expected} events, and responses to {writer.answered} of {plan.puts} puts"
            )
        elif now - last_received > RECOUNT_SECONDS:
            counted = sum(len(response.events) for one in listeners for _, _, response in one.deliveries())
        for key, _ in ready:
            take: Callable[[], int] = key.data
            counted += take()
    return (plan.puts - 1) / max(ended - begin, 1e-9)


def judge(plan: Watching, listeners: list[Listener]) -> tuple[int, int, array.array[int]]:
    """Return when the first put was sent, when the last event arrived, and the sorted latencies, all in ns.

    Concurrent puts are applied in any order, which their revisions reveal.

    Raises:
        BadResponse: a watcher did not receive exactly the puts to its key, once each and in order.
    """
    begin, end, latencies = 0, 0, array.array("q")
    revisions: dict[int, int] = {}
    by_watcher = [array.array("q") for _ in range(plan.connections * plan.streams * plan.watchers)]
    for listener in listeners:
        for watcher, arrived, response in listener.deliveries():
            if not response.events:
                raise BadResponse(f"watcher {watcher} received a response without events: {response!s}")
            for event in response.events:
                number, sent = map(int, event.kv.value[len(MARK) :].split(b":")[:2])
                if revisions.setdefault(number, event.kv.mod_revision) != event.kv.mod_revision:
                    raise BadResponse(f"put {number} has two revisions")
                by_watcher[watcher].append(event.kv.mod_revision)
                latencies.append(arrived - sent)
                begin = sent if number == 0 else begin
                end = max(end, arrived)
    _compare(plan.puts, plan.keys, revisions, by_watcher)
    return begin, end, array.array("q", sorted(latencies))


def _compare(puts: int, keys: int, revisions: dict[int, int], by_watcher: Sequence[Sequence[int]]) -> None:
    """Check the revisions that each watcher received against those of the puts, which write the keys in turn.

    A lost event fails the run, and so does one that is repeated, out of order, or of another key:

    >>> revisions = {0: 12, 1: 11, 2: 13, 3: 14}
    >>> _compare(4, 2, revisions, [[12, 13], [11, 14]])
    >>> _compare(5, 2, revisions, [[12, 13], [11, 14]])
    Traceback (most recent call last):
    benchmarks...BadResponse: only 4 of 5 puts caused events
    >>> _compare(4, 2, revisions, [[12, 13, 13], [11, 14]])
    Traceback (most recent call last):
    benchmarks...BadResponse: watcher 0 received 3 events, not the 2 of its key in order
    >>> _compare(4, 2, revisions, [[13, 12], [11, 14]])
    Traceback (most recent call last):
    benchmarks...BadResponse: watcher 0 received 2 events, not the 2 of its key in order
    >>> _compare(4, 2, revisions, [[11, 13], [11, 14]])
    Traceback (most recent call last):
    benchmarks...BadResponse: watcher 0 received 2 events, not the 2 of its key in order
    """
    if sorted(revisions) != list(range(puts)):
        raise BadResponse(f"only {len(revisions)} of {puts} puts caused events")
    expected = [sorted(revisions[number] for number in range(key, puts, keys)) for key in range(keys)]
    for watcher, received in enumerate(by_watcher):
        if list(received) != expected[watcher % keys]:
            wanted = len(expected[watcher % keys])
            raise BadResponse(
                f"watcher {watcher} received {len(received)} events, not the {wanted} of its key in order"
            )


def run(plan: Watching) -> Outcome:
    """Run a plan.

    Raises:
        BadResponse: a response is missing or wrong.
        OSError: a connection failed.
    """
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        listeners = [Listener(plan, place) for place in range(plan.connections)]
        writer = Writer(plan)
        ends: list[Listener | Writer] = [*listeners, writer]
        for end in ends:
            stack.callback(end.connection.close)
            selector.register(end.connection.socket, selectors.EVENT_READ, end.take)
        for listener in listeners:
            listener.wait_created(plan.streams * plan.watchers)
        puts_per_second, _, busy = timed(lambda: drive(plan, writer, listeners, selector))
    first, last, latencies = judge(plan, listeners)
    p50, p99 = p50_and_p99_ms(latencies, NANOSECONDS_PER_MS)
    return Outcome(
        events=len(latencies),
        seconds=(last - first) / NANO,
        p50_ms=p50,
        p99_ms=p99,
        puts_per_second=puts_per_second,
        busy=busy,
    )


if __name__ == "__main__":
    sys.exit(serve_plan(sys.argv[1], Watching, run))
