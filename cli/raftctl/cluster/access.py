"""Gives an application a user and a role in the running cluster. Every step is safe to repeat."""

import contextlib
import os
from collections.abc import Sequence

from raftctl.cluster.inventory import ROOT
from raftctl.failure import Failure, warn
from raftctl.session import session
from raftkv import errors
from raftkv.client import Client, Permission
from raftkv.client.internal import HTTPS
from raftkv.pb import auth_pb2
from raftkv.protocol.prefix import prefix_end
from raftkv.system import quoting
from raftkv.system.quoting import Operand


def to_prefix(prefix: str, *, read_only: bool) -> Permission:
    """Return the permission for all keys with a prefix."""
    key, kind = os.fsencode(prefix), "READ" if read_only else "READWRITE"
    return Permission.of(auth_pb2.Permission(permType=kind, key=key, range_end=prefix_end(key)))


def require_authentication(client: Client, *, fails_closed: bool) -> bool:
    """Enable authentication if it is off, and return whether it was.

    Members that fail closed serve no application while it is off. Other members give every certificate full access.

    Raises:
        Failure: it is off, and enabling it might lock out this client, or those of members that do not fail closed.
    """
    if client.auth.status().enabled:
        return False
    if plain := [one for one in client.endpoints if not one.startswith(HTTPS)]:
        raise Failure(
            f"{plain[0]} takes no certificate, so enabling authentication would lock root out: leave out --endpoints, "
            "or give a client port with TLS. An embedded member opens one with remote_clients=True"
        )
    if client.count():
        if not fails_closed:
            add, enable = map(session().command, ("raftctl user add root --no-password", "raftctl auth enable"))
            raise Failure(
                "authentication is off, so these credentials would have full access. The cluster has keys, and "
                f"enabling it locks out every client without a user. When they all have one, run `{add}` and "
                f"`{enable}`, and repeat this command"
            )
        warn("clients on a private socket, or with a member's certificate, now need a user and a password")
    grant(client, ROOT, ROOT, ())
    client.auth.enable()
    return True


def check_no_other_access(client: Client, user: str, role: str, permissions: Sequence[Permission]) -> None:
    """Raise Failure if an unrelated user or role would give new credentials more than was asked for.

    A user that has only this role stems from an earlier grant, whose folder is lost or in another copy.

    Args:
        client, user, role, permissions: as for `grant`.
    """
    with contextlib.suppress(errors.UserNotFound):
        if (roles := client.auth.user_roles(user)) == [role]:
            return
        if roles:
            raise Failure(f"the user {user} exists, and has other roles: choose another name, or delete the user")
    with contextlib.suppress(errors.RoleNotFound):
        if role != ROOT and any(one not in permissions for one in client.auth.permissions(role)):
            remedy = "give a --prefix for each of them, or choose another name"
            raise Failure(f"the role {role} exists, and has other permissions: {remedy}")


def other_access(client: Client, user: str, role: str, permissions: Sequence[Permission]) -> list[str]:
    """Describe each right of a user beyond `permissions`, with the command that takes it away.

    Args:
        client, user, role, permissions: as for `grant`.
    """
    if role == ROOT:
        return []
    found: dict[str, list[str | Operand]] = {
        f"has the role {other}": ["user", "revoke-role", Operand(user), Operand(other)]
        for other in client.auth.user_roles(user)
        if other != role
    }
    for one in client.auth.permissions(role):
        if one not in permissions:
            keys = f"the keys from {one.key!r} to {one.end!r}" if one.end else f"the key {one.key!r}"
            end: list[str | Operand] = ["--from-key"] if one.end == "\0" else [Operand(one.end)] if one.end else []
            found[f"has {one.access} access to {keys}"] = [
                "role",
                "revoke-permission",
                Operand(role),
                Operand(one.key),
                *end,
            ]
    commands = {right: session().command(quoting.command("raftctl", *words)) for right, words in found.items()}
    return [f"{user} also {right}. To end that, run `{command}`" for right, command in commands.items()]


def grant(client: Client, user: str, role: str, permissions: Sequence[Permission]) -> None:
    """Give a user a role, and the role permissions.

    Args:
        client: a client of root.
        user, role: their names. They are created if necessary, the user without a password.
        permissions: the permissions to add.
    """
    with contextlib.suppress(errors.RoleAlreadyExist):
        client.auth.add_role(role)
    for one in permissions:
        client.auth.grant_permission(role, one.access, one.key, one.end)
    with contextlib.suppress(errors.UserAlreadyExist):
        client.auth.add_user(user, None)
    client.auth.grant_role(user, role)
