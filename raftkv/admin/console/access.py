"""The call that lists users and roles, and who may read and write a key."""

from typing import NamedTuple

from raftkv import errors
from raftkv.admin.console.rights import role_grants
from raftkv.admin.console.site import Json
from raftkv.admin.console.values import key_bytes, key_text
from raftkv.client import AsyncClient, AuthStatus, Refused
from raftkv.pb.auth_pb2 import Permission
from raftkv.protocol.prefix import prefix_end
from raftkv.protocol.status import Code
from raftkv.store.auth.permissions import READ, READWRITE, ROOT, WRITE, Permissions
from raftkv.store.mvcc.interval import interval

_KINDS = {READ: "read", WRITE: "write", READWRITE: "read and write"}


class _Accounts(NamedTuple):
    status: AuthStatus | None
    """None: the server does not tell, as etcd before 3.5."""
    users: dict[str, list[str]]
    roles: dict[str, list[Permission]]
    partial: bool
    """Whether only the console's own user could be read."""


class Access:
    """Reads users and roles. It does so only after a change, because etcd appends each of these reads to its log."""

    def __init__(self, client: AsyncClient, user: str) -> None:
        self._client = client
        self._user = user
        self._known: _Accounts | None = None

    async def access(self, key: str = "") -> Json:
        """Return users, roles, and whether authentication is enabled; None: unknown.

        With a `key`, each user has the roles that allow to `read` and to `write` it.

        Raises:
            ClientError: a request has failed.
        """
        status, known = await self._status(), self._known
        if status is None or known is None or known.status != status:
            known = self._known = await self._read(status)
        span = interval(key_bytes(key), b"")
        allowed = {role: Permissions(grants, root=role == ROOT) for role, grants in known.roles.items() if key}
        users = [
            {
                "name": name,
                "roles": roles,
                "read": [role for role in roles if key and allowed[role].may_read(span)],
                "write": [role for role in roles if key and allowed[role].may_write(span)],
            }
            for name, roles in known.users.items()
        ]
        listed = [{"name": role, "permissions": list(map(_permission, grants))} for role, grants in known.roles.items()]
        return {"enabled": status and status.enabled, "users": users, "roles": listed, "partial": known.partial}

    async def _status(self) -> AuthStatus | None:
        try:
            return await self._client.auth.status()
        except Refused as error:
            if error.code not in (Code.UNIMPLEMENTED, Code.PERMISSION_DENIED):
                raise
        return None

    async def _read(self, status: AuthStatus | None) -> _Accounts:
        auth = self._client.auth
        try:
            names, roles, partial = await auth.users(), await auth.roles(), False
        except errors.PermissionDenied:
            names, roles, partial = [self._user], [], True
        users = {name: await auth.user_roles(name) for name in names}
        return _Accounts(
            status, users, await role_grants(self._client, sorted(set(roles).union(*users.values()))), partial
        )


def _permission(permission: Permission) -> Json:
    return {
        "kind": _KINDS[permission.permType],
        "key": key_text(permission.key),
        "end": key_text(permission.range_end),
        "prefix": permission.range_end == prefix_end(permission.key),
    }
