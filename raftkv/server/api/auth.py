"""etcdserverpb.Auth: users, roles, permissions and logins. Passwords are hashed before anything is proposed."""

import re
from collections.abc import Awaitable, Callable

from raftkv import errors
from raftkv.pb import rpc_pb2
from raftkv.protocol.overload import LOGIN_SUFFIX
from raftkv.protocol.status import Code, StatusError
from raftkv.replica.api import ReplicaApi
from raftkv.replica.auth.password_checker import Origin
from raftkv.server.api.messages import MAX_NAME_BYTES, RequestLimits, check_limit, decode, encode
from raftkv.server.interceptors.access import authenticate, caller, propose_once
from raftkv.server.interceptors.drain import requires_leader
from raftkv.store.auth.passwords import check_hash
from raftkv.transport.grpc import Context


def _change(operation: str) -> Callable[[AuthService, bytes, Context], Awaitable[list[bytes]]]:
    """Return the handler of an RPC whose requests are proposed unchanged."""

    def change(service: AuthService, request: bytes, context: Context) -> Awaitable[list[bytes]]:
        return service.propose(operation, request, context)

    return change


def _check_new_name(kind: str, name: str) -> None:
    """Raise StatusError for the name of a user or role that is not created. Stored names may be anything."""
    check_limit(f"the name of the {kind}", len(name.encode()), MAX_NAME_BYTES)
    if found := re.search(r"[\x00-\x1f\x7f-\x9f]", name):
        problem = f"the name of the {kind} contains the control character {found[0]!r}"
        raise StatusError(Code.INVALID_ARGUMENT, f"raftkv: {problem}: remove it")


def _origin(context: Context, *, logged_in: bool = False) -> Origin:
    host, _, port = context.peer.rpartition(":")
    return Origin(host, port, logged_in)


