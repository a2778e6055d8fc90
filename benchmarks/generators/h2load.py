"""Runs of h2load against one member, and proof that every response was correct.

A gRPC error has HTTP status 200 and is cheap to send. If errors counted as responses, they would look like speed.
Therefore n writes must increase the store's revision by n, and n reads must receive exactly as many bytes as n correct
responses have.
"""

import re
import subprocess
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from benchmarks.clients.grpc_channel import Channel
from benchmarks.generators.load import Load, p50_and_p99_ms
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import FRAME_HEAD_BYTES, frame

RUN_SECONDS_MAX = 180.0

RATE = re.compile(r"^finished in [^,]+, ([\d.]+) req/s", re.MULTILINE)
OUTCOME = re.compile(r"^requests: (\d+) total, .* (\d+) succeeded", re.MULTILINE)
CODES = re.compile(r"^status codes: (\d+) 2xx", re.MULTILINE)
DATA = re.compile(r"^traffic: .* \S+ \((\d+)\) data", re.MULTILINE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """The request that a run repeats; h2load can only send one."""

    path: str
    request: bytes
    writes: bool
    """Whether each request creates a revision. Otherwise it changes nothing."""


def drive(endpoint: str, call: Call, load: Load, requests: int, body: Path, times: Path | None = None) -> float:
    """Send a number of requests. Return the number of responses per second.

    `body` is a temporary file for the request. h2load writes the latencies to the file `times`.

    Raises:
        CheckFailed: h2load failed, or a response is missing or wrong.
        grpc.RpcError: the member does not respond to a check before or after the run.
    """
    body.write_bytes(frame(call.request))
    with closing(Channel(endpoint)) as channel:
        if call.writes:
            revision = channel.revision()
            output = _h2load(endpoint, call.path, load, requests, body, times)
            made = channel.revision() - revision
            if made != requests:
                raise CheckFailed(f"{requests} writes made {made} revisions")
        else:
            expected = requests * (FRAME_HEAD_BYTES + len(channel.call(call.path, call.request)))
            output = _h2load(endpoint, call.path, load, requests, body, times)
            _check_received(output, requests, expected)
    if _number(CODES, output) != requests or _number(OUTCOME, output, 2) != requests:
        raise CheckFailed(f"not all of {requests} requests succeeded:\n{output}")
    return float(_find(RATE, output, 1))


def _check_received(output: str, requests: int, expected: int) -> None:
    """Check that h2load's output reports `expected` bytes of messages. A gRPC error has none.

    >>> _check_received("traffic: 90B (90) total, 40B (40) data", 5, 50)
    Traceback (most recent call last):
    tests...CheckFailed: 5 reads received 40 bytes of messages, not 50
    """
    received = _number(DATA, output)
    if received != expected:
        raise CheckFailed(f"{requests} reads received {received} bytes of messages, not {expected}")


def read_latency_ms(times: Path, requests: int) -> tuple[float, float]:
    """Return p50 and p99 from the log of h2load. Each line is a request, whose third number is its latency in µs.

    Raises:
        CheckFailed: the log is incomplete.
    """
    found = sorted(int(line.split()[2]) for line in times.read_text().splitlines())
    times.unlink()
    if len(found) != requests:
        raise CheckFailed(f"h2load logged only {len(found)} of {requests} requests")
    return p50_and_p99_ms(found, 1000)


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
