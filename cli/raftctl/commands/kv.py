"""put, get."""

import contextlib
import math
import sys
from collections.abc import Callable, Sequence
from typing import Any, BinaryIO

import click

from raftctl import golang
from raftctl.failure import BAD_ARGUMENTS, BAD_FEATURE, ERROR, Failure, warn
from raftctl.flags import INT, Command, GoType, force, from_file, match, switch
from raftctl.golang import raw
from raftctl.printers import Printer, write_line
from raftctl.reading.ranges import Range, read
from raftctl.session import MESSAGE_FORMATS, OBJECT_FORMATS, session
from raftkv.client.errors import ClientError, OutcomeUnknown
from raftkv.client.internal import Connections
from raftkv.client.rpcs import LEASE_GRANT, LEASE_REVOKE, LEASE_TIME_TO_LIVE, PUT
from raftkv.pb import rpc_pb2
from raftkv.protocol.duration import parse_duration
from raftkv.protocol.prefix import prefix_end
from raftkv.system.text import TooLong, read_bytes
lazy from raftctl.edit import write_back
lazy from raftctl.reading.files import opened
lazy from raftctl.selection import select

ORDERS = {"": "NONE", "ASCEND": "ASCEND", "DESCEND": "DESCEND"}
TARGETS = {"": "KEY", "KEY": "KEY", "VERSION": "VERSION", "CREATE": "CREATE", "MODIFY": "MOD", "VALUE": "VALUE"}


def key_range(key: str, range_end: str | None, *, prefix: bool, from_key: bool) -> tuple[bytes, bytes]:
    """Return the key and range_end of a request for `KEY [RANGE_END]`, --prefix and --from-key.

    Args:
        key: the only key, the first key, or the prefix.
        range_end: exclusive end of the range; None: not given.
        prefix: select all keys that begin with `key`.
        from_key: select all keys greater than or equal to `key`.

    Raises:
        Failure: the arguments contradict each other.
    """
    if prefix and from_key:
        raise Failure("--prefix and --from-key cannot be used together", BAD_ARGUMENTS)
    if range_end is not None and (prefix or from_key):
        raise Failure(f"{'--prefix' if prefix else '--from-key'} takes no RANGE_END", BAD_ARGUMENTS)
    if prefix or from_key:
        return raw(key) or b"\0", prefix_end(raw(key)) if prefix else b"\0"
    return raw(key), raw(range_end or "")


def refuse_surplus(words: Sequence[str]) -> None:
    """Refuse the arguments after the last one of a command. etcdctl ignores them, and so cuts a value at a space.

    Raises:
        Failure: there are any.
    """
    if words:
        word = golang.name(raw(words[0]))
        raise Failure(f"unexpected argument {word}: put quotes around a key or a value with spaces", BAD_ARGUMENTS)


def put_request(
    read_value: Callable[[], bytes],
    key: str | None = None,
    value: str | None = None,
    *surplus: str,
    lease: str,
    prev_kv: bool,
    ignore_value: bool,
    ignore_lease: bool,
) -> rpc_pb2.PutRequest:
    """Return the request for a put.

    Args:
        read_value: returns the value if one is needed and `value` is None.
        key, value: the positional arguments; None: not given.
        surplus: further arguments, which are refused.
        lease: hexadecimal ID of the lease to attach; "0": none.
        prev_kv: request the previous key-value pair.
        ignore_value, ignore_lease: keep the key's current value or lease.

    Raises:
        Failure: an argument is missing or invalid.
    """
    refuse_surplus(surplus)
    if key is None:
        raise Failure("missing argument KEY", BAD_ARGUMENTS)
    if ignore_value and value is not None:
        raise Failure("--ignore-value keeps the current value: omit VALUE", BAD_ARGUMENTS)
    try:
        lease_id = golang.parse_int(lease, 16)
    except ValueError as error:
        raise Failure(f"--lease: {error}", BAD_ARGUMENTS) from error
    data = raw(value or "")
    if value is None and not ignore_value and not (data := read_value()):
        raise Failure("missing VALUE: give it as an argument or on standard input", BAD_ARGUMENTS)
    return rpc_pb2.PutRequest(
        key=raw(key), value=data, lease=lease_id, prev_kv=prev_kv, ignore_value=ignore_value, ignore_lease=ignore_lease
    )


def _read_value() -> bytes:
    source = "the value on standard input"
    try:
        return read_bytes(sys.stdin.buffer, source, session().input_bytes)
    except TooLong as error:
        raise session().too_long(source, BAD_ARGUMENTS) from error


