"""The calls that list leases, locks, users and roles."""

import asyncio

from raftkv import errors
from raftkv.admin.console.site import Json
from raftkv.admin.console.values import key_text
from raftkv.client import AsyncClient, LeaseInfo, Permission, Refused
from raftkv.client._core.owners import lock_owner
from raftkv.client._core.scope import RECIPE_MARK, key_bytes
from raftkv.protocol.prefix import prefix_end
from raftkv.protocol.status import Code

LEASE_PAGE = 200
OWNER_CHARACTERS = 80
"""Maximum length of an owner. That of an election is its value, which may be large."""
SHOWN_KEYS = 3
"""Maximum number of keys listed for a lease."""


class Listings:
    """Lists leases, locks, users and roles for the page. Methods may raise `ClientError`.

    IDs are hexadecimal text, because JavaScript's numbers have only 53 bits.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._client = client

    async def leases(self, page: int = 0) -> Json:
        """Return a page of leases, and the locks and elections that these leases hold or wait for."""
        ids = sorted(await self._client.lease_ids())
        found = list(filter(None, await asyncio.gather(*map(self._lease, ids[page * LEASE_PAGE :][:LEASE_PAGE]))))
        names = {_lock_name(key) for lease in found for key in lease.keys if _is_lock_key(key, lease.id)}
        leases = [
            {
                "id": f"{lease.id:x}",
                "ttl": lease.remaining,
                "granted": lease.ttl,
                "count": len(lease.keys),
                "keys": [key_text(key) for key in lease.keys[:SHOWN_KEYS]],
            }
            for lease in found
        ]
        locks = [lock for lock in await asyncio.gather(*map(self._lock, sorted(names))) if lock["queue"]]
        return {"leases": leases, "locks": locks, "total": len(ids), "more": len(ids) > (page + 1) * LEASE_PAGE}

    async def _lease(self, lease: int) -> LeaseInfo | None:
        try:
            return await self._client.lease_info(lease, keys=True)
        except errors.PermissionDenied:
            return await self._client.lease_info(lease)

    async def _lock(self, name: str) -> Json:
        found = await self._client.range(prefix=f"{name}/", sort_by="create_revision")
        queue = [
            {
                "key": key_text(item.key),
                "lease": f"{item.lease:x}",
                "revision": item.create_revision,
                "owner": lock_owner(item.value)[:OWNER_CHARACTERS],
            }
            for item in found.items
            if _is_lock_key(item.key, item.lease)
        ]
        return {"name": key_text(name), "queue": queue}

    async def access(self) -> Json:
        """Return users, roles, and whether authentication is enabled (None: etcd before 3.5 does not tell)."""
        auth, enabled = self._client.auth, None
        users = [{"name": name, "roles": await auth.user_roles(name)} for name in await auth.users()]
        roles = [
            {"name": name, "permissions": list(map(_permission, await auth.permissions(name)))}
            for name in await auth.roles()
        ]
        try:
            enabled = (await auth.status()).enabled
        except Refused as error:
            if error.code is not Code.UNIMPLEMENTED:
                raise
        return {"enabled": enabled, "users": users, "roles": roles}


def _lock_name(key: str) -> str:
    """Return the name of the lock or election that has this key."""
    return key.rpartition("/")[0].removesuffix(RECIPE_MARK.decode().rstrip("/"))


def _is_lock_key(key: str, lease: int) -> bool:
    """Return whether a key has the form NAME/LEASE of etcd's locks and elections."""
    return bool(lease) and key.endswith(f"/{lease:x}")


def _permission(permission: Permission) -> Json:
    end = key_bytes(permission.end or "")
    return {
        "kind": "read and write" if permission.access == "readwrite" else permission.access,
        "key": key_text(permission.key),
        "end": key_text(end),
        "prefix": end == prefix_end(key_bytes(permission.key)),
    }
