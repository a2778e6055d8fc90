"""Users, roles and permissions: etcd's service Auth."""

from typing import get_args

from google.protobuf.message import Message

from raftkv.client import rpcs
from raftkv.client._async.session import AsyncSession
from raftkv.client._core.cluster import Access, AuthStatus, Permission
from raftkv.client._core.scope import AnyKey, key_range
from raftkv.client.rpcs import Rpc
from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb


class AsyncAuth:
    """The access control of a cluster: `client.auth`. `AsyncClient` describes timeouts and the common errors."""

    def __init__(self, session: AsyncSession) -> None:
        self._session = session

    async def enable(self, *, timeout: float | None = None) -> None:
        """Require authentication.

        etcd RPC: `Auth.AuthEnable`.

        Raises:
            RootUserNotExist, RootRoleNotExist: there is no user `root` with the role `root`.

        Example:
            await client.auth.add_user("root", "secret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
        """
        await self._call(rpcs.AUTH_ENABLE, pb.AuthEnableRequest(), timeout)

    async def disable(self, *, timeout: float | None = None) -> None:
        """Allow all requests without authentication.

        etcd RPC: `Auth.AuthDisable`.

        Example:
            await client.auth.add_user("root", "secret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
            async with AsyncClient(user="root", password="secret") as root:
                await root.auth.disable(timeout=60)
        """
        await self._call(rpcs.AUTH_DISABLE, pb.AuthDisableRequest(), timeout)

    async def status(self, *, timeout: float | None = None) -> AuthStatus:
        """Return whether authentication is required.

        etcd RPC: `Auth.AuthStatus`.

        Example:
            status = await client.auth.status()
            print(status.enabled)  # False
        """
        response = await self._call(rpcs.AUTH_STATUS, pb.AuthStatusRequest(), timeout)
        return AuthStatus(response.enabled, response.authRevision)

    async def authenticate(self, user: str, password: str, *, timeout: float | None = None) -> str:
        """Return a token for another client. This client goes on using its own.

        etcd RPC: `Auth.Authenticate`.

        Raises:
            AuthFailed: the user or the password is wrong.
            AuthNotEnabled: authentication is disabled.
            NoPasswordUser: the user has no password.

        Example:
            await client.auth.add_user("root", "secret")
            await client.auth.grant_role("root", "root")
            await client.auth.enable()
            token = await client.auth.authenticate("root", "secret")
        """
        return (
            await self._call(rpcs.AUTHENTICATE, pb.AuthenticateRequest(name=user, password=password), timeout)
        ).token

    async def users(self, *, timeout: float | None = None) -> list[str]:
        """Return the names of all users.

        etcd RPC: `Auth.UserList`.

        Example:
            await client.auth.add_user("ann", "secret")
            print(await client.auth.users())  # ['ann']
        """
        return list((await self._call(rpcs.USER_LIST, pb.AuthUserListRequest(), timeout)).users)

    async def add_user(self, user: str, password: str | None, *, timeout: float | None = None) -> None:
        """Add a user. Without a password, the user can authenticate only with a client certificate.

        etcd RPC: `Auth.UserAdd`.

        Raises:
            UserAlreadyExist: the name is taken.
            UserEmpty: the name is empty.
            Refused: the password is too long for bcrypt.

        Example:
            await client.auth.add_user("ann", "secret")
            print(await client.auth.users())  # ['ann']
        """
        options = auth_pb2.UserAddOptions(no_password=password is None)
        await self._call(rpcs.USER_ADD, pb.AuthUserAddRequest(name=user, password=password, options=options), timeout)

    async def delete_user(self, user: str, *, timeout: float | None = None) -> None:
        """Delete a user.

        etcd RPC: `Auth.UserDelete`.

        Raises:
            UserNotFound: the user does not exist.
            InvalidAuthMgmt: the user is `root`, and authentication is enabled.

        Example:
            await client.auth.add_user("ann", "secret")
            await client.auth.delete_user("ann")
            print(await client.auth.users())  # []
        """
        await self._call(rpcs.USER_DELETE, pb.AuthUserDeleteRequest(name=user), timeout)

    async def change_password(self, user: str, password: str, *, timeout: float | None = None) -> None:
        """Change the password of a user.

        etcd RPC: `Auth.UserChangePassword`.

        Raises:
            UserNotFound: the user does not exist.
            Refused: the password is too long for bcrypt.

        Example:
            await client.auth.add_user("ann", "secret")
            await client.auth.change_password("ann", "correct horse")
        """
        request = pb.AuthUserChangePasswordRequest(name=user, password=password)
        await self._call(rpcs.USER_CHANGE_PASSWORD, request, timeout)

    async def user_roles(self, user: str, *, timeout: float | None = None) -> list[str]:
        """Return the names of a user's roles.

        etcd RPC: `Auth.UserGet`.

        Raises:
            UserNotFound: the user does not exist.

        Example:
            await client.auth.add_user("ann", "secret")
            await client.auth.grant_role("ann", "root")
            print(await client.auth.user_roles("ann"))  # ['root']
        """
        return list((await self._call(rpcs.USER_GET, pb.AuthUserGetRequest(name=user), timeout)).roles)

    async def grant_role(self, user: str, role: str, *, timeout: float | None = None) -> None:
        """Give a role to a user.

        etcd RPC: `Auth.UserGrantRole`.

        Raises:
            UserNotFound: the user does not exist.
            RoleNotFound: the role does not exist.

        Example:
            await client.auth.add_user("ann", "secret")
            await client.auth.grant_role("ann", "root")
            print(await client.auth.user_roles("ann"))  # ['root']
        """
        await self._call(rpcs.USER_GRANT_ROLE, pb.AuthUserGrantRoleRequest(user=user, role=role), timeout)

    async def revoke_role(self, user: str, role: str, *, timeout: float | None = None) -> None:
        """Take a role from a user.

        etcd RPC: `Auth.UserRevokeRole`.

        Raises:
            UserNotFound: the user does not exist.
            RoleNotGranted: the user does not have the role.
            InvalidAuthMgmt: the user and the role are `root`, and authentication is enabled.

        Example:
            await client.auth.add_user("ann", "secret")
            await client.auth.grant_role("ann", "root")
            await client.auth.revoke_role("ann", "root")
            print(await client.auth.user_roles("ann"))  # []
        """
        await self._call(rpcs.USER_REVOKE_ROLE, pb.AuthUserRevokeRoleRequest(name=user, role=role), timeout)

    async def roles(self, *, timeout: float | None = None) -> list[str]:
        """Return the names of all roles.

        etcd RPC: `Auth.RoleList`.

        Example:
            await client.auth.add_role("shop")
            print(await client.auth.roles())  # ['shop']
        """
        return list((await self._call(rpcs.ROLE_LIST, pb.AuthRoleListRequest(), timeout)).roles)

    async def add_role(self, role: str, *, timeout: float | None = None) -> None:
        """Add a role without permissions.

        etcd RPC: `Auth.RoleAdd`.

        Raises:
            RoleAlreadyExist: the name is taken.
            RoleEmpty: the name is empty.

        Example:
            await client.auth.add_role("shop")
            print(await client.auth.roles())  # ['shop']
        """
        await self._call(rpcs.ROLE_ADD, pb.AuthRoleAddRequest(name=role), timeout)

    async def delete_role(self, role: str, *, timeout: float | None = None) -> None:
        """Delete a role, and take it from all users.

        etcd RPC: `Auth.RoleDelete`.

        Raises:
            RoleNotFound: the role does not exist.
            InvalidAuthMgmt: the role is `root`, and authentication is enabled.

        Example:
            await client.auth.add_role("shop")
            await client.auth.delete_role("shop")
            print(await client.auth.roles())  # []
        """
        await self._call(rpcs.ROLE_DELETE, pb.AuthRoleDeleteRequest(role=role), timeout)

    async def permissions(self, role: str, *, timeout: float | None = None) -> list[Permission]:
        """Return the permissions of a role.

        etcd RPC: `Auth.RoleGet`.

        Raises:
            RoleNotFound: the role does not exist.

        Example:
            await client.auth.add_role("shop")
            await client.auth.grant_permission("shop", "read", "prices")
            print([(one.access, one.key) for one in await client.auth.permissions("shop")])  # [('read', 'prices')]
        """
        response = await self._call(rpcs.ROLE_GET, pb.AuthRoleGetRequest(role=role), timeout)
        return [Permission.of(permission) for permission in response.perm]

    async def grant_permission(
        self,
        role: str,
        access: Access,
        key: AnyKey | None = None,
        end: AnyKey | None = None,
        *,
        prefix: AnyKey | None = None,
        timeout: float | None = None,
    ) -> None:
        """Give a role access to one key, to [key, end), or to all keys with a prefix.

        etcd RPC: `Auth.RoleGrantPermission`.

        Args:
            role: the name of the role.
            access: "read", "write" or "readwrite".
            key: the key, or with `end` the first key of a range.
            end: the end of the range, which is excluded; `NO_END`: all keys from `key` on.
            prefix: selects all keys that begin with it, instead of `key` and `end`.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            RoleNotFound: the role does not exist.
            InvalidAuthMgmt: the key or the range is empty.

        Example:
            await client.auth.add_role("shop")
            await client.auth.grant_permission("shop", "readwrite", prefix="shop/")
        """
        if access not in get_args(Access):
            raise ValueError(f"access must be read, write or readwrite, not {access!r}")
        first, range_end = key_range(key, end, prefix)
        permission = auth_pb2.Permission(permType=access.upper(), key=first, range_end=range_end)
        request = pb.AuthRoleGrantPermissionRequest(name=role, perm=permission)
        await self._call(rpcs.ROLE_GRANT_PERMISSION, request, timeout)

    async def revoke_permission(
        self,
        role: str,
        key: AnyKey | None = None,
        end: AnyKey | None = None,
        *,
        prefix: AnyKey | None = None,
        timeout: float | None = None,
    ) -> None:
        """Take a permission from a role. The keys must be exactly those that were granted.

        etcd RPC: `Auth.RoleRevokePermission`.

        Args:
            role: the name of the role.
            key: the key, or with `end` the first key of a range.
            end: the end of the range, which is excluded; `NO_END`: all keys from `key` on.
            prefix: selects all keys that begin with it, instead of `key` and `end`.
            timeout: the time limit in seconds; None: that of the client.

        Raises:
            RoleNotFound: the role does not exist.
            PermissionNotGranted: the role has no permission for exactly this range.

        Example:
            await client.auth.add_role("shop")
            await client.auth.grant_permission("shop", "read", prefix="shop/")
            await client.auth.revoke_permission("shop", prefix="shop/")
            print(await client.auth.permissions("shop"))  # []
        """
        first, range_end = key_range(key, end, prefix)
        request = pb.AuthRoleRevokePermissionRequest(role=role, key=first, range_end=range_end)
        await self._call(rpcs.ROLE_REVOKE_PERMISSION, request, timeout)

    async def _call[Q: Message, A: Message](self, rpc: Rpc[Q, A], request: Q, timeout: float | None) -> A:
        return await self._session.connections.call(rpc, request, timeout)
