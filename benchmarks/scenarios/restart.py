"""The restart benchmark: the time until a killed member with many small keys serves again, and its memory."""

from dataclasses import dataclass
from itertools import islice

from benchmarks.generators.bulk_calls import call_each
from benchmarks.scenarios.stored_keys import PUTS_PER_TXN, SMALL, check_count, put_in_transactions
from benchmarks.servers.engines import Engine, settle
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import PUT

SINGLE_PUTS = 30_000
"""Number of keys that are written last, one by one. Members keep their newest log entries in memory and read them at a
restart, so large transactions at the end of the log would distort both results."""
PREFIX = b"/small/"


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
    puts = (pb.PutRequest(key=PREFIX + b"%09d" % number, value=SMALL) for number in range(count))
    in_transactions = max(0, count - SINGLE_PUTS) // PUTS_PER_TXN * PUTS_PER_TXN
    put_in_transactions(leader.channel, islice(puts, in_transactions))
    call_each(leader.endpoint, PUT, puts)
    check_count(leader.channel, PREFIX, count)


def restart(engine: Engine, times: int) -> Restarts:
    """Kill and restart the only member several times.

    Raises:
        CheckFailed: keys are missing afterwards.
    """
    (member,) = engine.members
    expected = member.channel.count(PREFIX)
    found = Restarts([], [])
    for _ in range(times):
        settle(engine)
        found.seconds.append(member.restart())
        if (count := member.channel.count(PREFIX)) != expected:
            raise CheckFailed(f"there were {expected} keys before a restart, and {count} after it")
        settle(engine)
        found.resident_bytes.append(member.resident_bytes())
    return found
