"""The restart benchmark: the time until a killed member with many small keys serves again, and its memory."""

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice

from google.protobuf.message import Message

from benchmarks.clients.grpc_channel import PUT, TXN
from benchmarks.clients.http2 import END_STREAM, HEADERS, RST_STREAM, Connection
from benchmarks.generators.h2load import CheckFailed
from benchmarks.scenarios.repeated_request import PUTS_PER_TXN, SMALL
from benchmarks.servers.engines import Engine, settle
from raftkv.pb import rpc_pb2 as pb

IN_FLIGHT = 200
SINGLE_PUTS = 30_000
"""Number of keys that are written last, one by one. Members keep their newest log entries in memory and read them at a
restart, so large transactions at the end of the log would distort both results."""
KEYS, KEYS_END = b"/small/", b"/small0"


@dataclass(slots=True)
class Restarts:
    """The results, with one value for each restart."""

    seconds: list[float]
    resident_bytes: list[int]


def store_small(engine: Engine, count: int) -> None:
    """Store keys of 256 B, most of them in transactions.

    Raises:
        CheckFailed: some keys are missing, or a call was refused.
    """
    leader = engine.leader()
    puts = (pb.PutRequest(key=KEYS + b"%09d" % number, value=SMALL) for number in range(count))
    for _ in range((count - SINGLE_PUTS) // PUTS_PER_TXN):
        request = pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in islice(puts, PUTS_PER_TXN)])
        leader.connection.call(TXN, request.SerializeToString())
    call_each(leader.endpoint, PUT, puts)
    found = _count(engine)
    if found != count:
        raise CheckFailed(f"stored {count} keys, but found {found}")


def call_each(endpoint: str, path: str, requests: Iterable[Message]) -> None:
    """Call a method with each request, many at a time.

    Raises:
        CheckFailed: a call was refused.
    """
    connection = Connection(endpoint, path)
    waiting = iter(requests)
    in_flight = responses = 0
    ended = False
    try:
        while in_flight or not ended:
            while not ended and in_flight < IN_FLIGHT:
                request = next(waiting, None)
                if request is None:
                    ended = True
                else:
                    connection.request([request.SerializeToString()], last=True)
                    in_flight += 1
            for one in connection.receive() if in_flight else ():
                if one.kind == RST_STREAM:
                    raise CheckFailed(f"{path} was refused after {responses} responses")
                if one.kind == HEADERS and one.flags & END_STREAM:
                    in_flight -= 1
                    responses += 1
    finally:
        connection.close()


def restart(engine: Engine, times: int) -> Restarts:
    """Kill and restart the only member several times.

    Raises:
        CheckFailed: keys are missing afterwards.
    """
    (member,) = engine.members
    expected = _count(engine)
    found = Restarts([], [])
    for _ in range(times):
        settle(engine)
        found.seconds.append(member.restart())
        if (count := _count(engine)) != expected:
            raise CheckFailed(f"there were {expected} keys before a restart, and {count} after it")
        settle(engine)
        found.resident_bytes.append(member.resident_bytes())
    return found


def _count(engine: Engine) -> int:
    request = pb.RangeRequest(key=KEYS, range_end=KEYS_END, count_only=True)
    return engine.leader().connection.range(request).count
