"""cluster init, add, move, grant, renew, revoke, rotate-ca, sync and recover."""

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from functools import wraps
from pathlib import Path
from typing import Any

import click

from raftctl.cluster import access, comparison, recovery
from raftctl.cluster.directory import DEFAULT_PATH, Directory, create, opened
from raftctl.cluster.inventory import ROOT, Inventory
from raftctl.cluster.members import CONFIG, Address, checked_host, parse_members
from raftctl.cluster.survey import Survey, survey
from raftctl.commands.reconcile import change_members, time_limit
from raftctl.failure import BAD_ARGUMENTS, Failure, warn
from raftctl.flags import CommandGroup, switch
from raftctl.session import session
from raftkv.client.internal import KEY
from raftkv.pb.members_pb2 import ReconcileRequest
from raftkv.protocol.urls import is_loopback
from raftkv.system import quoting
from raftkv.transport.http.certificates import in_days

_COPY_ALL = "Copy the folders of all members and users to their machines. Members need no restart."
_COPY_OTHERS = "Also copy the folders of the users, and of the other members, which need the new list for a restore."


def _directory(command: Callable[..., None]) -> Callable[..., None]:
    """Add --dir, and make the session act as root of that cluster. The environment may name another one."""

    @wraps(command)
    def confined(*words: str, **flags: Any) -> None:
        session().confine(flags["path"] / "users" / ROOT)
        command(*words, **flags)

    kind, text = click.Path(file_okay=False, path_type=Path), "Directory with the CAs and all folders."
    option = click.option("--dir", "path", type=kind, default=DEFAULT_PATH, show_default=True, metavar="DIR", help=text)
    return option(confined)


_skip = click.option(
    "--skip",
    metavar="NAME,…",
    default="",
    callback=lambda _context, _parameter, text: [name.strip() for name in text.split(",") if name.strip()],
    help="Members that are neither asked nor checked.",
)

cluster = CommandGroup(
    "cluster",
    help="""Prepare a secure cluster, and manage its certificates.

    These commands write folders, which you copy to the machines of the members and applications. The keys of the CAs
    stay in DIR/ca. Each command first compares DIR with the members that answer, and refuses an older copy of it.

    DIR alone names the cluster. Other certificates, and the variables for endpoints and logins, are ignored.
    --endpoints may name forwarded ports.

    \b
    Examples:
      raftctl cluster init a=10.0.0.1,b=10.0.0.2,c=10.0.0.3
      raftctl cluster grant shop --prefix /shop/
      raftctl cluster renew
    """,
)


@cluster.command("init", arguments="NAME=HOST[:PORT],…")
@_directory
@click.option("--data-dir", metavar="PATH", default="", help="Absolute path; each member keeps its data in PATH/NAME.")
@click.option("--san", multiple=True, metavar="HOST", help="Further host in all members' certificates; repeatable.")
def init(listed: str, *, path: Path, data_dir: str, san: tuple[str, ...]) -> None:
    """Write a folder for each member, and root's credentials.

    Members use mutual TLS on both ports, each with its own CA. PORT is the client port, and the peer port is the next
    one. It is 2379, or 2389 and so on for further members on the same host. DIR must be new or empty.

    Without --data-dir, members keep their data in /var/lib/raftkv, or in DIR-data if they all run on loopback.

    \b
    Examples:
      raftctl cluster init a=10.0.0.1,b=10.0.0.2,c=10.0.0.3
      raftctl cluster init a=localhost,b=localhost,c=localhost --dir demo
    """
    members = parse_members(listed, {})
    if not data_dir and all(is_loopback(address.host) for address in members.values()):
        data_dir = f"{os.path.abspath(path)}-data"
    # A path of the members' system need not be absolute on this one.
    if data_dir and not (os.path.isabs(data_dir) or data_dir.startswith("/")):
        raise Failure(f"--data-dir {data_dir} is relative: give an absolute path, such as /srv/raftkv", BAD_ARGUMENTS)
    if data_dir and Path(data_dir).resolve().is_relative_to(path.resolve()):
        raise Failure(f"--data-dir {data_dir} is in {path}, which gets copied: choose another", BAD_ARGUMENTS)
    inventory = Inventory(founders=list(members), data_parent=data_dir, shared_hosts=[*map(checked_host, san)])
    inventory.add_members(members)
    directory = create(path, inventory)
    _print_start(directory, list(members))
    listing = quoting.command("raftctl", "--credentials", directory.folder(ROOT), "member", "list")
    print("When all members run:", f"  {listing}", sep="\n")
    print(f"Keep {path / 'ca'} private, and back it up. The certificates expire on {directory.expiry(ROOT)}.")


