"""member reconcile: asks the leader for one step at a time, until the members match a list."""

import math
import sys
import time
from collections.abc import Iterator

import click

from raftctl import client_errors
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import DURATION, Command, switch
from raftctl.session import session
from raftkv.client import Client, ClientError, OutcomeUnknown
from raftkv.client.reconcile import attempts
from raftkv.pb.members_pb2 import ReconcileRequest, ReconcileResponse, ReconcileStep
from raftkv.pb.rpc_pb2 import Member
from raftkv.protocol.status import Code

_WORDS = {
    ReconcileStep.ADD: ("add", "added", " as a learner at {}"),
    ReconcileStep.PROMOTE: ("promote", "promoted", ""),
    ReconcileStep.UPDATE: ("move", "moved", " to {}"),
    ReconcileStep.REMOVE: ("remove", "removed", " at {}"),
}

time_limit = click.option(
    "--timeout", type=DURATION, default="10m", show_default=True, metavar="DURATION", help="Time limit; 0: none."
)
"""The flag of the commands that call `change_members`."""


@click.command("reconcile", cls=Command, arguments="NAME=PEER_URL,…")
@switch("--allow-removal", help="Remove the members that are not listed.")
@switch("--remove-only", help="Like --allow-removal, but do not add or move members.")
@switch("--dry-run", help="Print the steps, and change nothing.")
@time_limit
def reconcile(listed: str, *more: str, allow_removal: bool, remove_only: bool, dry_run: bool, timeout: float) -> None:
    """Change the members to those of a list.

    The list has the form of --initial-cluster, and names all members. Missing ones are added as learners, and promoted
    once they have caught up; start them with --auto-rejoin. A changed peer URL is updated once the member runs
    only there. Unlisted voters are removed last, one at a time, and only while all listed members are healthy.

    The command is safe to interrupt and to repeat. It exits with 0 once exactly the listed members are voters.

    \b
    Examples:
      raftctl member reconcile --dry-run "$CLUSTER,n4=http://10.0.0.4:2380,n5=http://10.0.0.5:2380"
      raftctl member reconcile --allow-removal "$CLUSTER"
    """
    if more:
        raise Failure(f"unexpected argument {more[0]}: separate the members with commas", BAD_ARGUMENTS)
    request = ReconcileRequest(
        members=_members(listed), allow_removal=allow_removal, remove_only=remove_only, dry_run=dry_run
    )
    change_members(request, timeout)


def change_members(request: ReconcileRequest, timeout: float) -> None:
    """Repeat a request until no step remains, and print each step.

    Raises:
        ClientError: the request is refused for good.
        Failure: `timeout` seconds have passed; 0 means no limit.
    """
    if timeout < 0:
        raise Failure("--timeout must not be negative: 0 means no limit", BAD_ARGUMENTS)
    printer = session().printer("json", "protobuf", "simple")
    deadline = time.monotonic() + (timeout or math.inf)
    reported = ""
    with session().client() as client:
        for response, obstacle in _attempts(client, request):
            if response is not None:
                if request.dry_run and response.remaining:
                    lines = [f"would {_describe(step)}" for step in response.remaining]
                    printer.answer(response, *lines, *([f"would wait: {obstacle}"] if obstacle else []))
                    return
                lines = [_describe(response.done, done=True)] if response.HasField("done") else []
                if not response.remaining:
                    names = ", ".join(one.name for one in request.members)
                    among = "among " * request.remove_only
                    lines.append(f"the members of cluster {response.header.cluster_id:x} are {among}{names}")
                if lines:
                    printer.answer(response, *lines)
                    sys.stdout.flush()
                if not response.remaining:
                    return
            if time.monotonic() >= deadline:
                notes = tuple(f"not done: {_describe(step)}" for step in request.expected)
                reason = f": {obstacle}" if obstacle else ""
                raise Failure(f"--timeout has expired{reason}. Run the command again to continue", notes=notes)
            if obstacle and obstacle != reported:
                print(f"waiting: {obstacle}", file=sys.stderr)
            reported = obstacle


def _attempts(client: Client, request: ReconcileRequest) -> Iterator[tuple[ReconcileResponse | None, str]]:
    """Yield the response of each call, if there is one, and what the command has to wait for.

    Raises:
        ClientError: the request is refused for good.
        Failure: the server lacks the method.
    """
    try:
        for outcome in attempts(client, request):
            if isinstance(outcome, ClientError):
                failure = client_errors.failure(outcome)
                yield None, "; ".join((str(failure), *(() if isinstance(outcome, OutcomeUnknown) else failure.notes)))
            else:
                yield outcome, outcome.obstacle
    except ClientError as error:
        if error.code is Code.UNIMPLEMENTED:
            raise Failure("this command needs raftkv on all members: use `member add` and `member remove`") from error
        raise


def _members(text: str) -> list[Member]:
    """Parse the list. A member with several URLs is listed once for each. The server checks the URLs."""
    members: dict[str, Member] = {}
    for item in text.split(","):
        name, _, url = map(str.strip, item.partition("="))
        if not name or not url:
            raise Failure(f"{item!r} is not of the form NAME=http://HOST:PORT", BAD_ARGUMENTS)
        members.setdefault(name, Member(name=name)).peerURLs.append(url)
    return list(members.values())


def _describe(step: ReconcileStep, *, done: bool = False) -> str:
    member = step.member
    verb, past, place = _WORDS[step.action]
    who = f"{member.name or 'member'} ({member.ID:x})" if member.ID else member.name
    return f"{past if done else verb} {who}{place.format(','.join(member.peerURLs))}"