def _parse_ttl(text: str) -> int:
    """Return a duration in whole seconds, rounded up. A number without a unit is in seconds, as for `lock --ttl`."""
    if not (seconds := math.ceil(parse_duration(f"{text}s" if text.isdecimal() else text))):
        raise ValueError(f"{text} is too short: give a positive duration, such as 30s")
    return seconds


def _put_with_lease(connections: Connections, request: rpc_pb2.PutRequest, ttl: int) -> rpc_pb2.PutResponse:
    """Put a key with a new lease of `ttl` seconds, and print the lease. Revoke it only if the key was not written."""
    try:
        lease = connections.call(LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=ttl))
    except OutcomeUnknown as error:
        raise Failure(f"could not grant a lease, so the key was not written: {error}") from error
    request.lease, revoked = lease.ID, None
    try:
        response = connections.call(PUT, request)
    except BaseException as error:
        # After a lost response or Ctrl-C, the put may still take effect, and a revocation would delete the key.
        if isinstance(error, ClientError) and not isinstance(error, OutcomeUnknown):
            with contextlib.suppress(ClientError):
                # etcd may write the key and still report that its quota is exceeded.
                found = connections.call(LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=lease.ID, keys=True))
                if not found.keys:
                    revoked = connections.call(LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease.ID))
        if revoked is None:
            warn(f"lease {lease.ID:016x} was not revoked: it expires within {lease.TTL} s, with any attached key")
        raise
    if session().form == "simple":
        write_line(f"lease {lease.ID:016x} granted with TTL({lease.TTL}s)")
    return response


@click.command("put", cls=Command, arguments="[KEY] [VALUE]")
@click.option("--lease", default="0", show_default=True, metavar="ID", help="Attach this lease (hexadecimal ID).")
@click.option("--ttl", type=GoType("duration", _parse_ttl), default=0, help="Attach a new lease with this TTL.")
@switch("--prev-kv", help="Print the previous key-value pair.")
@switch("--ignore-value", help="Keep the current value.")
@switch("--ignore-lease", help="Keep the current lease.")
@click.option(
    "-f", "--filename", "file", type=click.File("rb"), metavar="FILE",
    help="Write back a Kubernetes object printed by get -w yaml, unless it has changed since.",
)  # fmt: skip
@switch("--dry-run", help="With --filename, print the diff, and change nothing.")
@force
def put(*words: str, file: BinaryIO | None, dry_run: bool, force: bool, lease: str, ttl: int, **switches: Any) -> None:
    """Write a key.

    Without VALUE, the value is read from standard input. Put -- before a VALUE that begins with a dash.

    \b
    Examples:
      raftctl put /registry/hello world
      raftctl put /registry/config < config.json
      raftctl put level -- -3
      raftctl put /workers/a 10.0.0.1 --ttl 30s
      raftctl put -f pod.yaml --dry-run
    """
    if file is not None:
        if len(words) > 1 or lease != "0" or ttl or any(switches.values()):
            raise Failure("--filename cannot be used with VALUE or other flags of put", BAD_ARGUMENTS)
        write_back(file, *words, dry_run=dry_run, force=force)
        return
    if dry_run or force:
        raise Failure(f"{'--dry-run' if dry_run else '--force'} needs --filename", BAD_ARGUMENTS)
    if ttl and (lease != "0" or switches["ignore_lease"]):
        raise Failure("--ttl grants a new lease, so it cannot be used with --lease or --ignore-lease", BAD_ARGUMENTS)
    request = put_request(_read_value, *words, lease=lease, **switches)
    printer = session().printer()
    with session().connections() as connections:
        printer.keys(_put_with_lease(connections, request, ttl) if ttl else connections.call(PUT, request))


