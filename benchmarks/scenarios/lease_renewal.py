"""The lease benchmark: renews many leases that have keys, on a few streams."""

import time
from dataclasses import dataclass

from benchmarks.generators.bulk_calls import call_each
from benchmarks.generators.child_process import BUSY_MAX
from benchmarks.scenarios.job import Sample
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import GRANT, KEEP_ALIVE, TXN, unframe
from tests.support.load.http2 import DATA, END_STREAM, RST_STREAM, Connection

KEYS_PER_LEASE = 10
TTL_SECONDS = 3600
STREAMS = 10
"""Number of concurrent streams."""
RENEWALS = 500
"""Number of renewals on each stream. Their requests fit into one frame."""
_FIRST_ID = 1_000_000
_PILOT = 5_000


@dataclass(frozen=True, slots=True)
class RenewJob:
    """Renews leases in turn."""

    leases: int

    def size(self, endpoint: str, seconds: float, requests: int | None) -> int:
        """Warm a member up and return the number of renewals for a run, a multiple of `RENEWALS`."""
        wanted = requests or int(self.run(endpoint, _PILOT).rate * seconds)
        return max(1, round(wanted / RENEWALS)) * RENEWALS

    def run(self, endpoint: str, requests: int) -> Sample:
        """Run once and return the result.

        Raises:
            CheckFailed: a response was missing, or a lease no longer exists.
        """
        connection = Connection(endpoint, KEEP_ALIVE)
        bodies: dict[int, list[bytes]] = {}
        sent = renewed = 0
        started, busy = time.perf_counter(), time.process_time()
        try:
            while renewed < requests:
                while sent < requests and len(bodies) < STREAMS:
                    ids = (_FIRST_ID + number % self.leases for number in range(sent, sent + RENEWALS))
                    messages = [pb.LeaseKeepAliveRequest(ID=lease).SerializeToString() for lease in ids]
                    bodies[connection.request(messages, last=True)] = []
                    sent += RENEWALS
                for one in connection.receive():
                    if one.kind == RST_STREAM:
                        raise CheckFailed(f"a stream was refused after {renewed} renewals")
                    if one.kind == DATA:
                        bodies[one.stream].append(one.payload)
                    if one.flags & END_STREAM:
                        renewed += _renewed(b"".join(bodies.pop(one.stream)))
        finally:
            connection.close()
        seconds = time.perf_counter() - started
        saturated = (time.process_time() - busy) / seconds > BUSY_MAX
        return Sample(rate=renewed / seconds, operations=renewed, saturated=saturated)


def grant_many(endpoint: str, count: int) -> None:
    """Grant leases, and attach keys to each.

    Raises:
        CheckFailed: a call was refused.
    """
    leases = range(_FIRST_ID, _FIRST_ID + count)
    call_each(endpoint, GRANT, (pb.LeaseGrantRequest(ID=lease, TTL=TTL_SECONDS) for lease in leases))
    call_each(endpoint, TXN, map(_keys, leases))


def _keys(lease: int) -> pb.TxnRequest:
    request = pb.TxnRequest()
    for number in range(KEYS_PER_LEASE):
        put = pb.PutRequest(key=b"/leases/%d/%d" % (lease, number), value=b"v", lease=lease)
        request.success.add().request_put.CopyFrom(put)
    return request


def _renewed(body: bytes) -> int:
    """Return the number of responses on a stream.

    Raises:
        CheckFailed: a response is missing, or a lease no longer exists.
    """
    responses, _ = unframe(body)
    if any(pb.LeaseKeepAliveResponse.FromString(response).TTL != TTL_SECONDS for response in responses):
        raise CheckFailed("a granted lease is gone")
    if len(responses) != RENEWALS:
        raise CheckFailed(f"{RENEWALS} renewals on a stream had {len(responses)} responses")
    return RENEWALS
