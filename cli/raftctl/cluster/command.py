"""cluster init, add, grant, renew, revoke and rotate-ca."""

import shlex
from pathlib import Path

import click

from raftctl.cluster import access
from raftctl.cluster.directory import Directory, create, opened
from raftctl.cluster.inventory import ROOT, Inventory
from raftctl.cluster.members import CONFIG, checked_host, parse_members
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import CommandGroup, switch
from raftctl.reconcile import change_members, time_limit
from raftctl.session import session
from raftkv.client import Client
from raftkv.pb.members_pb2 import ReconcileRequest

DEFAULT_DIRECTORY = Path("raftkv-cluster")
_COPY_ALL = "Copy the folders of all members and users to their machines. Members need no restart."

_directory = click.option(
    "--dir",
    "path",
    type=click.Path(file_okay=False, path_type=Path),
    default=DEFAULT_DIRECTORY,
    show_default=True,
    metavar="DIR",
    help="Directory with the CAs and all folders.",
)

cluster = CommandGroup(
    "cluster",
    help="""Prepare a secure cluster, and manage its certificates.

    These commands write folders, which you copy to the machines of the members and applications. The keys of the CAs
    stay in DIR/ca.

    \b
    Examples:
      raftctl cluster init a=10.0.0.1,b=10.0.0.2,c=10.0.0.3
      raftctl cluster grant shop --prefix /shop/
      raftctl cluster renew
    """,
)


@cluster.command("init", arguments="NAME=HOST[:PORT],…")
@_directory
@click.option("--san", multiple=True, metavar="HOST", help="Further host in all members' certificates; repeatable.")
def init(listed: str, *, path: Path, san: tuple[str, ...]) -> None:
    """Write a folder for each member, and root's credentials.

    Members use mutual TLS on both ports, each with its own CA. PORT is the client port, and the peer port is the next
    one. It is 2379, or 2389 and so on for further members on the same host. DIR must be new or empty.

    \b
    Examples:
      raftctl cluster init a=10.0.0.1,b=10.0.0.2,c=10.0.0.3
      raftctl cluster init a=localhost,b=localhost,c=localhost --dir demo
    """
    members = parse_members(listed, {})
    inventory = Inventory(founders=list(members), shared_hosts=[checked_host(host) for host in san])
    inventory.add_members(members)
    directory = create(path, inventory)
    _print_start(directory, list(members))
    print(f"When all members run:\n  raftctl --credentials {_quoted(directory.folder(ROOT))} member list")
    print(f"Keep {path / 'ca'} private, and back it up. The certificates expire on {directory.expiry(ROOT)}.")


@cluster.command("add", arguments="NAME=HOST[:PORT],…")
@_directory
@switch("--folder-only", help="Only write the folder. Repeat the command without this flag to add the member.")
@time_limit
def add(listed: str, *, path: Path, folder_only: bool, timeout: float) -> None:
    """Write a new member's folder, and add it to the cluster.

    The command waits while you copy the folder and start the member, which votes only once it has caught up. It is safe
    to interrupt and to repeat.

    \b
    Examples:
      raftctl cluster add d=10.0.0.4,e=10.0.0.5
      raftctl cluster add d=10.0.0.4 --folder-only
    """
    with opened(path) as directory:
        new = parse_members(listed, directory.inventory.members)
        directory.inventory.add_members(new)
        directory.write()
    _print_start(directory, list(new))
    if folder_only:
        return
    with _as_root(directory) as client:
        # The cluster knows best: its members may have been changed without these commands.
        present = client.admin.members(linearizable=True)
    urls = {address.peer_url for address in new.values()}
    request = ReconcileRequest()
    for one in present:
        if urls.isdisjoint(one.peer_urls):
            request.members.add(name=one.name or f"{one.id:x}", peerURLs=one.peer_urls)
    for name, address in new.items():
        request.members.add(name=name, peerURLs=[address.peer_url])
    change_members(request, timeout)


