"""member list, add, remove, update, promote. `reconcile` has its own module."""

import sys
from collections.abc import Callable
from functools import partial
from urllib.parse import urlsplit

import click
from google.protobuf.message import Message

from raftctl import golang
from raftctl.commands.kv import is_serializable
from raftctl.commands.reconcile import reconcile
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import CommandGroup, switch
from raftctl.session import MESSAGE_FORMATS, check_text, session
from raftkv.client import Client, rpcs
from raftkv.client.rpcs import Rpc
from raftkv.pb import rpc_pb2
from raftkv.system import quoting

CHANGE_FORMATS = ("json", "protobuf", "simple")
_SCHEMES = ("http", "https", "unix", "unixs")

member = CommandGroup(
    "member",
    help="""List, add, promote, update and remove members.

    \b
    Examples:
      raftctl member list
      raftctl member add n4 --peer-urls http://10.0.0.4:2380 --learner
      raftctl member reconcile n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380
    """,
)
member.add_command(reconcile)


@member.command("list")
@click.option("--consistency", default="l", show_default=True, metavar="l|s", help="Linearizable or serializable.")
def member_list(*_: str, consistency: str) -> None:
    """Print the members of the cluster.

    The columns are ID, state, name, peer URLs, client URLs and whether the member is a learner.

    \b
    Example:
      raftctl member list -w table
    """
    linearizable = not is_serializable(consistency)
    printer = session().printer(*MESSAGE_FORMATS, "table")
    with session().client() as client:
        rpc = rpcs.LINEARIZABLE_MEMBER_LIST if linearizable else rpcs.MEMBER_LIST
        response = client.call(rpc, rpc_pb2.MemberListRequest(linearizable=linearizable))
    rows = [
        (
            f"{one.ID:x}",
            "started" if one.name else "unstarted",
            one.name,
            ",".join(one.peerURLs),
            ",".join(one.clientURLs),
            str(one.isLearner).lower(),
        )
        for one in response.members
    ]
    printer.table(("ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"), rows, response)


@member.command("add", arguments="NAME")
@click.option("--peer-urls", default="", metavar="URL,…", help="URLs at which the other members reach it.")
@switch("--learner", help="Add it as a learner, which does not vote.")
def member_add(name: str, *more: str, peer_urls: str, learner: bool) -> None:
    """Add a member to the cluster.

    Then start the member with the printed settings. Add it as a learner first: until it is promoted, the quorum does
    not depend on it.

    \b
    Example:
      raftctl member add n4 --peer-urls http://10.0.0.4:2380 --learner
    """
    if more:
        hint = f": did you mean --peer-urls {quoting.command(more[0])}?" if more[0].startswith("http") else ""
        raise Failure(f"unexpected argument {more[0]}{hint}", BAD_ARGUMENTS)
    check_text("NAME", "NAME", name)
    urls = _urls(peer_urls)
    printer = session().printer(*CHANGE_FORMATS)
    with session().client() as client:
        response = client.call(rpcs.MEMBER_ADD, rpc_pb2.MemberAddRequest(peerURLs=urls, isLearner=learner))
    added = response.member
    members = [f"{name if one.ID == added.ID else one.name}={url}" for one in response.members for url in one.peerURLs]
    cluster = ",".join(members)
    printer.answer(
        response,
        f"Member {added.ID:16x} added {'as learner ' * added.isLearner}to cluster {response.header.cluster_id:16x}",
        "",
        _variable("ETCD_NAME", name),
        _variable("ETCD_INITIAL_CLUSTER", cluster),
        _variable("ETCD_INITIAL_ADVERTISE_PEER_URLS", peer_urls),
        'ETCD_INITIAL_CLUSTER_STATE="existing"',
    )
    if session().form == "simple":
        own = ("--name", name, "--initial-advertise-peer-urls", peer_urls)
        command = quoting.command("raftkv", *own, "--initial-cluster-state", "existing", "--initial-cluster", cluster)
        print(f"start it with: {command}", file=sys.stderr)


def _variable(name: str, value: str) -> str:
    """Return an assignment with Go's quotes, as etcdctl does. From a terminal, it may be pasted into a shell."""
    quoted = golang.quote(golang.raw(value))
    is_interpreted = sys.stdout.isatty() and any(one in quoted for one in "$`!\\")
    return f"{name}={quoting.command(value) if is_interpreted else quoted}"


