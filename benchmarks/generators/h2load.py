"""Runs of h2load against one member, and proof that every response was correct.

A gRPC error has HTTP status 200 and is cheap to send. If errors counted as responses, they would look like speed.
Therefore n writes must increase the store's revision by n, and n reads must receive exactly as many bytes as n correct
responses have.
"""

import re
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from benchmarks.clients.grpc_channel import FRAME_HEAD_BYTES, Connection, frame

RUN_SECONDS_MAX = 180.0
PILOT_PER_SLOT = 4
"""Number of requests in the first, unmeasured run, for each request in flight."""

RATE = re.compile(r"^finished in [^,]+, ([\d.]+) req/s", re.MULTILINE)
OUTCOME = re.compile(r"^requests: (\d+) total, .* (\d+) succeeded", re.MULTILINE)
CODES = re.compile(r"^status codes: (\d+) 2xx", re.MULTILINE)
DATA = re.compile(r"^traffic: .* \S+ \((\d+)\) data", re.MULTILINE)


class CheckFailed(Exception):
    """A response was missing or wrong, so the run does not count."""


@dataclass(frozen=True, slots=True)
class Load:
    """The number of connections, and of requests in flight on each."""

    connections: int
    streams: int

    @classmethod
    def parse(cls, text: str) -> "Load":
        """Parse a load such as `10x10`.

        Raises:
            ValueError
        """
        connections, streams = (int(part) for part in text.replace("×", "x").split("x"))
        return cls(connections, streams)

    def __str__(self) -> str:
        return f"{self.connections}×{self.streams}"

    @property
    def in_flight(self) -> int:
        """The total number of requests in flight."""
        return self.connections * self.streams


PEAK, OVERLOAD = Load(100, 10), Load(400, 10)
"""The load with the highest throughput of puts, and four times that."""
OVERLOAD_PER_SLOT = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """The result of one run.

    `rate` is per second, `operations` the number of operations that it counts. `latency_ms` is p50 and p99, if
    measured. `saturated`: the generator was too busy or too late, so the engine may be faster than measured.
    """

    rate: float
    operations: int
    latency_ms: tuple[float, float] | None = None
    saturated: bool = False


class Job(Protocol):
    """The load of one cell. Both methods raise `CheckFailed` if a response is missing or wrong."""

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up. Return the number of requests for a run: `requests`, or as many as fit into `seconds`."""

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """The request that a run repeats; h2load can only send one."""

    path: str
    request: bytes
    writes: bool
    """Whether each request creates a revision. Otherwise it changes nothing."""


@dataclass(frozen=True, slots=True)
class CallJob:
    """Repeats one request with h2load. `body` is a temporary file for it. `timed`: measure latencies at any load."""

    call: Call
    load: Load
    body: Path
    timed: bool = False

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of requests for a run."""
        least = self.load.in_flight
        if requests is not None:
            drive(endpoint, self.call, self.load, least, self.body)
            return max(requests, least)
        rate = drive(endpoint, self.call, self.load, least * PILOT_PER_SLOT, self.body)
        # The first run only warms the engine up. The second one, a third as long as a measured run, determines the
        # rate.
        rate = drive(endpoint, self.call, self.load, max(least, int(rate * seconds / 3)), self.body)
        return max(least, int(rate * seconds))

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result. Latencies are also measured if only one request is in flight at a time."""
        times = self.body.with_suffix(".times") if self.timed or self.load.in_flight == 1 else None
        rate = drive(endpoint, self.call, self.load, requests, self.body, times)
        latency = None if times is None else _latency_ms(times, requests)
        return Sample(rate=rate, operations=requests, latency_ms=latency)


@dataclass(frozen=True, slots=True)
class OverloadJob:
    """Measures the throughput at four times the load of the peak, relative to the throughput at the peak."""

    call: Call
    body: Path

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of requests for a run."""
        sized = CallJob(self.call, PEAK, self.body).size(endpoint, seconds, requests)
        # Send several requests per connection, because connecting takes time as well.
        return max(sized, OVERLOAD.in_flight * OVERLOAD_PER_SLOT)

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result."""
        peak = drive(endpoint, self.call, PEAK, requests, self.body)
        overloaded = drive(endpoint, self.call, OVERLOAD, requests, self.body)
        return Sample(rate=overloaded / peak, operations=2 * requests)


def drive(endpoint: str, call: Call, load: Load, requests: int, body: Path, times: Path | None = None) -> float:
    """Send a number of requests. Return the number of responses per second.

    `body` is a temporary file for the request. h2load writes the latencies to the file `times`.

    Raises:
        CheckFailed: h2load failed, or a response is missing or wrong.
        grpc.RpcError: the member does not respond to a check before or after the run.
    """
    body.write_bytes(frame(call.request))
    connection = Connection(endpoint)
    try:
        if call.writes:
            revision = connection.revision()
            output = _h2load(endpoint, call.path, load, requests, body, times)
            made = connection.revision() - revision
            if made != requests:
                raise CheckFailed(f"{requests} writes made {made} revisions")
        else:
            expected = requests * (FRAME_HEAD_BYTES + len(connection.call(call.path, call.request)))
            output = _h2load(endpoint, call.path, load, requests, body, times)
            received = _number(DATA, output)
            if received != expected:
                raise CheckFailed(f"{requests} reads received {received} bytes of messages, not {expected}")
    finally:
        connection.close()
    if _number(CODES, output) != requests or _number(OUTCOME, output, 2) != requests:
        raise CheckFailed(f"not all of {requests} requests succeeded:\n{output}")
    return float(_find(RATE, output, 1))


def _latency_ms(times: Path, requests: int) -> tuple[float, float]:
    """Return p50 and p99 from the log of h2load. Each line is a request, whose third number is its latency in µs."""
    found = sorted(int(line.split()[2]) for line in times.read_text().splitlines())
    times.unlink()
    if len(found) != requests:
        raise CheckFailed(f"h2load logged only {len(found)} of {requests} requests")
    p50, p99 = (found[min(requests - 1, int(requests * share))] / 1000 for share in (0.5, 0.99))
    return p50, p99


def _h2load(endpoint: str, path: str, load: Load, requests: int, body: Path, times: Path | None) -> str:
    command = [
        *("h2load", "-c", str(load.connections), "-m", str(load.streams), "-n", str(requests), "-d", str(body)),
        *(() if times is None else (f"--log-file={times}",)),
        *("-H", "content-type: application/grpc", "-H", "te: trailers", endpoint + path),
    ]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=RUN_SECONDS_MAX, check=False)
    except subprocess.TimeoutExpired as error:
        raise CheckFailed(f"{requests} requests took more than {RUN_SECONDS_MAX:.0f} s") from error
    if done.returncode != 0:
        raise CheckFailed(f"h2load failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def _find(pattern: re.Pattern[str], output: str, group: int) -> str:
    match = pattern.search(output)
    if match is None:
        raise CheckFailed(f"the output of h2load is incomplete:\n{output}")
    return match[group]


def _number(pattern: re.Pattern[str], output: str, group: int = 1) -> int:
    return int(_find(pattern, output, group))
