"""The keys and values that scenarios store before they measure."""

from collections.abc import Iterable
from itertools import batched

from benchmarks.clients.grpc_channel import Channel
from benchmarks.generators.reads_and_puts import PREFIX, key_of
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.prefix import prefix_end
from tests.support.load.errors import CheckFailed
from tests.support.load.grpc_protocol import TXN

SMALL = b"v" * 256
"""The usual value."""
LARGE_BYTES = 1024
PUTS_PER_TXN = 100

HOT = b"/registry/hot"
"""The key of scenarios that need only one."""
MANY = b"/registry/pods/"
MANY_END = prefix_end(MANY)
"""The range of the keys of 1 KiB."""


def many_key(number: int) -> bytes:
    """Return the key of 1 KiB with a number. Keys sort like their numbers."""
    return MANY + b"%08d" % number


def store_many(channel: Channel, count: int) -> None:
    """Store keys of 1 KiB.

    Raises:
        CheckFailed: the store has another number of them afterwards.
    """
    puts = (pb.PutRequest(key=many_key(number), value=b"%08d" % number * (LARGE_BYTES // 8)) for number in range(count))
    put_in_transactions(channel, puts)
    check_count(channel, MANY, count)


def store_mixed(channel: Channel, first: int, last: int) -> None:
    """Store the keys that `reads_and_puts` uses, with numbers from `first` up to `last`.

    Raises:
        CheckFailed: the store does not have `last` of them afterwards.
    """
    put_in_transactions(channel, (pb.PutRequest(key=key_of(number), value=SMALL) for number in range(first, last)))
    check_count(channel, PREFIX, last)


def put_in_transactions(channel: Channel, puts: Iterable[pb.PutRequest]) -> None:
    """Send puts in transactions of `PUTS_PER_TXN`."""
    operations = (pb.RequestOp(request_put=put) for put in puts)
    for batch in batched(operations, PUTS_PER_TXN):
        channel.call(TXN, pb.TxnRequest(success=batch).SerializeToString())


def check_count(channel: Channel, prefix: bytes, stored: int) -> None:
    """Check the number of keys with a prefix.

    Raises:
        CheckFailed: the number differs from `stored`.
    """
    if (found := channel.count(prefix)) != stored:
        raise CheckFailed(f"stored {stored} keys, but found {found}")