@cluster.command("add", arguments="NAME=HOST[:PORT],…")
@_directory
@switch("--folder-only", help="Only write the folders. Repeat the command without this flag to add the member.")
@time_limit
def add(listed: str, *, path: Path, folder_only: bool, timeout: float) -> None:
    """Write a new member's folder, and add it to the cluster.

    The command waits while you copy the folder and start the member, which votes only once it has caught up. It is safe
    to interrupt and to repeat. If the name is that of a removed member, its old keys are revoked.

    \b
    Examples:
      raftctl cluster add d=10.0.0.4,e=10.0.0.5
      raftctl cluster add d=10.0.0.4 --folder-only
    """
    with _compared(path) as (directory, found):
        directory.check_can_certify_members()
        inventory = directory.inventory
        new = parse_members(listed, inventory.members, movable=inventory.removed, command=directory.command)
        # A lost machine may still have the keys, and nothing would show that once the name is in use again.
        for name in [name for name in new if name in inventory.removed]:
            _report_new_keys(directory, directory.revoke(name, replace=False))
            print(f"{name} gets new keys. Copy the folders of all members: until then, they accept its old ones.")
        inventory.add_members(new)
        _write(directory)
    if to_start := [name for name in new if not comparison.has_folder(directory, name, found.answers.get(name))]:
        _print_start(directory, to_start)
        print("If the other members have a raftkv.local.yaml or raftkv.env, copy it too, before the start.")
        print(_COPY_OTHERS)
    if not folder_only:
        _place(directory, new, timeout)


@cluster.command("move", arguments="NAME=HOST[:PORT]")
@_directory
@switch("--folder-only", help="Only write the folders. Repeat the command without this flag to move the member.")
@time_limit
def move(listed: str, *, path: Path, folder_only: bool, timeout: float) -> None:
    """Move a member to another address.

    The command writes the member's folder for that address. It then waits while you stop the member, and start it there
    with its data directory and the new folder. It is safe to interrupt and to repeat.

    \b
    Example:
      raftctl cluster move c=10.0.0.9
    """
    if "," in listed:
        raise Failure("move one member at a time, so that the others keep a quorum", BAD_ARGUMENTS)
    with _compared(path) as (directory, _):
        directory.check_can_certify_members()
        moved = parse_members(listed, directory.inventory.members, movable=directory.inventory.members)
        ((name, address),) = moved.items()
        directory.inventory.move(name, address)
        directory.check_unedited(name)
        _write(directory)
    print(f"Stop {name}, and only then copy its data directory to {address.host}.")
    _print_start(directory, [name])
    print(_COPY_OTHERS)
    if not folder_only:
        _place(directory, moved, timeout)


def _place(directory: Directory, members: dict[str, Address], timeout: float) -> None:
    """Wait until the cluster has these members at these addresses, and leave its other members as they are."""
    with session().client() as client:
        present = client.admin.members(linearizable=True)
    urls = {address.peer_url for address in members.values()}
    request = ReconcileRequest()
    for one in present:
        if urls.isdisjoint(one.peer_urls) and not (one.name in members and one.name in directory.inventory.moving):
            request.members.add(name=one.name or f"{one.id:x}", peerURLs=one.peer_urls)
    for name, address in members.items():
        request.members.add(name=name, peerURLs=[address.peer_url])
    change_members(request, timeout)
    # Record that they have arrived, so that later commands notice a removal or another move.
    with _compared(directory.path) as (directory, _):
        _write(directory)


