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
from raftkv.errors import NotSupportedForLearner
from raftkv.pb.members_pb2 import RelayRequest, RelayResponse
from raftkv.pb.rpc_pb2 import MemberListResponse


async def list_members(client: AsyncClient) -> list[Member]:
    """Return the members, even if the client reaches only a learner. Like etcd's, that refuses MemberList.

    Raises:
        ClientError: no endpoint lists them.
    """
    try:
        return await client.admin.members()
    except ClientError as error:
        if error.message != NotSupportedForLearner.TEXT or not (found := await _first_relay(client)):
            raise
    _, answer = found
    return [Member.of(member) for member in MemberListResponse.FromString(answer.response).members]


def with_shared_loopback_url(members: Sequence[Member]) -> list[Member]:
    """Return the members that advertise the loopback URL of another. Those with a Unix socket are meant to be local."""
    uses = Counter(url for member in members for url in set(member.client_urls))
    shared = {url for url, count in uses.items() if count > 1 and endpoints.is_local(url.removeprefix("http://"))}
    return [member for member in members if shared.intersection(member.client_urls) and not _has_socket(member)]


def _has_socket(member: Member) -> bool:
    return any(url.startswith("unix:") for url in member.client_urls)


async def relayed_endpoints(client: AsyncClient, members: Sequence[Member]) -> dict[int, str]:
    """Return an endpoint, by ID, for each member that advertises a Unix socket or the loopback URL of another member.

    The result is empty if no endpoint of the client can relay calls, as with etcd.
    """
    misleading = with_shared_loopback_url(members)
    hidden = [member.id for member in members if _has_socket(member) or member in misleading]
    if not hidden or not (found := await _first_relay(client)):
        return {}
    url, answer = found
    own = answer.header.member_id
    return {member: url if member == own else f"{url}{endpoints.RELAY_MARK}{member:x}" for member in hidden}


async def _first_relay(client: AsyncClient) -> tuple[str, RelayResponse] | None:
    """Return the URL and the response of the endpoint that is first to offer relaying."""

    async def ask(url: str) -> tuple[str, RelayResponse]:
        return url, await client.call(RELAY, RelayRequest(), endpoint=url)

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
