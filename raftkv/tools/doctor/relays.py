"""Lets tools reach members whose client URLs work only on their own machines, such as embedded ones.

`ENDPOINT#member=ID` stands for the member with that ID (hexadecimal), reached through the member at ENDPOINT. It is
valid as the `endpoint` of a call that asks about one member.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Sequence

from raftkv.client import AsyncClient, ClientError, Member
from raftkv.client._core import endpoints
from raftkv.client._core.relay import RELAY
from raftkv.pb.members_pb2 import RelayRequest


async def relayed_endpoints(client: AsyncClient, members: Sequence[Member]) -> dict[int, str]:
    """Return an endpoint, by ID, for each member that advertises a Unix socket or the loopback URL of another member.

    The result is empty if no endpoint of the client can relay calls, as with etcd.
    """
    uses = Counter(url for member in members for url in set(member.client_urls))

    def is_private(url: str) -> bool:
        return url.startswith("unix:") or (uses[url] > 1 and endpoints.is_local(url.removeprefix("http://")))

    hidden = [member.id for member in members if any(map(is_private, member.client_urls))]
    if not hidden or not (found := await _first_relay(client)):
        return {}
    url, own = found
    return {member: url if member == own else f"{url}{endpoints.RELAY_MARK}{member:x}" for member in hidden}


async def _first_relay(client: AsyncClient) -> tuple[str, int] | None:
    """Return the URL and the member ID of the endpoint that is first to offer relaying."""

    async def ask(url: str) -> tuple[str, int]:
        return url, (await client.call(RELAY, RelayRequest(), endpoint=url)).header.member_id

    tasks = [asyncio.create_task(ask(endpoints.with_scheme(target))) for target in client.endpoints]
    try:
        for answer in asyncio.as_completed(tasks):
            with contextlib.suppress(ClientError):
                return await answer
        return None
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