@cluster.command("grant", arguments="NAME")
@_directory
@click.option("--prefix", "prefixes", multiple=True, metavar="PREFIX", help="Prefix of its keys; repeatable.")
@switch("--read-only", help="Let it only read and watch these keys.")
@switch("--root", help="Give it the role root instead, which an administrator or a Kubernetes API server needs.")
def grant(name: str, *, path: Path, prefixes: tuple[str, ...], read_only: bool, root: bool) -> None:
    """Give an application a user, a role and credentials.

    The cluster must run, with authentication enabled. If it has no keys yet, the command enables authentication.
    Repeating the command adds prefixes, and keeps the credentials.

    \b
    Examples:
      raftctl cluster grant shop --prefix /shop/
      raftctl cluster grant reports --prefix /shop/ --read-only
    """
    if root == bool(prefixes) or not all(prefixes) or (root and read_only):
        raise Failure("give either a --prefix that is not empty, such as /shop/, or only --root", BAD_ARGUMENTS)
    if name == ROOT and not root:
        raise Failure("root cannot be restricted to a prefix: choose another name", BAD_ARGUMENTS)
    role = ROOT if root else name
    permissions = [access.to_prefix(prefix, read_only=read_only) for prefix in prefixes]
    with opened(path) as directory, _as_root(directory) as client:
        if name not in directory.inventory.users:
            directory.inventory.add_user(name)
            access.check_no_other_access(client, name, role, permissions)
        if access.require_authentication(client):
            print("Enabled authentication.")
        access.grant(client, name, role, permissions)
        directory.write()
    print(f"The credentials of {name} are in {directory.folder(name)}.")


@cluster.command("renew")
@_directory
def renew(*, path: Path) -> None:
    """Renew the certificates of all members and users.

    They last a year, or until their CA expires. The keys stay the same, and the old certificates stay valid. The
    cluster need not run, so this also works after they have expired.

    \b
    Example:
      raftctl cluster renew
    """
    with opened(path) as directory:
        directory.write(renew=True)
    print(f"The new certificates expire on {directory.expiry(ROOT)}.\n{_COPY_ALL}")


def _complete_name(context: click.Context, parameter: click.Parameter, begun: str) -> list[str]:
    try:
        with opened(context.params.get("path") or DEFAULT_DIRECTORY) as directory:
            return [name for name in directory.inventory.names if name.startswith(begun)]
    except Failure:
        return []


@cluster.command("revoke", arguments=None)
@click.argument("name", shell_complete=_complete_name)
@_directory
@switch("--replace", help="Give it new keys and certificates.")
def revoke(*, name: str, path: Path, replace: bool) -> None:
    """Revoke all certificates of a user or member.

    This takes effect on each member when it gets its updated folder. The old keys are moved to DIR/retired. The
    cluster's own lists of users and members do not change.

    \b
    Examples:
      raftctl cluster revoke shop --replace
      raftctl cluster revoke d
    """
    with opened(path) as directory:
        if name not in (names := directory.inventory.names):
            raise Failure(f"{path} has no member or user {name}: choose from {', '.join(names)}", BAD_ARGUMENTS)
        directory.revoke(name, replace=replace)
    if replace:
        print(f"The new keys of {name} are in {directory.folder(name)}.")
    print(f"Copy the folders of all members to their machines. Until then, they accept the old certificates of {name}.")


@cluster.command("rotate-ca", arguments=None)
@click.argument("step", type=click.Choice(["start", "switch", "finish"]))
@_directory
def rotate_ca(*, step: str, path: Path) -> None:
    """Replace both CAs, in three steps.

    `start` creates new CAs, which are trusted beside the old ones. `switch` issues all certificates from them. `finish`
    ends the trust in the old CAs. Copy all folders to their machines after each step, and the cluster keeps serving.

    \b
    Examples:
      raftctl cluster rotate-ca start
      raftctl cluster rotate-ca switch
      raftctl cluster rotate-ca finish
    """
    with opened(path) as directory:
        inventory = directory.inventory
        last, following = _rotation_steps(inventory)
        if step == last:
            print(f"There is nothing to {step}.")
        elif step != following:
            raise Failure(f"the next step is `raftctl cluster rotate-ca {following}`, not {step}", BAD_ARGUMENTS)
        elif step == "start":
            directory.add_authorities()
        elif step == "switch":
            inventory.signing = inventory.trusted[-1]
        else:
            inventory.trusted = [inventory.signing]
        directory.write()
    print(_COPY_ALL)
    if step != "finish":
        print("Restart the applications that read their credentials only once.")
        print(f"Only then run `raftctl cluster rotate-ca {_rotation_steps(inventory)[1]}`.")


def _rotation_steps(inventory: Inventory) -> tuple[str, str]:
    """Return the last step of `rotate-ca`, and the next one."""
    if len(inventory.trusted) == 1:
        return "finish", "start"
    return ("switch", "finish") if inventory.signing == inventory.trusted[-1] else ("start", "switch")


def _as_root(directory: Directory) -> Client:
    """Make the session use root's credentials in the directory. Those in the environment may be another cluster's."""
    session().give("credentials", str(directory.folder(ROOT)))
    return session().client()


def _print_start(directory: Directory, names: list[str]) -> None:
    print("Copy each member's folder to its host, and start it there:")
    for name in names:
        command = f"raftkv --config-file {_quoted(directory.folder(name) / CONFIG)}"
        print(f"  {command}  # {directory.inventory.members[name].client_url}", flush=True)


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))
