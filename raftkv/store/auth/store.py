"""The replicated store of users and roles, and whether authentication is enabled.

It changes only when log entries are applied, so all members decide alike. It is saved in the same backend as the keys,
with the same flush. The merged permissions of a user are computed on first use and cached until they change.

The auth revision counts the changes. Callers are authenticated at some revision. After a later change, requests for
keys fail with `AuthOldRevision`, because the caller's permissions may have changed. Requests that require only the role
root fail this way only if the calling user itself has changed.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterable, Sequence
from operator import attrgetter
from typing import NamedTuple

from raftkv import errors
from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.protocol.caller import Caller
from raftkv.store.auth.permissions import READ, READWRITE, ROOT, Permissions, is_valid
from raftkv.store.engine import AUTH, Backend, Tables
from raftkv.store.mvcc import Store
from raftkv.store.mvcc.interval import Interval

_ENABLED = b"enabled"
_REVISION = b"revision"
_USER = b"user/"
_ROLE = b"role/"
_NUMBER = struct.Struct(">Q")
_key = attrgetter("key")
_bounds = attrgetter("key", "range_end")

type RevocationListener = Callable[[Collection[str] | None], None]
"""Called with the users that may have lost a permission to read, or with None if any caller may have."""


def import_auth(
    backend: Backend, *, enabled: bool, revision: int, users: Iterable[auth_pb2.User], roles: Iterable[auth_pb2.Role]
) -> None:
    """Write imported users and roles to a new backend before it is opened. Names are UTF-8.

    Args:
        revision: the auth revision, which is also recorded as the last change of each user.
        users: the users, with their password hashes and role names.
        roles: the roles, with their permissions.
    """
    for user in users:
        backend.put(AUTH, _USER + user.name, _NUMBER.pack(revision) + user.SerializeToString(deterministic=True))
    for role in roles:
        backend.put(AUTH, _ROLE + role.name, role.SerializeToString(deterministic=True))
    backend.put(AUTH, _REVISION, _NUMBER.pack(revision))
    backend.put(AUTH, _ENABLED, b"\1" if enabled else b"\0")


class StoredAuth(NamedTuple):
    """The users, roles and settings in a store. `changed` has the auth revision of the last change of each user."""

    enabled: bool
    revision: int
    users: dict[str, auth_pb2.User]
    changed: dict[str, int]
    roles: dict[str, auth_pb2.Role]


def stored_auth(tables: Tables) -> StoredAuth:
    """Read users and roles, and whether authentication is enabled, from a store."""
    found = dict(tables.scan(AUTH))
    (revision,) = _NUMBER.unpack(found.get(_REVISION, _NUMBER.pack(1)))
    stored = StoredAuth(found.get(_ENABLED) == b"\1", revision, {}, {}, {})
    for key, value in found.items():
        if key.startswith(_USER):
            user = auth_pb2.User.FromString(value[_NUMBER.size :])
            name = user.name.decode()
            stored.users[name] = user
            (stored.changed[name],) = _NUMBER.unpack_from(value)
        elif key.startswith(_ROLE):
            role = auth_pb2.Role.FromString(value)
            stored.roles[role.name.decode()] = role
    return stored


class AuthStore:
    """The users and roles of one member.

    Invariants:
    1. `_permissions` and `_role_ranges` cache the current permissions of some users and roles.
    2. `revision` increases with every change, and only then.
    3. `_holders` has the users of each role.
    4. The permissions of a role are sorted by key, as in etcd.
    """

    def __init__(self, store: Store, revoke_tokens: Callable[[str | None], None] = lambda user: None) -> None:
        """`revoke_tokens` is called with a user whose tokens are no longer valid, or with None for all users."""
        self._store = store
        self._revoke_tokens = revoke_tokens
        self._listeners: list[RevocationListener] = []
        self.enabled = False
        self.revision = 0
        self._users: dict[str, auth_pb2.User] = {}
        self._roles: dict[str, auth_pb2.Role] = {}
        self._changed: dict[str, int] = {}
        self._permissions: dict[str, Permissions] = {}
        self._role_ranges: dict[str, Permissions] = {}
        self._holders: dict[str, dict[str, None]] = {}

    def load(self) -> None:
        """Load everything from the backend, at start or after installing a snapshot. This revokes all tokens."""
        self.enabled, self.revision, self._users, self._changed, self._roles = stored_auth(self._store.backend)
        self._permissions, self._role_ranges, self._holders = {}, {}, {}
        for name, user in self._users.items():
            for role in user.roles:
                self._holders.setdefault(role, {})[name] = None
        self._revoke_tokens(None)
        self._revoked(None)

    def subscribe(self, listener: RevocationListener) -> None:
        """Call `listener` after each change that may take away a permission to read."""
        self._listeners.append(listener)

    def _revoked(self, users: Collection[str] | None) -> None:
        for listener in self._listeners:
            listener(users)

    # Permission checks

    def permissions(self, caller: Caller) -> Permissions:
        """Return what a caller may do now.

        Raises:
            UserEmpty: the caller has not authenticated.
            AuthOldRevision: users or roles have changed since the caller authenticated.
            PermissionDenied: the user does not exist.
        """
        if not caller.user or not caller.revision:
            raise errors.UserEmpty
        if caller.revision < self.revision:
            raise errors.AuthOldRevision
        return self.user_permissions(caller.user)

    def user_permissions(self, name: str) -> Permissions:
        """Return what a user may do now.

        Raises:
            PermissionDenied: the user does not exist.
        """
        permissions = self._permissions.get(name)
        if permissions is None:
            user = self._users.get(name)
            if user is None:
                raise errors.PermissionDenied
            permissions = self._permissions[name] = Permissions((), root=ROOT in user.roles)
            for role in user.roles:
                if role in self._roles:
                    permissions.update(self._ranges_of(role))
        return permissions

    def _ranges_of(self, role: str) -> Permissions:
        if role not in self._role_ranges:
            self._role_ranges[role] = Permissions(self._roles[role].keyPermission, root=False)
        return self._role_ranges[role]

    def check_read(self, caller: Caller, span: Interval) -> None:
        """Check that the caller may read an interval.

        Raises:
            UserEmpty: the caller has not authenticated.
            AuthOldRevision: users or roles have changed since the caller authenticated.
            PermissionDenied: the user does not exist, or may not read these keys.
        """
        if not self.permissions(caller).may_read(span):
            raise errors.PermissionDenied

    def recheck_read(self, user: str, span: Interval) -> None:
        """Check that a user still has the permission to read, however long ago it was authenticated.

        Raises:
            UserEmpty: the name is empty.
            PermissionDenied: the user does not exist, or may not read these keys.
        """
        if not user:
            raise errors.UserEmpty
        if not self.user_permissions(user).may_read(span):
            raise errors.PermissionDenied

    def check_user(self, caller: Caller) -> None:
        """Check that the caller is an existing user that has not changed.

        Raises:
            UserEmpty: the caller has not authenticated.
            AuthOldRevision: the user has changed since it authenticated.
            PermissionDenied: the user does not exist.
        """
        if not caller.user:
            raise errors.UserEmpty
        if caller.user not in self._users:
            raise errors.PermissionDenied
        if caller.revision < self._changed[caller.user]:
            raise errors.AuthOldRevision

    def check_root(self, caller: Caller) -> None:
        """Check that the caller has the root role.

        Raises:
            UserEmpty: the caller has not authenticated.
            AuthOldRevision: the user has changed since it authenticated.
            PermissionDenied: the user does not exist or lacks the role.
        """
        self.check_user(caller)
        if not self.has_role(caller.user, ROOT):
            raise errors.PermissionDenied

    def password_hash(self, name: str) -> bytes | None:
        """Return the bcrypt hash of a user's password, or None if the user does not exist.

        Raises:
            NoPasswordUser: the user was created without a password.
        """
        user = self._users.get(name)
        if user is None:
            return None
        if user.options.no_password:
            raise errors.NoPasswordUser
        return user.password

    # Reads

    @property
    def users(self) -> Sequence[str]:
        """Names of all users, sorted."""
        return sorted(self._users)

    @property
    def roles(self) -> Sequence[str]:
        """Names of all roles, sorted."""
        return sorted(self._roles)

    def user_roles(self, name: str) -> Sequence[str]:
        """Return the roles of a user.

        Raises:
            UserNotFound: the user does not exist.
        """
        return self._user(name).roles

    def role_permissions(self, name: str) -> Sequence[auth_pb2.Permission]:
        """Return the permissions of a role.

        Raises:
            RoleNotFound: the role does not exist.
        """
        role = self._role(name)
        if name == ROOT:
            return [auth_pb2.Permission(permType=READWRITE, range_end=b"\0")]
        return role.keyPermission

    def has_role(self, user: str, role: str) -> bool:
        """Return whether the user exists and has been granted the role."""
        return user in self._holders.get(role, ())

    def has_user(self, name: str) -> bool:
        """Return whether the user exists."""
        return name in self._users

    def _user(self, name: str) -> auth_pb2.User:
        if name not in self._users:
            raise errors.UserNotFound
        return self._users[name]

    def _role(self, name: str) -> auth_pb2.Role:
        if name not in self._roles:
            raise errors.RoleNotFound
        return self._roles[name]

    # Changes, made by applying log entries

    def enable(self) -> None:
        """Require authentication from now on.

        Raises:
            RootUserNotExist, RootRoleNotExist: the user root is missing or lacks the root role, so nobody could disable
                authentication again.
        """
        if self.enabled:
            return
        root = self._users.get(ROOT)
        if root is None:
            raise errors.RootUserNotExist
        if ROOT not in root.roles:
            raise errors.RootRoleNotExist
        self._switch(on=True)
        self._revoked(None)

    def disable(self) -> None:
        """Stop requiring authentication."""
        if self.enabled:
            self._switch(on=False)
            self._revoke_tokens(None)
            self._commit()
            self._revoked(None)

    def _switch(self, *, on: bool) -> None:
        self.enabled = on
        self._store.backend.put(AUTH, _ENABLED, b"\1" if on else b"\0")

    def user_add(self, request: rpc_pb2.AuthUserAddRequest, password_hash: bytes) -> None:
        """Add a user.

        Raises:
            UserEmpty: the name is empty.
            UserAlreadyExist: a user has this name.
        """
        if not request.name:
            raise errors.UserEmpty
        if request.name in self._users:
            raise errors.UserAlreadyExist
        no_password = request.options.no_password
        user = auth_pb2.User(name=request.name.encode(), password=b"" if no_password else password_hash)
        user.options.no_password = no_password
        self._save_user(user)
        self._commit()

    def user_delete(self, name: str) -> None:
        """Delete a user.

        Raises:
            InvalidAuthMgmt: the user is root, and authentication is enabled.
            UserNotFound: the user does not exist.
        """
        if self.enabled and name == ROOT:
            raise errors.InvalidAuthMgmt
        for role in self._user(name).roles:
            self._holders[role].pop(name, None)
        self._permissions.pop(name, None)
        del self._users[name], self._changed[name]
        self._store.backend.delete(AUTH, _USER + name.encode())
        self._revoke_tokens(name)
        self._commit()
        self._revoked([name])

    def user_change_password(self, name: str, password_hash: bytes) -> None:
        """Change a password. Users created without a password stay without one.

        Raises:
            UserNotFound: the user does not exist.
        """
        user = self._user(name)
        if not user.options.no_password:
            user.password = password_hash
        self._save_user(user)
        self._revoke_tokens(name)
        self._commit()

    def user_grant_role(self, name: str, role: str) -> None:
        """Grant a role to a user.

        Raises:
            UserNotFound: the user does not exist.
            RoleNotFound: the role does not exist. The root role need not exist.
        """
        user = self._user(name)
        if role != ROOT:
            self._role(role)
        if self.has_role(name, role):
            return
        user.roles.insert(bisect_left(user.roles, role), role)
        self._holders.setdefault(role, {})[name] = None
        self._save_user(user)
        self._commit()

    def user_revoke_role(self, name: str, role: str) -> None:
        """Revoke a role from a user.

        Raises:
            InvalidAuthMgmt: root would lose the root role while authentication is enabled.
            UserNotFound: the user does not exist.
            RoleNotGranted: the user does not have the role.
        """
        if self.enabled and name == role == ROOT:
            raise errors.InvalidAuthMgmt
        user = self._user(name)
        if role not in user.roles:
            raise errors.RoleNotGranted
        user.roles.remove(role)
        del self._holders[role][name]
        self._save_user(user)
        self._commit()
        self._revoked([name])

    def role_add(self, name: str) -> None:
        """Add a role.

        Raises:
            RoleEmpty: the name is empty.
            RoleAlreadyExist: a role has this name.
        """
        if not name:
            raise errors.RoleEmpty
        if name in self._roles:
            raise errors.RoleAlreadyExist
        self._save_role(auth_pb2.Role(name=name.encode()))
        self._commit()

    def role_delete(self, name: str) -> None:
        """Delete a role and revoke it from all users.

        Raises:
            InvalidAuthMgmt: the role is root, and authentication is enabled.
            RoleNotFound: the role does not exist.
        """
        if self.enabled and name == ROOT:
            raise errors.InvalidAuthMgmt
        self._role(name)
        del self._roles[name]
        self._store.backend.delete(AUTH, _ROLE + name.encode())
        self._role_ranges.pop(name, None)
        # Sorted, so that the order of the writes does not depend on when this member started.
        holders = sorted(self._holders.pop(name, {}))
        for holder in holders:
            user = self._users[holder]
            user.roles.remove(name)
            self._save_user(user)
            self._revoke_tokens(holder)
        self._commit()
        self._revoked(holders)

    def role_grant_permission(self, request: rpc_pb2.AuthRoleGrantPermissionRequest) -> None:
        """Add a permission, or replace the one for the same range.

        Raises:
            PermissionNotGiven: the request contains no permission.
            InvalidAuthMgmt: the range is empty.
            RoleNotFound: the role does not exist.
        """
        if not request.HasField("perm"):
            raise errors.PermissionNotGiven
        wanted = request.perm
        if not is_valid(wanted):
            raise errors.InvalidAuthMgmt
        role, removed = _without(self._role(request.name), wanted.key, wanted.range_end)
        place = bisect_left(role.keyPermission, _bounds(wanted), key=_bounds)
        role.keyPermission.insert(place, wanted)
        self._save_role(role)
        self._commit()
        if removed and wanted.permType not in (READ, READWRITE):
            self._revoked(self._holders.get(request.name, ()))

    def role_revoke_permission(self, name: str, key: bytes, range_end: bytes) -> None:
        """Remove a permission from a role.

        Raises:
            RoleNotFound: the role does not exist.
            PermissionNotGranted: the role has no permission for exactly this range.
        """
        role, removed = _without(self._role(name), key, range_end)
        if not removed:
            raise errors.PermissionNotGranted
        self._save_role(role)
        self._commit()
        self._revoked(self._holders.get(name, ()))

    def _save_user(self, user: auth_pb2.User) -> None:
        """Store a user as part of the current change."""
        name = user.name.decode()
        self._users[name] = user
        self._permissions.pop(name, None)
        changed = self._changed[name] = self.revision + 1
        record = _NUMBER.pack(changed) + user.SerializeToString(deterministic=True)
        self._store.backend.put(AUTH, _USER + user.name, record)

    def _save_role(self, role: auth_pb2.Role) -> None:
        name = role.name.decode()
        self._roles[name] = role
        # The permissions of a user are cached only together with those of its roles, except for a new, empty role.
        if self._role_ranges.pop(name, None) is not None or not role.keyPermission:
            for holder in self._holders.get(name, ()):
                self._permissions.pop(holder, None)
        self._store.backend.put(AUTH, _ROLE + role.name, role.SerializeToString(deterministic=True))

    def _commit(self) -> None:
        self.revision += 1
        self._store.backend.put(AUTH, _REVISION, _NUMBER.pack(self.revision))


def _without(role: auth_pb2.Role, key: bytes, range_end: bytes) -> tuple[auth_pb2.Role, bool]:
    """Return a copy of a role without its permissions for exactly this range, and whether it had any."""
    # A message that is changed in place never frees the memory of its removed parts.
    copy = auth_pb2.Role()
    copy.CopyFrom(role)
    granted = copy.keyPermission
    for place in reversed(range(bisect_left(granted, key, key=_key), bisect_right(granted, key, key=_key))):
        if granted[place].range_end == range_end:
            del granted[place]
    return copy, len(granted) < len(role.keyPermission)
