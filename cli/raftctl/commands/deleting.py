"""del, with its dry run and the command that undoes it."""

import sys
import time

import click

from raftctl import golang
from raftctl.commands.kv import key_range, print_range, refuse_surplus
from raftctl.flags import Command, switch
from raftctl.printers import Printer, write_line, write_lines
from raftctl.reading.ranges import read
from raftctl.session import session
from raftkv.client.rpcs import DELETE_RANGE
from raftkv.pb import rpc_pb2
from raftkv.protocol.prefix import prefix_end
lazy from raftkv.admin.wording import plural
lazy from raftkv.system import quoting

DELETE_DELAY_SECONDS = 2
"""Time that `del KEY RANGE_END` leaves for Ctrl-C, in case the user meant two keys and not a range."""


@click.command("del", cls=Command, arguments="KEY [RANGE_END]")
@switch("--prefix", help="Delete all keys with the prefix KEY.")
@switch("--from-key", help="Delete all keys greater than or equal to KEY.")
@switch("--range", help="Delete a range up to RANGE_END without a delay.")
@switch("--prev-kv", help="Print the deleted key-value pairs.")
@switch("--dry-run", help="List the keys that would be deleted, and change nothing.")
def delete(key: str, range_end: str | None = None, *surplus: str, range: bool, dry_run: bool, **flags: bool) -> None:
    """Delete a key or a range of keys.

    A range includes KEY and excludes RANGE_END. The command waits for 2 s before it deletes a range given by RANGE_END,
    so that you can interrupt it; --range skips this delay. The number of deleted keys is printed.

    In a terminal, deleting several keys with a prefix also prints the `revert` command that brings them back.

    \b
    Examples:
      raftctl del /registry/hello
      raftctl del /registry/events --prefix --dry-run
      raftctl del /registry/events --prefix
      raftctl del a c --range
    """
    request = delete_request(key, range_end, *surplus, **flags)
    printer = session().printer()
    if dry_run:
        _list(request, printer)
        return
    if range_end is not None and not range:
        first, end = golang.name(request.key), golang.name(request.range_end)
        warning = f"all keys from {first} up to {end} will be deleted in {DELETE_DELAY_SECONDS} s"
        print(f"Warning: {warning}: press Ctrl-C to cancel, or use --range to avoid this delay", file=sys.stderr)
        time.sleep(DELETE_DELAY_SECONDS)
    with session().connections() as connections:
        response = connections.call(DELETE_RANGE, request)
    printer.keys(response)
    if response.deleted > 1 and (sys.stdout.isatty() or sys.stderr.isatty()):
        _print_undo(request, response.header.revision)


def _list(request: rpc_pb2.DeleteRangeRequest, printer: Printer) -> None:
    """Print the keys of a range, one on each line. With values or in another format, print them as `get` does."""
    wanted = rpc_pb2.RangeRequest(key=request.key, range_end=request.range_end, keys_only=not request.prev_kv)
    is_simple = session().form == "simple"
    with read(wanted) as found:
        if is_simple and wanted.keys_only and not printer.hexadecimal:
            for page in found.pages:
                write_lines(golang.name(kv.key) for kv in page.kvs)
        else:
            print_range(printer, wanted, found)
    if is_simple:
        write_line(f"Dry run: {plural(found.summary.count, 'key')} to delete.")


def _print_undo(request: rpc_pb2.DeleteRangeRequest, revision: int) -> None:
    """Print the command that undoes the deletion at a revision, if `revert` can select exactly its range."""
    prefix = b"" if request.key == b"\0" else request.key
    if request.range_end == prefix_end(prefix):
        words = ("revert", quoting.Operand(prefix), "--prefix", "--rev", revision - 1)
        sys.stdout.flush()
        print("Until the next compaction, this shows a diff and brings back the keys without a lease:", file=sys.stderr)
        print(quoting.command("raftctl", *session().cluster_flags(), *words), file=sys.stderr)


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