def range_request(
    key: str | None = None,
    range_end: str | None = None,
    *surplus: str,
    consistency: str,
    order: str,
    sort_by: str,
    limit: int,
    prefix: bool,
    from_key: bool,
    rev: int,
    keys_only: bool,
    count_only: bool,
    min_create_rev: int,
    max_create_rev: int,
    min_mod_rev: int,
    max_mod_rev: int,
    **_printing: object,
) -> rpc_pb2.RangeRequest:
    """Return the request for a get.

    Args:
        key, range_end, prefix, from_key: the keys to read, as in `key_range`.
        surplus: further arguments, which are refused.
        consistency: "l" for linearizable, or "s" for serializable.
        order, sort_by: keys of `ORDERS` and `TARGETS`, in any case.
        limit: maximum number of keys; 0: no limit.
        rev: revision to read at; 0: the current one.
        keys_only, count_only: request only the keys, or only their number.
        min_create_rev, max_create_rev, min_mod_rev, max_mod_rev: inclusive bounds on a key's revisions; 0: no bound.

    Raises:
        Failure: an argument is invalid.
    """
    refuse_surplus(surplus)
    if key is None:
        raise Failure("missing argument KEY", BAD_ARGUMENTS, command="raftctl get")
    first, end = key_range(key, range_end, prefix=prefix, from_key=from_key)
    if keys_only and count_only:
        raise Failure("--keys-only and --count-only cannot be used together", BAD_ARGUMENTS)
    if order.upper() not in ORDERS:
        raise Failure(f"--order {order}: expected ASCEND or DESCEND", BAD_FEATURE)
    if sort_by.upper() not in TARGETS:
        raise Failure(f"--sort-by {sort_by}: expected CREATE, KEY, MODIFY, VALUE or VERSION", BAD_FEATURE)
    for kind, least, most in (("create", min_create_rev, max_create_rev), ("mod", min_mod_rev, max_mod_rev)):
        if 0 < most < least:
            raise Failure(f"--min-{kind}-rev {least} is greater than --max-{kind}-rev {most}", BAD_FEATURE)
    sort_order, target = ORDERS[order.upper()], TARGETS[sort_by.upper()]
    # Drop an ascending sort by key: it is the default order, and only a request without a sort order is paged.
    plain = target == "KEY" and sort_order == "ASCEND"
    return rpc_pb2.RangeRequest(
        key=first,
        range_end=end,
        limit=limit,
        revision=max(rev, 0),
        sort_order="NONE" if plain else sort_order,
        sort_target=target,
        serializable=is_serializable(consistency),
        keys_only=keys_only,
        count_only=count_only,
        min_create_revision=max(min_create_rev, 0),
        max_create_revision=max(max_create_rev, 0),
        min_mod_revision=max(min_mod_rev, 0),
        max_mod_revision=max(max_mod_rev, 0),
    )


def is_serializable(consistency: str) -> bool:
    """Return whether a request with this --consistency is serializable.

    Raises:
        Failure: the value is invalid.
    """
    if consistency not in ("l", "s"):
        raise Failure(f"--consistency {consistency}: expected l (linearizable) or s (serializable)", BAD_FEATURE)
    return consistency == "s"


