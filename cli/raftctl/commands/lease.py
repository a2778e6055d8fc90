"""lease grant, revoke, timetolive, list, keep-alive."""

import time
from collections.abc import Iterator

from raftctl import golang
from raftctl.client_errors import failing
from raftctl.failure import BAD_ARGUMENTS, BAD_CONNECTION, ERROR, Failure
from raftctl.flags import CommandGroup, switch
from raftctl.printers import shown, write_line
from raftctl.session import session
from raftctl.startup import when_ready
from raftkv import errors
from raftkv.client import Client, ClientError, rpcs
from raftkv.client.errors import is_transient
from raftkv.client.internal import PAUSE_SECONDS
from raftkv.pb import rpc_pb2

lease = CommandGroup(
    "lease",
    help="""Grant, renew, revoke and list leases.

    A key put with --lease is deleted when its lease expires or is revoked. `put --ttl` grants the lease itself.

    \b
    Examples:
      raftctl lease grant 60
      raftctl put --lease 32695410dcc0ca06 /registry/worker 10.0.0.1
      raftctl lease keep-alive 32695410dcc0ca06
    """,
)


def _lease_id(text: str) -> int:
    try:
        return golang.parse_int(text, 16)
    except ValueError as error:
        raise Failure(f"lease ID: {error}; `raftctl lease list` prints the IDs", BAD_ARGUMENTS) from error


@lease.command("grant", arguments="TTL")
def grant(text: str) -> None:
    """Grant a lease of TTL seconds, and print its ID.

    The server may grant a longer TTL.

    \b
    Example:
      raftctl lease grant 60
    """
    try:
        ttl = golang.parse_int(text)
    except ValueError as error:
        raise Failure(f"TTL: {error}; give it in seconds, such as 60", BAD_ARGUMENTS) from error
    printer = session().printer()
    with session().client() as client, failing(ERROR, "could not grant the lease: {}"):
        response = client.call(rpcs.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=ttl))
    printer.answer(response, f"lease {response.ID:016x} granted with TTL({response.TTL}s)")


@lease.command("revoke", arguments="ID")
def revoke(text: str) -> None:
    """Revoke a lease, and delete its keys.

    \b
    Example:
      raftctl lease revoke 32695410dcc0ca06
    """
    lease_id = _lease_id(text)
    printer = session().printer()
    with session().client() as client, failing(ERROR, "could not revoke the lease: {}"):
        response = client.call(rpcs.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=lease_id))
    printer.answer(response, f"lease {lease_id:016x} revoked")


@lease.command("timetolive", arguments="ID")
@switch("--keys", help="Also print the keys of the lease.")
def timetolive(text: str, *, keys: bool) -> None:
    """Print the granted and the remaining TTL of a lease, in seconds.

    \b
    Example:
      raftctl lease timetolive 32695410dcc0ca06 --keys
    """
    lease_id = _lease_id(text)
    printer = session().printer()
    with session().client() as client, failing(BAD_CONNECTION):
        request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=keys)
        response = when_ready(lambda: client.call(rpcs.LEASE_TIME_TO_LIVE, request))
    state = f"granted with TTL({response.grantedTTL}s), remaining({response.TTL}s)"
    if response.TTL == -1 and not response.grantedTTL:
        state = "already expired"
    elif keys:
        state += f", attached keys([{' '.join(map(shown, response.keys))}])"
    printer.answer(response, f"lease {response.ID:016x} {state}")


@lease.command("list")
def lease_list(*_: str) -> None:
    """Print the IDs of all leases.

    \b
    Example:
      raftctl lease list
    """
    printer = session().printer()
    with session().client() as client, failing(BAD_CONNECTION):
        response = when_ready(lambda: client.call(rpcs.LEASE_LEASES, rpc_pb2.LeaseLeasesRequest()))
    leases = response.leases
    printer.answer(response, f"found {len(leases)} leases", *(f"{one.ID:016x}" for one in leases))


@lease.command("keep-alive", arguments="ID")
@switch("--once", help="Renew the lease once, and exit.")
def keep_alive(text: str, *, once: bool) -> None:
    """Keep a lease alive until interrupted.

    The command exits when the lease no longer exists.

    \b
    Examples:
      raftctl lease keep-alive 32695410dcc0ca06
      raftctl lease keep-alive --once 32695410dcc0ca06
    """
    lease_id = _lease_id(text)
    printer = session().printer()
    with session().client() as client, failing(BAD_CONNECTION):
        for response in _renewals(client, lease_id):
            printer.answer(response, f"lease {response.ID:016x} keepalived with TTL({response.TTL})")
            if once:
                return
    if once:
        raise Failure(errors.LeaseNotFound.TEXT, BAD_CONNECTION)
    if session().form == "simple":
        write_line(f"lease {lease_id:016x} expired or revoked.")


def _renewals(client: Client, lease_id: int) -> Iterator[rpc_pb2.LeaseKeepAliveResponse]:
    """Renew a lease whenever a third of its TTL has passed, and yield each response, until it may have expired.

    This cannot use `Client.lease`, which renews only a lease that it has granted, and revokes it at the end.
    """
    request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id)
    response = when_ready(lambda: client.call(rpcs.LEASE_KEEP_ALIVE, request))
    while response.TTL > 0:
        renewed, ttl = time.monotonic(), response.TTL
        yield response
        time.sleep(max(0.0, renewed + ttl / 3 - time.monotonic()))
        while True:
            try:
                response = client.call(rpcs.LEASE_KEEP_ALIVE, request, timeout=min(client.timeout, ttl / 3))
                break
            except ClientError as error:
                if not is_transient(error):
                    raise
            if time.monotonic() >= renewed + ttl:
                return
            time.sleep(PAUSE_SECONDS)
