"""endpoint status, health, hashkv."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple

import click
from google.protobuf.message import Message

from raftctl import golang
from raftctl.client_errors import text
from raftctl.failure import Failure
from raftctl.flags import INT, CommandGroup, switch
from raftctl.printers import Row
from raftctl.progress import at
from raftctl.session import TABLE_FORMATS, session
from raftkv import errors
from raftkv.admin.relays import list_members, protected_urls, relayed_endpoints
from raftkv.client import AsyncClient, ClientError, NotConnected, Refused
from raftkv.client.errors import awaits_leader
from raftkv.client.internal import PAUSE_SECONDS, concerns_tls, split_relayed
from raftkv.client.rpcs import ALARM_LIST, HASH_KV, STATUS, Rpc
from raftkv.pb import rpc_pb2
from raftkv.protocol.enum_names import enum_name
from raftkv.protocol.status import Code

STATUS_HEADINGS = (
    *("ENDPOINT", "ID", "VERSION", "STORAGE VERSION", "DB SIZE", "IN USE", "PERCENTAGE NOT IN USE", "QUOTA"),
    *("IS LEADER", "IS LEARNER", "RAFT TERM", "RAFT INDEX", "RAFT APPLIED INDEX", "ERRORS"),
    *("DOWNGRADE TARGET VERSION", "DOWNGRADE ENABLED"),
)
_INTERRUPTED_BY_ELECTION = (errors.LeaderChanged, errors.Timeout, errors.TimeoutDueToLeaderFail)

endpoint = CommandGroup(
    "endpoint",
    help="""Print the status, health or hash of endpoints.

    \b
    Example:
      raftctl endpoint status -w table
    """,
)
in_cluster = switch("--cluster", help="Use the client URLs of all members.")


class Target(NamedTuple):
    """An endpoint, and the ID of the member that must answer there; 0: any."""

    endpoint: str
    member: int = 0

    def check(self, answered: int) -> None:
        """Raise ClientError if the ID in a response is that of another member."""
        if self.member and answered not in (0, self.member):
            problem = f"member {answered:x} responds at this URL, instead of {self.member:x}"
            raise Refused(Code.FAILED_PRECONDITION, f"{problem}: check --advertise-client-urls")


def find_targets(cluster: bool) -> list[Target]:
    """Return --endpoints, or with `cluster` the endpoints of all members."""
    return asyncio.run(_member_targets()) if cluster else [Target(one) for one in session().endpoints]


async def _member_targets() -> list[Target]:
    async with session().async_client() as client:
        try:
            members = await list_members(client)
        except ClientError as error:
            raise Failure(f"--cluster: could not list the members: {text(error)}") from error
        relayed = await relayed_endpoints(client, members)
    has_secret = session().logs_in or session()["auth-jwt-token"]
    targets = []
    for member in members:
        own = protected_urls(client, member) if has_secret else member.client_urls
        urls = [relayed[member.id]] if member.id in relayed else own
        if member.client_urls and not urls:
            raise Failure(
                f"--cluster: member {member.id:x} advertises no https URL, so your login would not be "
                "encrypted: name the members in --endpoints instead, or add https to its --advertise-client-urls"
            )
        targets += [Target(url, member.id) for url in urls]
    return targets


def direct(endpoints: Iterable[str]) -> list[str]:
    """Return the endpoints to connect to, for a command that accepts those that lead through another member."""
    return [split_relayed(one)[0] for one in endpoints]


def _call_each[Q: Message, A: (rpc_pb2.StatusResponse, rpc_pb2.HashKVResponse)](
    cluster: bool, rpc: Rpc[Q, A], request: Q, *, doing: str, what: str
) -> tuple[list[tuple[str, A]], list[ClientError]]:
    """Call an RPC at each endpoint. Return the endpoints with their responses, and the errors, which are printed."""
    found, failed = [], []
    with session().client(direct(session().endpoints)) as client:
        targets = find_targets(cluster)
        for target in targets:
            one = target.endpoint
            try:
                with at(doing, one, [each.endpoint for each in targets]):
                    response = client.call(rpc, request, endpoint=one)
                target.check(response.header.member_id)
                found.append((one, response))
            except ClientError as error:
                print(f"could not get the {what} of {one}: {text(error)}", file=sys.stderr)
                failed.append(error)
    return found, failed


@endpoint.command("status")
@in_cluster
def status(*_: str, cluster: bool) -> None:
    """Print version, database size, leadership and Raft indexes of each endpoint.

    \b
    Examples:
      raftctl endpoint status --cluster -w table
      raftctl --endpoints localhost:2379,localhost:22379 endpoint status
    """
    printer = session().printer(*TABLE_FORMATS)
    found, failed = _call_each(cluster, STATUS, rpc_pb2.StatusRequest(), doing="checking", what="status")
    rows = [_status_row(one, response) for one, response in found]
    printer.table(STATUS_HEADINGS, rows, [{"Endpoint": one, "Status": response} for one, response in found])
    if failed:
        raise Failure(f"{len(failed)} of {len(failed) + len(found)} endpoints failed")


def _status_row(one: str, status: rpc_pb2.StatusResponse) -> Row:
    return (
        one,
        f"{status.header.member_id:x}",
        status.version,
        status.storageVersion,
        golang.humanize(status.dbSize),
        golang.humanize(status.dbSizeInUse),
        f"{100 - status.dbSizeInUse * 100 // max(status.dbSize, 1)}%",
        golang.humanize(status.dbSizeQuota),
        str(status.leader == status.header.member_id).lower(),
        str(status.isLearner).lower(),
        str(status.raftTerm),
        str(status.raftIndex),
        str(status.raftAppliedIndex),
        ", ".join(status.errors),
        status.downgradeInfo.targetVersion,
        str(status.downgradeInfo.enabled).lower(),
    )


@endpoint.command("hashkv")
@in_cluster
@click.option("--rev", type=INT, default=0, metavar="REVISION", help="Hash the history up to this revision; 0: all.")
def hashkv(*_: str, cluster: bool, rev: int) -> None:
    """Print a hash of each endpoint's key history, and the revision up to which it was computed.

    Members with the same revision and the same compacted revision must have the same hash.

    \b
    Examples:
      raftctl endpoint hashkv --cluster
      raftctl endpoint hashkv --cluster --rev 1000 -w table
    """
    printer = session().printer(*TABLE_FORMATS)
    found, failed = _call_each(cluster, HASH_KV, rpc_pb2.HashKVRequest(revision=rev), doing="hashing", what="hash")
    rows = [(one, str(response.hash), str(response.hash_revision)) for one, response in found]
    records = [{"Endpoint": one, "HashKV": response} for one, response in found]
    printer.table(("ENDPOINT", "HASH", "HASH REVISION"), rows, records)
    if failed:
        raise Failure(text(failed[-1]))


@endpoint.command("health")
@in_cluster
def health(*_: str, cluster: bool) -> None:
    """Check each endpoint with a linearizable read, and for active alarms.

    Exit with status 1 if an endpoint is unhealthy. During an election, wait up to --command-timeout for a leader.

    \b
    Examples:
      raftctl endpoint health --cluster
      raftctl endpoint health --command-timeout 30s -w json
    """
    printer = session().printer(*TABLE_FORMATS)
    targets = find_targets(cluster)
    found = asyncio.run(_check_all(session().async_client(direct(one.endpoint for one in targets)), targets))
    unhealthy = sum(bool(error) for _, _, error in found)
    if session().form == "simple":
        for one, took, error in found:
            if error:
                print(f"{one} is unhealthy: failed to commit proposal: {error}", file=sys.stderr)
            else:
                print(f"{one} is healthy: successfully committed proposal: took = {took}")
    else:
        rows = [(one, str(not error).lower(), took, error) for one, took, error in found]
        records = [{"endpoint": one, "health": not error, "took": took, "error": error} for one, took, error in found]
        printer.table(("ENDPOINT", "HEALTH", "TOOK", "ERROR"), rows, records)
    if unhealthy:
        # Scripts search for etcdctl's words "unhealthy cluster".
        raise Failure(f"unhealthy cluster: {unhealthy} of {len(found)} endpoints failed")


async def _check_all(client: AsyncClient, targets: Sequence[Target]) -> list[tuple[str, str, str]]:
    """Check all endpoints concurrently. Return each with its duration and its error, empty if it is healthy."""
    async with client:
        return await asyncio.gather(*(_check(client, one) for one in targets))


async def _check(client: AsyncClient, one: Target) -> tuple[str, str, str]:
    started, error = time.perf_counter_ns(), ""
    try:
        await _once_elected(client, lambda seconds: client.admin.health(one.endpoint, timeout=seconds))
    except ClientError as caught:
        # Use etcdctl's wording for a timeout, because most formats print this text to stdout, which scripts parse.
        late = caught.code is Code.DEADLINE_EXCEEDED or isinstance(caught, NotConnected)
        error = "context deadline exceeded" if late else caught.message
        # That wording would hide a certificate that can never work.
        for cause in filter(concerns_tls, caught.causes.values() if isinstance(caught, NotConnected) else ()):
            print(f"{one.endpoint}: {cause}", file=sys.stderr)
    took = golang.format_duration(time.perf_counter_ns() - started)
    return one.endpoint, took, error or await _alarms(client, one)


async def _once_elected[T](client: AsyncClient, call: Callable[[float], Awaitable[T]]) -> T:
    """Repeat a call to one endpoint while it lacks a leader, for the client's timeout. It gets the seconds that remain.

    Raises:
        ClientError: the call fails otherwise, or there is no leader in time.
    """
    seconds = client.timeout
    deadline = time.monotonic() + seconds
    while True:
        try:
            return await call(seconds)
        except ClientError as error:
            # A request that was forwarded to a lost leader times out at the member.
            is_passing = awaits_leader(error) or isinstance(error, _INTERRUPTED_BY_ELECTION)
            if not is_passing or (seconds := deadline - time.monotonic() - PAUSE_SECONDS) < PAUSE_SECONDS:
                raise
        await asyncio.sleep(PAUSE_SECONDS)


async def _alarms(client: AsyncClient, one: Target) -> str:
    """Return the active alarms as etcdctl prints them, or that another member has answered, or an empty text."""
    try:
        response = await _once_elected(
            client,
            lambda seconds: client.call(ALARM_LIST, rpc_pb2.AlarmRequest(), timeout=seconds, endpoint=one.endpoint),
        )
    except ClientError:
        return "Unable to fetch the alarm list"
    try:
        one.check(response.header.member_id)
    except ClientError as error:
        return error.message
    alarms = response.alarms
    names = (enum_name(rpc_pb2.AlarmType.DESCRIPTOR, one.alarm) for one in alarms)
    return "".join(["Active Alarm(s): ", *(f"{name} " for name in names)]) if alarms else ""