@cluster.command("grant", arguments="NAME")
@_directory
@click.option("--prefix", "prefixes", multiple=True, metavar="PREFIX", help="Prefix of its keys; repeatable.")
@switch("--read-only", help="Let it only read and watch these keys.")
@switch("--root", help="Give it the role root instead, which an administrator or a Kubernetes API server needs.")
def grant(name: str, *, path: Path, prefixes: tuple[str, ...], read_only: bool, root: bool) -> None:
    """Give an application a user, a role and credentials.

    The cluster must run. The command enables authentication, without which members from these folders serve no
    application. Repeating the command adds prefixes, and keeps the credentials. It sets the access to the given
    prefixes, and names each further right that the user has.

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
    with _compared(path) as (directory, found):
        if not (directory.folder(ROOT) / KEY).exists():
            # A restored backup may have only the CAs.
            _write(directory)
        if is_new := name not in directory.inventory.users:
            directory.inventory.add_user(name)
        with session().client() as client:
            if is_new:
                access.check_no_other_access(client, name, role, permissions)
            fails_closed = bool(found.reports) and all(one.fail_closed for one in found.reports.values())
            if access.require_authentication(client, fails_closed=fails_closed):
                print("Enabled authentication.")
            access.grant(client, name, role, permissions)
            _write(directory)
            print(f"The credentials of {name} are in {directory.folder(name)}.", flush=True)
            for right in access.other_access(client, name, role, permissions):
                warn(right)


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
    with _compared(path) as (directory, found):
        directory.check_can_certify_members()
        directory.renew()
        _write(directory)
    _warn_of_users_without_folders(directory, found)
    print(f"The new certificates expire on {directory.expiry(ROOT)}.", _COPY_ALL, sep="\n")


def _complete_name(context: click.Context, parameter: click.Parameter, begun: str) -> list[str]:
    try:
        with opened(context.params.get("path") or DEFAULT_PATH) as directory:
            return [name for name in directory.inventory.names if name.startswith(begun)]
    except Failure:
        return []


@cluster.command("revoke", arguments=None)
@click.argument("name", shell_complete=_complete_name)
@_directory
@switch("--replace", help="Give it new keys and certificates.")
@_skip
def revoke(*, name: str, path: Path, replace: bool, skip: list[str]) -> None:
    """Revoke all certificates of a user or member.

    That includes those that another copy of DIR has renewed. It takes effect on each member when it gets its updated
    folder, and no member need be reachable. The old keys are moved to DIR/retired. The cluster's own lists of users and
    members do not change.

    \b
    Examples:
      raftctl cluster revoke shop --replace
      raftctl cluster revoke d
    """
    # A stolen member must not be able to prevent its revocation.
    with _compared(path, skip, distrusted=name) as (directory, found):
        inventory = directory.inventory
        if name not in inventory.names and name in found.users:
            inventory.add_user(name)
        if name not in inventory.names:
            choices = ", ".join(inventory.names)
            remedy = f"choose from {choices}. A user from another copy can be named while the cluster has a quorum"
            raise Failure(f"{path} has no member or user {name}: {remedy}", BAD_ARGUMENTS)
        if replace and name in inventory.members:
            directory.check_can_certify_members()
        _report_new_keys(directory, [one for one in directory.revoke(name, replace=replace) if one != name])
    if not found.reports:
        warn(
            f"this covers the certificates that other copies of {path} have renewed, but not those that they have "
            f"issued after revoking {name} themselves. Run `{directory.command('sync')}` when a member answers"
        )
    for member in found.members or ():
        if member.name == name and not replace:
            remove = session().command(f"raftctl member remove {member.id:x}")
            warn(f"{name} is still a member: remove it with `{remove}`")
    if replace:
        print(f"The new keys of {name} are in {directory.folder(name)}.")
    print(f"Copy the folders of all members to their machines. Until then, they accept the old certificates of {name}.")


@cluster.command("rotate-ca", arguments=None)
@click.argument("step", type=click.Choice(["start", "switch", "finish"]))
@_directory
@_skip
def rotate_ca(*, step: str, path: Path, skip: list[str]) -> None:
    """Replace both CAs, in three steps.

    `start` creates new CAs, which are trusted beside the old ones. `switch` issues all certificates from them. `finish`
    ends the trust in the old CAs. Copy all folders to their machines after each step, and the cluster keeps serving.

    A step is refused until every member reports that it has the previous one. A member in --skip may be cut off until
    it gets its folder.

    \b
    Examples:
      raftctl cluster rotate-ca start
      raftctl cluster rotate-ca switch
      raftctl cluster rotate-ca finish --skip c
    """
    with _compared(path, skip) as (directory, found):
        inventory = directory.inventory
        last, following = _rotation_steps(inventory)
        if step == last:
            print(f"There is nothing to {step}.")
        elif step != following:
            raise Failure(
                f"the next step is `{directory.command(f'rotate-ca {following}')}`, not {step}", BAD_ARGUMENTS
            )
        else:
            _check_previous_step(directory, found, skip, step)
            if step == "start":
                directory.add_authorities()
            elif step == "switch":
                inventory.signing = inventory.trusted[-1]
            else:
                inventory.trusted = [inventory.signing]
        _write(directory)
    _warn_of_users_without_folders(directory, found)
    print(_COPY_ALL)
    if step != "finish":
        print("Restart the applications that read their credentials only once.")
        _, next_step = _rotation_steps(inventory)
        print(f"Only then run `{directory.command(f'rotate-ca {next_step}')}`.")


def _check_previous_step(directory: Directory, found: Survey, skipped: list[str], step: str) -> None:
    signer = directory.authority("client", directory.inventory.signing)
    if signer and signer.not_valid_after_utc <= in_days(0):
        # No member can prove anything, and no handshake that a step could break still works.
        return
    names = [name for name in directory.inventory.current if name not in skipped]
    behind = [name for name in names if not comparison.has_step(directory, found.answers.get(name))]
    if behind:
        causes = (
            f"{name} has an older folder, or an expired certificate" if name in found.answers else f"{name} is silent"
            for name in behind
        )
        override = directory.command(quoting.command("rotate-ca", step, "--skip", ",".join([*skipped, *behind])))
        raise Failure(
            f"not every member is known to have the previous step ({'; '.join(causes)}): copy their folders, start "
            f"them, and repeat this command. To go on without them, run `{override}`"
        )


@cluster.command("sync")
@_directory
def sync(*, path: Path) -> None:
    """Update DIR from the members, and name those with an older folder.

    DIR gets the revocations, the steps of `rotate-ca` and the list of members that the cluster has. Run this in an
    older copy or a restored backup. A member or user whose certificate turns out to be revoked gets a new key.

    \b
    Example:
      raftctl cluster sync
    """
    with opened(path) as directory:
        inventory, found = directory.inventory, survey(directory)
        comparison.catch_up(directory, found)
        _follow(directory, found, ())
        _warn_of_removed_members(directory)
        gone = list(filter(directory.is_revoked, inventory.removed))
        _report_new_keys(directory, directory.retire(gone))
        behind = [one for one in inventory.current if not comparison.has_folder(directory, one, found.answers.get(one))]
        for name in inventory.current:
            if name in found.answers:
                state = "an older folder" if name in behind else "the certificates, CAs and revocations of its folder"
                print(f"{name} has {state}.")
    _warn_of_users_without_folders(directory, found)
    if behind:
        print(_COPY_ALL)
    else:
        print("Members need a copy only if the list of members has changed. The users' folders were not checked.")


@cluster.command("recover", arguments="FOLDER")
@_directory
def recover(folder: str, *, path: Path) -> None:
    """Replace a lost DIR, given the current folder of one member.

    The keys of the CAs are lost with DIR, so this does what `rotate-ca start` does. Copy the new folders over the old
    ones, whose keys stay in use until `rotate-ca switch`. The cluster keeps serving.

    \b
    Example:
      raftctl cluster recover from-machine-a
    """
    directory = recovery.recover(path, Path(folder))
    print("The members keep their data in these directories. Correct a wrong one in raftkv.local.yaml on its machine.")
    for name, data_dir in directory.inventory.data_dirs.items():
        print(f"  {name}: {data_dir}")
    print("Copy each member's folder over its old one, and delete nothing there. Members need no restart.")
    print(f"Run `{directory.command('grant')}` again for each application, and copy its folder.")
    print(f"Only then run `{directory.command('rotate-ca switch')}`.")


@contextlib.contextmanager
def _compared(path: Path, skipped: Sequence[str] = (), distrusted: str = "") -> Iterator[tuple[Directory, Survey]]:
    """Open the directory, compare it with all members but `skipped` and `distrusted`, and follow the cluster's list.

    Raises:
        Failure: the directory is older than the cluster, or cannot be used.
    """
    with opened(path) as directory:
        if unknown := [name for name in skipped if name not in directory.inventory.members]:
            choices = ", ".join(directory.inventory.members)
            raise Failure(f"--skip: there is no member {unknown[0]}: choose from {choices}", BAD_ARGUMENTS)
        found = survey(directory, [*skipped, distrusted])
        comparison.check_current(directory, found)
        _follow(directory, found, [*skipped, distrusted])
        yield directory, found
        _warn_of_removed_members(directory, [*skipped, distrusted])


def _follow(directory: Directory, found: Survey, skipped: Sequence[str]) -> None:
    """Follow the cluster's list of members and its renewals, and name the members that have not reported."""
    if comparison.was_renewed_elsewhere(directory, found):
        directory.renew()
    if found.members is not None:
        comparison.follow_members(directory, found.members)
    members = directory.inventory.current
    if silent := [name for name in members if name not in found.reports and name not in skipped]:
        warn(f"no report from {', '.join(silent)}, so {directory.path} may lack what only they know")
    for name in silent:
        if members[name].client_url in found.strangers:
            warn(f"a member of another cluster answers at the address of {name}. Do not copy this folder over its own")


