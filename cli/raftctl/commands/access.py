"""auth, user, role: authentication and permissions."""

import contextlib
from collections.abc import Iterator

import click
from google.protobuf.message import Message

from raftctl.commands.kv import key_range
from raftctl.failure import BAD_ARGUMENTS, Failure
from raftctl.flags import CommandGroup, switch
from raftctl.golang import raw
from raftctl.passwords import ask_password, read_password
from raftctl.printers import shown, write_line
from raftctl.session import session
from raftctl.startup import when_ready
from raftkv import errors
from raftkv.client import rpcs
from raftkv.client.rpcs import Rpc
from raftkv.pb import rpc_pb2
from raftkv.pb.auth_pb2 import Permission
from raftkv.protocol.prefix import prefix_end

KINDS = {"read": Permission.READ, "write": Permission.WRITE, "readwrite": Permission.READWRITE}
WITHOUT_FIELDS = ("json", "protobuf", "simple")
"""Output formats in which etcdctl prints users and the authentication status."""

auth = CommandGroup(
    "auth",
    help="""Enable, disable or show authentication.

    \b
    Examples:
      raftctl user add root
      raftctl auth enable
      raftctl auth status
    """,
)
user = CommandGroup(
    "user",
    help="""Manage users and their roles.

    \b
    Examples:
      raftctl user add ann
      raftctl user grant-role ann readers
      raftctl user get ann --detail
    """,
)
role = CommandGroup(
    "role",
    help="""Manage roles and their permissions.

    \b
    Examples:
      raftctl role add readers
      raftctl role grant-permission readers read /registry/ --prefix
      raftctl role get readers
    """,
)


def _call[Q: Message, A: Message](rpc: Rpc[Q, A], request: Q) -> A:
    """Call an RPC of the Auth service, and return the raw response, because output formats print its header."""
    with session().client() as client:
        return when_ready(lambda: client.call(rpc, request))


def _change[Q: Message, A: Message](rpc: Rpc[Q, A], request: Q, text: str) -> None:
    """Call an RPC of the Auth service, and print its response, or `text` in the simple format."""
    session().printer().answer(_call(rpc, request), text)


@auth.command("enable")
def enable() -> None:
    """Enable authentication.

    Every request then needs a user and a password. The user root must exist, and is granted the role root.

    \b
    Example:
      raftctl auth enable
    """
    with session().client() as client:
        try:
            client.auth.enable()
        except errors.RootRoleNotExist:
            # Like etcdctl, create the role root and grant it to the user root.
            with contextlib.suppress(errors.RoleAlreadyExist):
                client.auth.add_role("root")
            client.auth.grant_role("root", "root")
            client.auth.enable()
    print("Authentication Enabled")


@auth.command("disable")
def disable() -> None:
    """Disable authentication.

    Every client then has full access.

    \b
    Example:
      raftctl auth disable --user root
    """
    with session().client() as client:
        client.auth.disable()
    print("Authentication Disabled")


@auth.command("status")
def status() -> None:
    """Print whether authentication is enabled, and the revision of users and roles.

    \b
    Example:
      raftctl auth status
    """
    printer = session().printer(*WITHOUT_FIELDS)
    with session().client() as client:
        response = client.call(rpcs.AUTH_STATUS, rpc_pb2.AuthStatusRequest())
    enabled = str(response.enabled).lower()
    printer.answer(response, f"Authentication Status: {enabled}", f"AuthRevision: {response.authRevision}")


_interactive = switch(
    "--interactive",
    default=True,
    help="Prompt for the password; false: read it from standard input.  [default: true]",
)


def _new_password(name: str, *, interactive: bool) -> str:
    """Prompt for a new password twice or, if not interactive, read a line of standard input."""
    password = ask_password(f"Password of {name}: ") if interactive else read_password()
    if not password:
        raise Failure("the password must not be empty", BAD_ARGUMENTS)
    if interactive and ask_password(f"Password of {name} (again): ") != password:
        raise Failure("the passwords do not match", BAD_ARGUMENTS)
    return password