class AuthService:
    """The handlers of etcdserverpb.Auth."""

    def __init__(self, replica: ReplicaApi, limits: RequestLimits) -> None:
        self._replica = replica
        self._auth = replica.state.auth
        self._max_request_bytes = limits.max_request_bytes

    def propose(self, operation: str, request: bytes, context: Context) -> Awaitable[list[bytes]]:
        """Propose a change to the auth store for the caller. The result is the encoded response.

        Raises:
            RequestTooLarge: the request exceeds --max-request-bytes.
        """
        if len(request) > self._max_request_bytes:
            raise errors.RequestTooLarge
        return propose_once(self._replica, operation, request, context)

    auth_enable = _change("auth_enable")
    auth_disable = _change("auth_disable")
    user_delete = _change("user_delete")
    user_grant_role = _change("user_grant_role")
    user_revoke_role = _change("user_revoke_role")
    role_delete = _change("role_delete")
    role_grant_permission = _change("role_grant_permission")
    role_revoke_permission = _change("role_revoke_permission")

    async def authenticate(self, request: bytes, context: Context) -> list[bytes]:
        """Log in: return a token for a user name and password.

        etcd's Go client logs in before it opens a stream. It gives up its watches if that fails with any of etcd's own
        errors, whose codes it then no longer sees. So temporary errors get a suffix, and a login that requires a leader
        waits for one as a stream does.
        """
        wanted = decode(rpc_pb2.AuthenticateRequest, request)
        try:
            if not self._replica.status.leader and requires_leader(context):
                await self._replica.leadership.wait(indefinitely=False)
            authenticator = self._replica.authenticator
            origin = _origin(context, logged_in=authenticator.token_user(context.metadata) == wanted.name)
            token = await authenticator.log_in(wanted.name, wanted.password, origin)
        except errors.EtcdError as error:
            if error.code is not Code.UNAVAILABLE or isinstance(error, errors.NoLeader):
                raise
            raise StatusError(Code.UNAVAILABLE, error.message + LOGIN_SUFFIX) from None
        context.trust_connection()
        return encode(self._replica, rpc_pb2.AuthenticateResponse(token=token))

    async def user_add(self, request: bytes, context: Context) -> list[bytes]:
        """Add a user. The log contains the hash of the password, never the password."""
        wanted = decode(rpc_pb2.AuthUserAddRequest, request)
        _check_new_name("user", wanted.name)
        await self._check_root_early(context)
        if not wanted.options.no_password:
            wanted.hashedPassword = await self._hash(wanted.password, wanted.hashedPassword, context)
        elif wanted.hashedPassword:
            raise errors.NoPasswordUser
        wanted.password = ""
        return await self.propose("user_add", wanted.SerializeToString(), context)

    def role_add(self, request: bytes, context: Context) -> Awaitable[list[bytes]]:
        """Add a role."""
        _check_new_name("role", decode(rpc_pb2.AuthRoleAddRequest, request).name)
        return self.propose("role_add", request, context)

    async def user_change_password(self, request: bytes, context: Context) -> list[bytes]:
        """Change a user's password."""
        wanted = decode(rpc_pb2.AuthUserChangePasswordRequest, request)
        await self._check_root_early(context)
        if wanted.hashedPassword:
            # This refuses a user who cannot have a password, for whom the hash would be dropped.
            self._auth.password_hash(wanted.name)
        elif not wanted.password:
            raise StatusError(Code.INVALID_ARGUMENT, "raftkv: the new password is empty: give a password or its hash")
        wanted.hashedPassword = await self._hash(wanted.password, wanted.hashedPassword, context)
        wanted.password = ""
        return await self.propose("user_change_password", wanted.SerializeToString(), context)

    async def _hash(self, password: str, given_hash: str, context: Context) -> str:
        """Return the hash to store. It is empty, and matches nothing, if the request has neither field."""
        if password and given_hash:
            raise StatusError(Code.INVALID_ARGUMENT, "raftkv: give either password or hashedPassword, not both")
        if password:
            return await self._replica.authenticator.hash_password(password, _origin(context))
        if given_hash:
            check_hash(given_hash)
        return given_hash

    async def _check_root_early(self, context: Context) -> None:
        """Refuse callers without the root role before hashing a password, which takes much CPU time."""
        if self._auth.enabled:
            await self._replica.consensus.linearizable()
            self._auth.check_root(caller(context))

    async def auth_status(self, request: bytes, context: Context) -> list[bytes]:
        """Return whether authentication is enabled, and the auth revision. Any caller may ask."""
        await self._replica.consensus.linearizable()
        if self._auth.enabled:
            await authenticate(self._replica, context)
        response = rpc_pb2.AuthStatusResponse(enabled=self._auth.enabled, authRevision=self._auth.revision)
        return encode(self._replica, response)

    async def user_list(self, request: bytes, context: Context) -> list[bytes]:
        """Return the names of all users."""
        await self._prepare_read(context)
        return encode(self._replica, rpc_pb2.AuthUserListResponse(users=self._auth.users))

    async def role_list(self, request: bytes, context: Context) -> list[bytes]:
        """Return the names of all roles."""
        await self._prepare_read(context)
        return encode(self._replica, rpc_pb2.AuthRoleListResponse(roles=self._auth.roles))

    async def user_get(self, request: bytes, context: Context) -> list[bytes]:
        """Return the roles of a user, to root or to that user."""
        wanted = decode(rpc_pb2.AuthUserGetRequest, request)
        await self._prepare_read(context, is_own=lambda user: user == wanted.name)
        return encode(self._replica, rpc_pb2.AuthUserGetResponse(roles=self._auth.user_roles(wanted.name)))

    async def role_get(self, request: bytes, context: Context) -> list[bytes]:
        """Return the permissions of a role, to root or to users who have it."""
        wanted = decode(rpc_pb2.AuthRoleGetRequest, request)
        await self._prepare_read(context, is_own=lambda user: self._auth.has_role(user, wanted.role))
        return encode(self._replica, rpc_pb2.AuthRoleGetResponse(perm=self._auth.role_permissions(wanted.role)))

    async def _prepare_read(self, context: Context, is_own: Callable[[str], bool] = lambda user: False) -> None:
        """Wait until a read is linearizable, then check that the caller is root, or asks about itself."""
        await self._replica.consensus.linearizable()
        if self._auth.enabled:
            user = caller(context)
            self._auth.check_user(user)
            if not is_own(user.user):
                self._auth.check_root(user)