@member.command("remove", arguments="MEMBER")
def member_remove(member: str) -> None:
    """Remove a member from the cluster.

    MEMBER is its name, or its ID in hexadecimal. The member shuts down and cannot rejoin with its old data.

    \b
    Examples:
      raftctl member remove n4
      raftctl member remove 8211f1d0f64f3269
    """
    _change(rpcs.MEMBER_REMOVE, rpc_pb2.MemberRemoveRequest, member, "removed from")


@member.command("update", arguments="MEMBER")
@click.option("--peer-urls", default="", metavar="URL,…", help="New URLs at which the other members reach it.")
def member_update(member: str, *, peer_urls: str) -> None:
    """Change the peer URLs of a member.

    MEMBER is its name, or its ID in hexadecimal. Restart the member so that it listens on the new URLs.

    \b
    Examples:
      raftctl member update n4 --peer-urls http://10.0.0.9:2380
      raftctl member update 8211f1d0f64f3269 --peer-urls http://10.0.0.9:2380
    """
    _change(rpcs.MEMBER_UPDATE, partial(rpc_pb2.MemberUpdateRequest, peerURLs=_urls(peer_urls)), member, "updated in")


@member.command("promote", arguments="MEMBER")
def member_promote(member: str) -> None:
    """Promote a learner to a voting member.

    MEMBER is its name, or its ID in hexadecimal. The learner must have caught up with the leader.

    \b
    Examples:
      raftctl member promote n4
      raftctl member promote 8211f1d0f64f3269
    """
    _change(rpcs.MEMBER_PROMOTE, rpc_pb2.MemberPromoteRequest, member, "promoted in")


def _change[Q: Message, C: (rpc_pb2.MemberRemoveResponse, rpc_pb2.MemberUpdateResponse, rpc_pb2.MemberPromoteResponse)](
    rpc: Rpc[Q, C], request: Callable[..., Q], member: str, what: str
) -> None:
    """Send the `request` for a member's `ID`, and print the response."""
    printer = session().printer(*CHANGE_FORMATS)
    with session().client() as client:
        wanted = member_id(client, member)
        response = client.call(rpc, request(ID=wanted))
    printer.answer(response, f"Member {wanted:16x} {what} cluster {response.header.cluster_id:16x}")


def member_id(client: Client, text: str) -> int:
    """Return the ID of the member that has this name or hexadecimal ID. An unknown ID is left to the server to refuse.

    Raises:
        Failure: the text fits several members, or is neither a name nor a number.
        ClientError: the members cannot be listed.
    """
    try:
        number = golang.parse_uint(text, 16)
    except ValueError:
        number = None
    # A local list will do, because IDs are not reused. A member that has not started has no name yet.
    members = client.call(rpcs.MEMBER_LIST, rpc_pb2.MemberListRequest()).members
    found = [one for one in members if number == one.ID or (text and one.name == text)]
    shown = golang.quote(golang.raw(text))
    if len(found) > 1:
        # A leading zero makes an ID differ from the name that looks like it.
        choices = (
            f"{'0' * (number == one.ID)}{one.ID:x} for the member with that {'ID' if number == one.ID else 'name'}"
            for one in found
        )
        raise Failure(f"{shown} fits {len(found)} members: write {', or '.join(choices)}", BAD_ARGUMENTS)
    if found:
        return found[0].ID
    if number is None:
        raise Failure(f"no member has the name or ID {shown}: `raftctl member list` prints them", BAD_ARGUMENTS)
    return number


def _urls(text: str) -> list[str]:
    """Parse --peer-urls, and check them as etcdctl does."""
    if not text:
        raise Failure("--peer-urls is required: give the URLs at which the other members reach it", BAD_ARGUMENTS)
    urls = text.split(",")
    for url in urls:
        try:
            parts = urlsplit(url)
        except ValueError as error:
            raise Failure(f"--peer-urls {url}: write http://host:port, with brackets only for IPv6") from error
        if parts.scheme not in _SCHEMES:
            raise Failure(f"--peer-urls {url}: the URL must begin with http://, https://, unix:// or unixs://")
        if parts.scheme.startswith("http") and not parts.netloc.rpartition(":")[2].isdigit():
            raise Failure(f"--peer-urls {url}: the port is missing")
        if parts.scheme.startswith("http") and parts.path:
            raise Failure(f"--peer-urls {url}: the URL must not contain a path")
    return urls