@user.command("add", arguments="NAME[:PASSWORD]")
@_interactive
@click.option("--new-user-password", metavar="TEXT", default="", help="Password of the user.")
@switch("--no-password", help="Create a user that authenticates without a password.")
def user_add(name: str, *, interactive: bool, new_user_password: str, no_password: bool) -> None:
    """Add a user.

    \b
    Examples:
      raftctl user add ann
      echo secret | raftctl user add ann --interactive=false
      raftctl user add machine --no-password
    """
    password = "" if no_password else new_user_password
    if not no_password and not password:
        name, given, password = name.partition(":")
        if given and not name:
            raise Failure("the user name must not be empty", BAD_ARGUMENTS)
        if not given:
            password = _new_password(name, interactive=interactive)
    request = rpc_pb2.AuthUserAddRequest(name=name, password=password, options={"no_password": no_password})
    _change(rpcs.USER_ADD, request, f"User {name} created")


@user.command("delete", arguments="NAME")
def user_delete(name: str) -> None:
    """Delete a user.

    \b
    Example:
      raftctl user delete ann
    """
    _change(rpcs.USER_DELETE, rpc_pb2.AuthUserDeleteRequest(name=name), f"User {name} deleted")


@user.command("get", arguments="NAME")
@switch("--detail", help="Also print the permissions of the roles.")
def user_get(name: str, *, detail: bool) -> None:
    """Print the roles of a user.

    \b
    Example:
      raftctl user get ann --detail
    """
    printer = session().printer(*WITHOUT_FIELDS)
    with session().client() as client:
        response = when_ready(lambda: client.call(rpcs.USER_GET, rpc_pb2.AuthUserGetRequest(name=name)))
        if not detail:
            printer.answer(response, f"User: {name}", " ".join(["Roles:", *response.roles]))
            return
        write_line(f"User: {name}")
        for one in response.roles:
            write_line("")
            found = client.call(rpcs.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=one))
            printer.answer(found, *role_lines(one, found))


@user.command("list")
def user_list() -> None:
    """Print the names of all users.

    \b
    Example:
      raftctl user list
    """
    printer = session().printer(*WITHOUT_FIELDS)
    response = _call(rpcs.USER_LIST, rpc_pb2.AuthUserListRequest())
    printer.answer(response, *response.users)


@user.command("passwd", arguments="NAME")
@_interactive
def user_passwd(name: str, *, interactive: bool) -> None:
    """Change the password of a user.

    \b
    Example:
      raftctl user passwd ann
    """
    password = _new_password(name, interactive=interactive)
    request = rpc_pb2.AuthUserChangePasswordRequest(name=name, password=password)
    _change(rpcs.USER_CHANGE_PASSWORD, request, "Password updated")


@user.command("grant-role", arguments="NAME ROLE")
def user_grant_role(name: str, role: str) -> None:
    """Grant a role to a user.

    \b
    Example:
      raftctl user grant-role ann readers
    """
    request = rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role)
    _change(rpcs.USER_GRANT_ROLE, request, f"Role {role} is granted to user {name}")


@user.command("revoke-role", arguments="NAME ROLE")
def user_revoke_role(name: str, role: str) -> None:
    """Revoke a role from a user.

    \b
    Example:
      raftctl user revoke-role ann readers
    """
    request = rpc_pb2.AuthUserRevokeRoleRequest(name=name, role=role)
    _change(rpcs.USER_REVOKE_ROLE, request, f"Role {role} is revoked from user {name}")


@role.command("add", arguments="NAME")
def role_add(name: str) -> None:
    """Add a role.

    \b
    Example:
      raftctl role add readers
    """
    _change(rpcs.ROLE_ADD, rpc_pb2.AuthRoleAddRequest(name=name), f"Role {name} created")