@click.command("get", cls=Command, arguments="[KEY] [RANGE_END]")
@click.option("--consistency", default="l", show_default=True, metavar="l|s", help="Linearizable or serializable.")
@click.option("--order", default="", metavar="ORDER", help="Sort order: ASCEND or DESCEND.")
@click.option("--sort-by", default="", metavar="FIELD", help="Sort by CREATE, KEY, MODIFY, VALUE or VERSION.")
@click.option("--limit", type=INT, default=0, metavar="N", help="Maximum number of keys; 0: no limit.")
@switch("--prefix", help="Get all keys with the prefix KEY.")
@switch("--from-key", help="Get all keys greater than or equal to KEY.")
@match
@click.option("--grep", metavar="TEXT", help="Only keys whose name or decoded value contains TEXT.")
@click.option("--rev", type=INT, default=0, metavar="REVISION", help="Read at this revision; 0: the current one.")
@click.option("--min-create-rev", type=INT, default=0, metavar="REVISION", help="Only keys created at or after it.")
@click.option("--max-create-rev", type=INT, default=0, metavar="REVISION", help="Only keys created at or before it.")
@click.option("--min-mod-rev", type=INT, default=0, metavar="REVISION", help="Only keys modified at or after it.")
@click.option("--max-mod-rev", type=INT, default=0, metavar="REVISION", help="Only keys modified at or before it.")
@switch("--keys-only", help="Print only the keys.")
@switch("--count-only", help="Print only the number of keys (simple, fields).")
@switch("--print-value-only", help="Print only the values (simple).")
@switch("--stream", help="Use the RangeStream RPC, which requires etcd 3.7 or later.")
@from_file
def get(
    *words: str,
    grep: str | None,
    print_value_only: bool,
    stream: bool,
    source: str | None,
    skip_hash_check: bool,
    **flags: Any,
) -> None:
    """Print a key or a range of keys.

    A range includes KEY and excludes RANGE_END. It is read at one revision. A large range is kept in a temporary file
    until it has been printed.

    A terminal gets control bytes as escapes and, without -w, Kubernetes objects as YAML. Only pipes and files
    get the stored bytes. -w yaml prints objects as kubectl does, and -w decoded as lines of JSON, for jq.
    -w manifest prints what `kubectl apply` accepts. With --encryption-config, these and a terminal decrypt values.

    --grep also looks inside Kubernetes objects and the data of Secrets. TEXT is literal, and case matters. Without
    KEY, it searches all keys. The exit status is 1 if nothing matches.

    \b
    Examples:
      raftctl get /registry/hello
      raftctl get /registry --prefix --grep 'image: nginx' --keys-only
      raftctl get /registry --prefix --keys-only
      raftctl get a c --sort-by MODIFY --order DESCEND --limit 10 -w json
      raftctl get /registry --prefix --count-only
      raftctl get /registry/pods/ --prefix -w decoded
      raftctl get /registry/deployments/shop/web --from backup.db -w manifest | kubectl apply -n stage -f -
      raftctl get /registry/ --prefix --match '/registry/*/shop/*' -w manifest | kubectl apply -n stage -f -
    """
    if not words and grep is not None:
        words, flags["prefix"] = ("",), not flags["from_key"]
    request, globs = range_request(*words, **flags), [raw(glob) for glob in flags["globs"]]
    printer = _range_printer(request, value_only=print_value_only)
    with contextlib.ExitStack() as stack:
        fetch: Callable[[rpc_pb2.RangeRequest], Range]
        if source is None:
            format_page = None if globs or grep is not None else printer.format_page

            def fetch(asked: rpc_pb2.RangeRequest) -> Range:
                return stack.enter_context(read(asked, stream=stream, format_page=format_page))
        else:
            fetch = stack.enter_context(opened(source, skip_hash_check=skip_hash_check)).read
        if globs or grep is not None:
            selection = stack.enter_context(select(request, fetch, globs, None if grep is None else raw(grep)))
            found, has_keys = Range(selection.summary, selection), selection.has_candidates
        else:
            found = fetch(request)
            has_keys = found.summary.count > 0
        print_range(printer, request, found)
        if not has_keys and not request.range_end and sys.stdout.isatty():
            _suggest_prefix(request, fetch)
    if grep is not None and not found.summary.count:
        click.get_current_context().exit(ERROR)


def _suggest_prefix(request: rpc_pb2.RangeRequest, fetch: Callable[[rpc_pb2.RangeRequest], Range]) -> None:
    """Say how many keys begin with a key that does not exist."""
    below = rpc_pb2.RangeRequest(key=request.key, range_end=prefix_end(request.key), count_only=True)
    below.revision, below.serializable = request.revision, request.serializable
    # The user may have the right to read only this key.
    with contextlib.suppress(ClientError):
        count = fetch(below).summary.count
        others = {0: "No key begins", 1: "1 key begins"}.get(count, f"{count:,} keys begin")
        remedy = ": add --prefix to select them" if count else ", so --prefix would find none either"
        print(f"Note: {golang.name(request.key)} does not exist. {others} with it{remedy}", file=sys.stderr)


def _range_printer(request: rpc_pb2.RangeRequest, *, value_only: bool) -> Printer:
    """Return the printer for the response to a get.

    Raises:
        Failure: the format cannot print only the values or the number of keys.
    """
    printer = session().printer(*MESSAGE_FORMATS, *OBJECT_FORMATS, "manifest", value_only=value_only)
    form = session().form
    if request.keys_only and form == "manifest":
        raise Failure("--keys-only cannot be used with --write-out manifest", BAD_ARGUMENTS)
    if request.count_only and form not in ("simple", "fields"):
        raise Failure("--count-only requires --write-out simple or fields", BAD_ARGUMENTS)
    if value_only and form != "simple":
        raise Failure("--print-value-only requires --write-out simple", BAD_ARGUMENTS)
    return printer


def print_range(printer: Printer, request: rpc_pb2.RangeRequest, found: Range) -> None:
    """Print the response to a get."""
    if request.count_only:
        printer.answer(found.summary, str(found.summary.count))
    elif found.formatted is not None:
        printer.formatted_pages(found.summary, found.formatted)
    elif request.keys_only:
        printer.key_pages(found.summary, found.pages)
    else:
        printer.pages(found.summary, found.pages, one_key=not request.range_end)
