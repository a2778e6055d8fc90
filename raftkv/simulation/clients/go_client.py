"""The headers of etcd's Go client, and its rules for repeating a call (retry.go and retry_interceptor.go of 3.7).

The texts are spelled out here instead of imported, because the member's own constants are under test.
"""

import asyncio
import math
import random

from raftkv.protocol.status import Code, StatusError
from raftkv.simulation.world.calls import CANCELED, NOT_PROCESSED, Metadata

HEADERS = (("user-agent", "grpc-go/1.83.2"), ("client-api-version", "3.7"))
REQUIRE_LEADER = ("hasleader", "true")
MAX_ATTEMPTS = 100
BACKOFF_SECONDS = 0.025
"""Pause after each round of attempts at a majority of the endpoints."""

_IDEMPOTENT = ("/Range", "/LeaseGrant", "/LeaseRevoke")
"""Endings of the paths that the client repeats although an attempt may have taken effect."""
_NO_CONNECTION = ("there is no address available", "there is no connection available")
_LEARNER = (Code.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner")

type Failure = StatusError | ConnectionError


def assumes_no_effect(path: str, failure: Failure) -> bool:
    """Return whether the client repeats even a write after a failure that came before its own deadline."""
    if isinstance(failure, ConnectionError):
        # gRPC itself repeats what no server has processed. It does that for streams too.
        return str(failure) in NOT_PROCESSED or (str(failure) == CANCELED and not path.endswith("Stream"))
    if path.endswith("Stream"):
        return False
    return (
        failure.code in (Code.DEADLINE_EXCEEDED, Code.CANCELED)
        or (failure.code, failure.message) == _LEARNER
        or (failure.code is Code.UNAVAILABLE and failure.message in _NO_CONNECTION)
    )


def repeats(path: str, failure: Failure) -> bool:
    """Return whether the client repeats a call after a failure that came before its own deadline."""
    unavailable = isinstance(failure, ConnectionError) or failure.code is Code.UNAVAILABLE
    return assumes_no_effect(path, failure) or (unavailable and path.endswith(_IDEMPOTENT))


class GoCall:
    """The attempts of one call, which share its deadline."""

    def __init__(self, path: str, headers: Metadata, timeout: float, rng: random.Random) -> None:
        """Begin a call with its first attempt.

        Args:
            path: the gRPC method.
            headers: the metadata of each attempt, without the deadline.
            timeout: seconds until the deadline.
            rng: draws the jitter of the pauses.
        """
        self._path = path
        self._headers = headers
        self._rng = rng
        self._clock = asyncio.get_running_loop().time
        self._deadline = self._clock() + timeout
        self._attempts = 1

    def seconds_left(self) -> float:
        """Return the time until the deadline, rounded to microseconds."""
        return round(self._deadline - self._clock(), 6)

    def metadata(self) -> Metadata:
        """Return the headers of an attempt that begins now."""
        return (*self._headers, ("grpc-timeout", f"{math.ceil(self.seconds_left() * 1e6)}u"))

    async def tries_again(self, failure: Failure, endpoints: int) -> bool:
        """Return whether another attempt follows a failed one, after the pause that precedes it."""
        if self._attempts == MAX_ATTEMPTS or not repeats(self._path, failure):
            return False
        if self._attempts % (endpoints // 2 + 1) == 0:
            await asyncio.sleep(min(self.seconds_left(), BACKOFF_SECONDS * self._rng.uniform(0.9, 1.1)))
        self._attempts += 1
        return self.seconds_left() > 0
