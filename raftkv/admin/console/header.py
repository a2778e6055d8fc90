"""The calls that every page makes: they name the cluster and the user, and tell whether the cluster works."""

import asyncio
import time
from collections.abc import AsyncIterator

from raftkv.admin.console.site import Json, explain
from raftkv.client import AsyncClient, ClientError, Closed, rpcs
from raftkv.client.errors import is_transient
from raftkv.client.internal import HTTPS
from raftkv.pb.rpc_pb2 import MemberListRequest

PULSE_SECONDS = 1.0
"""Time between two probes of the cluster."""
PULSE_TIMEOUT_SECONDS = 2.5
"""Time limit of a probe. Together with `PULSE_SECONDS`, it must be less than `PATIENCE_MS` in api.js."""


class Header:
    """Says where the console acts, and as whom."""

    def __init__(self, client: AsyncClient, user: str, *, read_only: bool) -> None:
        """Describe one run of the console.

        Args:
            user: the name under which `client` acts; empty: none.
        """
        self._client = client
        self._user = user
        self._read_only = read_only
        self._probing: asyncio.Task[Json] | None = None
        self._due = 0.0

    async def session(self) -> Json:
        """Return what the command was given. This needs no member."""
        endpoints = [endpoint.removeprefix(HTTPS) for endpoint in self._client.endpoints]
        return {"endpoints": endpoints, "user": self._user, "readOnly": self._read_only}

    async def pulse(self) -> AsyncIterator[Json]:
        """Yield, about once a second, the cluster's ID and the names of its members, or why it serves no reads.

        Raises:
            Closed: the client was closed.
        """
        while True:
            # All tabs, and all parts of a page, share one probe.
            if self._probing is None or (self._probing.done() and time.monotonic() >= self._due):
                self._probing, self._due = asyncio.create_task(self._probe()), time.monotonic() + PULSE_SECONDS
            yield await asyncio.shield(self._probing)
            await asyncio.sleep(self._due - time.monotonic())

    async def _probe(self) -> Json:
        listed, read = await asyncio.gather(
            self._client.call(rpcs.MEMBER_LIST, MemberListRequest(), timeout=PULSE_TIMEOUT_SECONDS),
            self._client.admin.health(timeout=PULSE_TIMEOUT_SECONDS),
            return_exceptions=True,
        )
        if isinstance(read, ClientError) and not isinstance(read, Closed):
            return {"problem": _outage(read, responds=not isinstance(listed, BaseException))}
        if isinstance(read, BaseException):
            raise read
        if isinstance(listed, BaseException):
            return {}
        names = sorted(member.name for member in listed.members if member.name)
        return {"id": f"{listed.header.cluster_id:x}", "members": names}


def _outage(error: ClientError, *, responds: bool) -> str:
    """Say why a read has failed. The text stays the same during an outage, because a new one refreshes the pages."""
    if not is_transient(error):
        return f"The cluster refuses reads: {explain(error)}"
    if responds:
        return "The cluster serves no reads, probably because it has no quorum."
    return "The cluster is unreachable, or has no quorum."