@role.command("delete", arguments="NAME")
def role_delete(name: str) -> None:
    """Delete a role, and revoke it from all users.

    \b
    Example:
      raftctl role delete readers
    """
    _change(rpcs.ROLE_DELETE, rpc_pb2.AuthRoleDeleteRequest(role=name), f"Role {name} deleted")


@role.command("get", arguments="NAME")
def role_get(name: str) -> None:
    """Print the permissions of a role.

    \b
    Example:
      raftctl role get readers
    """
    printer = session().printer()
    response = _call(rpcs.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=name))
    printer.answer(response, *role_lines(name, response))


@role.command("list")
def role_list() -> None:
    """Print the names of all roles.

    \b
    Example:
      raftctl role list
    """
    printer = session().printer()
    response = _call(rpcs.ROLE_LIST, rpc_pb2.AuthRoleListRequest())
    printer.answer(response, *response.roles)


@role.command("grant-permission", arguments="NAME read|write|readwrite KEY [END]")
@switch("--prefix", help="Grant access to all keys with the prefix KEY.")
@switch("--from-key", help="Grant access to all keys greater than or equal to KEY.")
def role_grant_permission(
    name: str, kind: str, key: str, range_end: str | None = None, *, prefix: bool, from_key: bool
) -> None:
    """Grant a role access to a key or a range of keys.

    A range includes KEY and excludes END.

    \b
    Examples:
      raftctl role grant-permission readers read /registry/ --prefix
      raftctl role grant-permission keeper readwrite a c
    """
    if kind.lower() not in KINDS:
        raise Failure(f"permission {kind}: expected read, write or readwrite", BAD_ARGUMENTS)
    first, end = key_range(key, range_end, prefix=prefix, from_key=from_key)
    permission = Permission(permType=KINDS[kind.lower()], key=first, range_end=end)
    request = rpc_pb2.AuthRoleGrantPermissionRequest(name=name, perm=permission)
    _change(rpcs.ROLE_GRANT_PERMISSION, request, f"Role {name} updated")


@role.command("revoke-permission", arguments="NAME KEY [END]")
@switch("--prefix", help="Revoke a permission granted with --prefix.")
@switch("--from-key", help="Revoke a permission granted with --from-key.")
def role_revoke_permission(name: str, key: str, range_end: str | None = None, *, prefix: bool, from_key: bool) -> None:
    """Revoke the permission of a role on a key or a range of keys.

    The range must be the one that was granted.

    \b
    Example:
      raftctl role revoke-permission readers /registry/ --prefix
    """
    first, end = key_range(key, range_end, prefix=prefix, from_key=from_key)
    request = rpc_pb2.AuthRoleRevokePermissionRequest(role=name, key=first, range_end=end)
    # etcdctl prints the argument, not the key that an empty prefix stands for.
    what = f"range {_span(raw(key), end)}" if end else f"key {key}"
    _change(rpcs.ROLE_REVOKE_PERMISSION, request, f"Permission of {what} is revoked from role {name}")


def role_lines(name: str, response: rpc_pb2.AuthRoleGetResponse) -> Iterator[str]:
    """Yield the permissions of a role as text."""
    yield f"Role {name}"
    for title, kind in (("KV Read:", Permission.READ), ("KV Write:", Permission.WRITE)):
        yield title
        for one in response.perm:
            if one.permType in (kind, Permission.READWRITE):
                suffix = f" (prefix {shown(one.key)})" if one.key and one.range_end == prefix_end(one.key) else ""
                yield f"\t{_span(one.key, one.range_end)}{suffix}" if one.range_end else f"\t{shown(one.key)}"


def _span(key: bytes, range_end: bytes) -> str:
    # As in etcdctl, an open-ended range has no closing bracket.
    return f"[{shown(key)}, " + ("<open ended>" if range_end == b"\0" else f"{shown(range_end)})")
