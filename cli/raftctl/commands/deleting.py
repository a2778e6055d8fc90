"""del."""

import sys
import time

import click

from raftctl import golang
from raftctl.commands.kv import key_range, refuse_surplus
from raftctl.flags import Command, switch
from raftctl.session import session
from raftkv.client.rpcs import DELETE_RANGE
from raftkv.pb import rpc_pb2

DELETE_DELAY_SECONDS = 2
"""Time that `del KEY RANGE_END` leaves for Ctrl-C, in case the user meant two keys and not a range."""


@click.command("del", cls=Command, arguments="KEY [RANGE_END]")
@switch("--prefix", help="Delete all keys with the prefix KEY.")
@switch("--from-key", help="Delete all keys greater than or equal to KEY.")
@switch("--range", help="Delete a range up to RANGE_END without a delay.")
@switch("--prev-kv", help="Print the deleted key-value pairs.")
def delete(key: str, range_end: str | None = None, *surplus: str, range: bool, **flags: bool) -> None:
    """Delete a key or a range of keys.

    A range includes KEY and excludes RANGE_END. The command waits for 2 s before it deletes a range given by RANGE_END,
    so that you can interrupt it; --range skips this delay. The number of deleted keys is printed.

    \b
    Examples:
      raftctl del /registry/hello
      raftctl del /registry/events --prefix
      raftctl del a c --range
    """
    request = delete_request(key, range_end, *surplus, **flags)
    printer = session().printer()
    if range_end is not None and not range:
        first, end = golang.name(request.key), golang.name(request.range_end)
        warning = f"all keys from {first} up to {end} will be deleted in {DELETE_DELAY_SECONDS} s"
        print(f"Warning: {warning}: press Ctrl-C to cancel, or use --range to avoid this delay", file=sys.stderr)
        time.sleep(DELETE_DELAY_SECONDS)
    with session().connections() as connections:
        printer.keys(connections.call(DELETE_RANGE, request))


def delete_request(
    key: str, range_end: str | None = None, *surplus: str, prefix: bool, from_key: bool, prev_kv: bool, **_delay: bool
) -> rpc_pb2.DeleteRangeRequest:
    """Return the request for a del.

    Args:
        key, range_end, prefix, from_key: the keys to delete, as in `key_range`.
        surplus: further arguments, which are refused.
        prev_kv: request the deleted key-value pairs.

    Raises:
        Failure: the arguments are too many, or contradict each other.
    """
    refuse_surplus(surplus)
    first, end = key_range(key, range_end, prefix=prefix, from_key=from_key)
    return rpc_pb2.DeleteRangeRequest(key=first, range_end=end, prev_kv=prev_kv)
