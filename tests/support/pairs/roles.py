"""Changes of users and roles, and checks of permissions."""

from raftkv.pb import auth_pb2
from raftkv.pb import rpc_pb2 as pb
from tests.support.load.calls import Caller
from tests.support.pairs.world import (
    ALL_KEYS,
    LeaderClients,
    Pair,
    expect,
    key,
    prefix,
    watch_keys,
)


def _log_in(client: Caller, name: str) -> Caller:
    client.metadata["token"] = client.call("Authenticate", pb.AuthenticateRequest(name=name, password=name)).token
    return client


def _grant(start: bytes) -> pb.AuthRoleGrantPermissionRequest:
    return pb.AuthRoleGrantPermissionRequest(
        name="user", perm=auth_pb2.Permission(permType="READWRITE", **prefix(start))
    )


def _enable_auth(world: LeaderClients) -> Caller:
    """Log the world's client in as root. Return a connection of a user who has access to `ALL_KEYS`."""
    for name in ("root", "user"):
        world.client.call("UserAdd", pb.AuthUserAddRequest(name=name, password=name))
        world.client.call("RoleAdd", pb.AuthRoleAddRequest(name=name))
        world.client.call("UserGrantRole", pb.AuthUserGrantRoleRequest(user=name, role=name))
    world.client.call("RoleGrantPermission", _grant(ALL_KEYS["key"]))
    world.client.call("AuthEnable", pb.AuthEnableRequest())
    _log_in(world.client, "root")
    return _log_in(world.connect(), "user")


def _add_roles(world: LeaderClients, count: int) -> None:
    world.client.call_each("RoleAdd", (pb.AuthRoleAddRequest(name=str(number)) for number in range(count)))


def _add_users(world: LeaderClients, count: int) -> None:
    requests = (pb.AuthUserAddRequest(name=str(number), options={"no_password": True}) for number in range(count))
    world.client.call_each("UserAdd", requests)


def added_roles(world: LeaderClients, roles: int, watchers: int) -> None:
    watch_keys(_enable_auth(world), watchers)
    with world.measured():
        _add_roles(world, roles)
    expect(world.watchers(), watchers)


def revoked_permissions(world: LeaderClients, permissions: int, watchers: int) -> None:
    user, starts = _enable_auth(world), [b"/other/%d/" % number for number in range(permissions)]
    world.client.call_each("RoleGrantPermission", map(_grant, starts))
    watch_keys(user, watchers)
    with world.measured():
        for start in starts:
            world.client.call("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(role="user", **prefix(start)))
    expect(world.watchers(), watchers)


def shared_role(world: LeaderClients, permissions: int, users: int) -> None:
    _enable_auth(world)
    _add_users(world, users)
    grants = (pb.AuthUserGrantRoleRequest(user=str(number), role="user") for number in range(users))
    world.client.call_each("UserGrantRole", grants)
    with world.measured():
        for number in range(permissions):
            world.client.call("RoleGrantPermission", _grant(b"/other/%d/" % number))
        world.client.call("RoleDelete", pb.AuthRoleDeleteRequest(role="user"))


def deleted_roles(world: LeaderClients, roles: int, users: int) -> None:
    _enable_auth(world)
    _add_roles(world, roles)
    _add_users(world, users)
    with world.measured():
        world.client.call_each("RoleDelete", (pb.AuthRoleDeleteRequest(role=str(number)) for number in range(roles)))
    expect(world.client.call("RoleList", pb.AuthRoleListRequest()).roles, ["root", "user"])


def deleted_users(world: LeaderClients, users: int, tokens: int) -> None:
    user = _enable_auth(world)
    _add_users(world, users)
    user.call_each("Authenticate", [pb.AuthenticateRequest(name="user", password="user")] * tokens, in_flight=10)
    with world.measured():
        world.client.call_each("UserDelete", (pb.AuthUserDeleteRequest(name=str(number)) for number in range(users)))
    expect(world.client.call("UserList", pb.AuthUserListRequest()).users, ["root", "user"])


def checked_puts(world: LeaderClients, puts: int, permissions: int) -> None:
    user = _enable_auth(world)
    world.client.call_each("RoleGrantPermission", (_grant(b"/other/%d/" % number) for number in range(permissions)))
    with world.measured():
        for number in range(puts):
            world.client.call("RoleAdd", pb.AuthRoleAddRequest(name=str(number)))
            user.call("Put", pb.PutRequest(key=key(number)))
    world.wait_for_keys(puts)


def leased_puts(world: LeaderClients, puts: int, keys: int) -> None:
    user = _enable_auth(world)
    [lease] = world.grant(1)
    world.fill(map(key, range(keys)), lease=lease)
    with world.measured():
        for number in range(keys, keys + puts):
            user.call("Put", pb.PutRequest(key=key(number), lease=lease))
    world.wait_for_keys(keys + puts)


PAIRS = (
    Pair(added_roles, 100, 50_000, "{:,} roles are added at once beside {:,} watchers; three members", members=3),
    Pair(revoked_permissions, 100, 20_000, "a user loses {:,} permissions that its {:,} watchers do not need"),
    Pair(shared_role, 100, 500, "a role gains {:,} permissions for its {:,} users, and is deleted"),
    Pair(deleted_roles, 100, 1000, "{:,} roles are deleted beside {:,} users"),
    Pair(deleted_users, 200, 2000, "{:,} users are deleted beside {:,} tokens"),
    Pair(checked_puts, 200, 500, "{:,} puts, each after a new role, by a user with {:,} permissions"),
    Pair(leased_puts, 50, 10_000, "{:,} puts by a user on a lease with {:,} keys"),
)