def _warn_of_removed_members(directory: Directory, skipped: Sequence[str] = ()) -> None:
    for name in directory.inventory.removed:
        if name not in skipped and not directory.is_revoked(name):
            revoke = directory.command(quoting.command("revoke", name))
            warn(f"{name} was removed, but its certificates are valid: run `{revoke}`")


def _write(directory: Directory) -> None:
    _report_new_keys(directory, directory.write())


def _report_new_keys(directory: Directory, names: list[str]) -> None:
    if names:
        print(
            f"These have new keys, because theirs were revoked or missing: {', '.join(names)}. If one of them should "
            f"have no access, run `{directory.command('revoke NAME')}` instead of copying its folder."
        )


def _warn_of_users_without_folders(directory: Directory, found: Survey) -> None:
    inventory = directory.inventory
    if names := [name for name in found.users if name not in inventory.users and not inventory.was_revoked(name)]:
        warn(
            f"these users have no folder here: {', '.join(names)}. For those that use a certificate, run "
            f"`{directory.command('grant')}` again, and copy their folders"
        )


def _rotation_steps(inventory: Inventory) -> tuple[str, str]:
    """Return the last step of `rotate-ca`, and the next one."""
    if len(inventory.trusted) == 1:
        return "finish", "start"
    return ("switch", "finish") if inventory.signing == inventory.trusted[-1] else ("start", "switch")


def _print_start(directory: Directory, names: list[str]) -> None:
    print("Copy each member's folder to its host, and start it there:")
    for name in names:
        command = quoting.command("raftkv", "--config-file", directory.folder(name) / CONFIG)
        url, data_dir = directory.inventory.members[name].client_url, directory.inventory.data_dirs[name]
        print(f"  {command}  # {url}, data in {quoting.command(data_dir)}", flush=True)
