"""The calls that list leases, locks, users and roles."""

import asyncio

from raftkv import errors
from raftkv.client import AsyncClient, Refused, access
from raftkv.console.site import Json
from raftkv.console.values import key_text
from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.prefix import prefix_end
from raftkv.status import Code

LEASE_PAGE = 200
SHOWN_KEYS = 3
"""Maximum number of keys listed for a lease."""


class Listings:
    """Methods raise the client's errors. IDs are hexadecimal text, because JavaScript's numbers have only 53 bits."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def leases(self, page: int = 0) -> Json:
        """Return a page of leases, and the locks and elections that these leases hold or wait for."""
        ids = sorted(lease.ID for lease in (await self._client.leases()).leases)
        found = await asyncio.gather(*map(self._lease, ids[page * LEASE_PAGE :][:LEASE_PAGE]))
        names = {key.rpartition(b"/")[0] for lease in found for key in lease.keys if _is_lock_key(key, lease.ID)}
        leases = [
            {
                "id": f"{lease.ID:x}",
                "ttl": lease.TTL,
                "granted": lease.grantedTTL,
                "count": len(lease.keys),
                "keys": [key_text(key) for key in sorted(lease.keys)[:SHOWN_KEYS]],
            }
            for lease in found
            if lease.TTL >= 0
        ]
        locks = [lock for lock in await asyncio.gather(*map(self._lock, sorted(names))) if lock["queue"]]
        return {"leases": leases, "locks": locks, "total": len(ids), "more": len(ids) > (page + 1) * LEASE_PAGE}

    async def _lease(self, lease: int) -> rpc_pb2.LeaseTimeToLiveResponse:
        try:
            return await self._client.lease_time_to_live(lease, keys=True)
        except errors.PermissionDenied:
            return await self._client.lease_time_to_live(lease)

    async def _lock(self, name: bytes) -> Json:
        # etcd leaves the lease out of responses with only keys.
        kvs = (await self._client.range(name + b"/", prefix=True)).kvs
        queue = [
            {"key": key_text(kv.key), "lease": f"{kv.lease:x}", "revision": kv.create_revision}
            for kv in sorted(kvs, key=lambda kv: kv.create_revision)
            if _is_lock_key(kv.key, kv.lease)
        ]
        return {"name": key_text(name), "queue": queue}

    async def access(self) -> Json:
        """Return users, roles, and whether authentication is enabled (None: etcd before 3.5 does not tell)."""
        call = self._client.call
        users, roles, enabled = [], [], None
        for name in (await call(access.USER_LIST, rpc_pb2.AuthUserListRequest())).users:
            user = await call(access.USER_GET, rpc_pb2.AuthUserGetRequest(name=name))
            users.append({"name": name, "roles": list(user.roles)})
        for name in (await call(access.ROLE_LIST, rpc_pb2.AuthRoleListRequest())).roles:
            role = await call(access.ROLE_GET, rpc_pb2.AuthRoleGetRequest(role=name))
            roles.append({"name": name, "permissions": list(map(_permission, role.perm))})
        try:
            enabled = (await call(access.AUTH_STATUS, rpc_pb2.AuthStatusRequest())).enabled
        except Refused as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
        return {"enabled": enabled, "users": users, "roles": roles}


def _is_lock_key(key: bytes, lease: int) -> bool:
    """Return whether a key has the form NAME/LEASE of etcd's locks and elections."""
    return bool(lease) and key.endswith(b"/%x" % lease)


def _permission(permission: auth_pb2.Permission) -> Json:
    return {
        "kind": ("read", "write", "read and write")[permission.permType],
        "key": key_text(permission.key),
        "end": key_text(permission.range_end),
        "prefix": permission.range_end == prefix_end(permission.key),
    }
