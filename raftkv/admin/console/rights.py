"""What the console's user may read, so that a restricted user sees those keys instead of a refusal."""

import contextlib
import time
from collections.abc import AsyncIterator, Callable, Iterable

from raftkv import errors
from raftkv.admin.console.site import SiteError
from raftkv.admin.wording import printable
from raftkv.client import NO_END, AsyncClient, rpcs
from raftkv.client.internal import key_range
from raftkv.pb.auth_pb2 import Permission
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse, RequestOp, TxnRequest
from raftkv.store.auth.permissions import ROOT, Permissions
from raftkv.store.mvcc.interval import interval
from raftkv.system import quoting
from raftkv.system.quoting import Operand

type Span = tuple[bytes, bytes]
"""The `key` and `range_end` of a request."""
GRANTS_SECONDS = 2.0
"""Time for which the user's permissions are cached, because etcd appends each read of them to its log."""


class Rights:
    """Narrows reads to what a user may read, and explains refusals. Methods may raise `ClientError`."""

    def __init__(self, client: AsyncClient, user: str, complete: Callable[[str], str] = str) -> None:
        """`user` is the name under which `client` acts, and `complete` adds its flags to a suggested command."""
        self.user = user
        self._client = client
        self._complete = complete
        self._grants: list[Permission] = []
        self._due = 0.0

    async def readable(self, key: bytes, *, prefix: bool = True) -> tuple[list[Span], int]:
        """Return the ranges that the user may read among the keys with a prefix, or of one key, and the revision.

        Raises:
            SiteError: the user may read none of them.
        """
        async with self.explaining("read", key, prefix=prefix):
            spans = [key_range(None, prefix=key) if prefix else (key, b"")]
            with contextlib.suppress(errors.PermissionDenied):
                return spans, await self._check(spans[0])
            spans = await self._clipped(spans[0]) or spans
            return spans, await self._check(spans[0])

    async def call(self, rpc: rpcs.Rpc[RangeRequest, RangeResponse], request: RangeRequest, /) -> RangeResponse:
        """Answer a Range request in key order as if only the keys existed that the user may read."""
        with contextlib.suppress(errors.PermissionDenied):
            return await self._client.call(rpc, request)
        part, whole = RangeRequest(), RangeResponse()
        part.CopyFrom(request)
        for part.key, part.range_end in await self._clipped((request.key, request.range_end)):
            found = await self._client.call(rpc, part)
            whole.header.revision = part.revision = part.revision or found.header.revision
            whole.count += found.count
            whole.kvs.extend(found.kvs)
        if request.limit and not request.count_only:
            del whole.kvs[request.limit :]
            whole.more = whole.count > request.limit
        return whole

    @contextlib.asynccontextmanager
    async def explaining(self, access: str, key: bytes, *, prefix: bool = False) -> AsyncIterator[None]:
        """Turn "permission denied" in the block into a `SiteError` that names `access` to the key, and the remedy."""
        try:
            yield
        except errors.PermissionDenied:
            keys = f"the key {printable(key)}"
            if prefix:
                keys = f"any key with the prefix {printable(key)}" if key else "any key"
            # A guarded write also reads the key.
            kind = "readwrite" if access == "write" else access
            grant = ("raftctl", "role", "grant-permission", *["--prefix"] * prefix)
            command = self._complete(quoting.command(*grant, Operand("ROLE"), Operand(kind), Operand(key)))
            remedy = f"Start the console with another --user, or ask root to run this for one of the roles:\n{command}"
            raise SiteError(f"User {self.user} may not {access} {keys}. {remedy}", 403) from None

    async def _check(self, span: Span) -> int:
        """Return the revision if the user may read a range. Servers also check the branch that they do not run."""
        read = RequestOp(request_range=RangeRequest(key=span[0], range_end=span[1]))
        return (await self._client.call(rpcs.REPEATABLE_TXN, TxnRequest(failure=[read]))).header.revision

    async def _clipped(self, span: Span) -> list[Span]:
        """Return the parts of a range that the user's roles may read, in key order."""
        if time.monotonic() >= self._due:
            roles = await role_grants(self._client, await self._client.auth.user_roles(self.user))
            self._grants = [one for grants in roles.values() for one in grants]
            self._due = time.monotonic() + GRANTS_SECONDS
        allowed = Permissions(self._grants, root=False).read
        first, end = interval(*span)
        starts = (max(first, one.key) for one in self._grants)
        parts = {allowed.around(key) for key in starts if allowed.covers_keys([key]) and (end is None or key < end)}
        return [(max(first, low), min(filter(None, (high, end)), default=NO_END)) for low, high in sorted(parts)]


async def role_grants(client: AsyncClient, roles: Iterable[str]) -> dict[str, list[Permission]]:
    """Return the permissions of each role. The role root has no list, and need not have been created."""
    return {
        role: [] if role == ROOT else list((await client.call(rpcs.ROLE_GET, rpcs.ROLE_GET.request(role=role))).perm)
        for role in roles
    }
