"""Lets tools reach members whose client URLs work only on their own machines, such as embedded ones.

`ENDPOINT#member=ID` stands for the member with that ID (hexadecimal), reached through the member at ENDPOINT. It is
valid as the `endpoint` of a call that asks about one member.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Coroutine, Iterable, Sequence
from typing import cast

from raftkv.client import AsyncClient, ClientError, Member, NotConnected
from raftkv.client.internal import HTTPS, NO_RESPONSE, RELAY, RELAY_MARK, is_local, target, with_scheme
from raftkv.errors import NotSupportedForLearner
from raftkv.pb.members_pb2 import RelayRequest, RelayResponse
from raftkv.pb.rpc_pb2 import MemberListResponse
from raftkv.protocol.status import Code


async def list_members(client: AsyncClient, timeout: float | None = None) -> list[Member]:
    """Return the members, even if the client reaches only a learner. Like etcd's, that refuses MemberList.

    Raises:
        ClientError: no endpoint lists them.
    """
    try:
        return await client.admin.members(timeout=timeout)
    except ClientError as error:
        if error.message != NotSupportedForLearner.TEXT or not (found := await _first_relay(client)):
            raise
    _, answer = found
    return [Member.of(member) for member in MemberListResponse.FromString(answer.response).members]


def with_shared_loopback_url(members: Sequence[Member]) -> list[Member]:
    """Return the members that advertise the loopback URL of another. Those with a Unix socket are meant to be local."""
    uses = Counter(url for member in members for url in set(member.client_urls))
    shared = {url for url, count in uses.items() if count > 1 and is_local(url.removeprefix("http://"))}
    return [member for member in members if shared.intersection(member.client_urls) and not _has_socket(member)]


def _has_socket(member: Member) -> bool:
    return any(url.startswith("unix:") for url in member.client_urls)


def protected_urls(client: AsyncClient, member: Member) -> list[str]:
    """Return the advertised URLs of a member to which the client may send its password or token.

    If all given endpoints use TLS, these must too.
    """
    uses_tls = all(endpoint.startswith(HTTPS) for endpoint in client.endpoints)
    return [url for url in member.client_urls if url.lower().startswith(HTTPS) or not uses_tls]


def advertised_endpoint(client: AsyncClient, member: Member) -> str:
    """Return the endpoint among its `protected_urls` at which to ask a member; empty if none is usable."""
    given, usable = client.endpoints, []
    for url in protected_urls(client, member):
        with contextlib.suppress(ValueError):
            usable.append(target(url))
    return min(usable, key=lambda endpoint: endpoint not in given, default="")


async def relayed_endpoints(client: AsyncClient, members: Sequence[Member]) -> dict[int, str]:
    """Return an endpoint, by ID, for each member that advertises a Unix socket or the loopback URL of another member.

    The result is empty if no endpoint of the client can relay calls, as with etcd.
    """
    return await _through_relay(client, _hidden(members))


async def routes(client: AsyncClient, members: Sequence[Member]) -> dict[int, list[str]]:
    """Return the URLs of each member, by ID: its own unless that is hidden, and then one through a given endpoint."""
    hidden, relayed = _hidden(members), await _through_relay(client, members)
    found = {}
    for member in members:
        own = "" if member in hidden else advertised_endpoint(client, member)
        urls = (own and with_scheme(own), relayed.get(member.id))
        found[member.id] = list(dict.fromkeys(filter(None, urls)))
    return found


def _hidden(members: Sequence[Member]) -> list[Member]:
    misleading = with_shared_loopback_url(members)
    return [member for member in members if _has_socket(member) or member in misleading]


async def _through_relay(client: AsyncClient, members: Sequence[Member]) -> dict[int, str]:
    if not members or not (found := await _first_relay(client)):
        return {}
    url, answer = found
    own = answer.header.member_id
    return {one.id: url if one.id == own else f"{url}{RELAY_MARK}{one.id:x}" for one in members}


async def _first_relay(client: AsyncClient) -> tuple[str, RelayResponse] | None:
    """Return the URL and the response of the endpoint that is first to offer relaying."""

    async def ask(url: str) -> tuple[str, RelayResponse]:
        return url, await client.call(RELAY, RelayRequest(), endpoint=url)

    found = await first_success(ask(with_scheme(one)) for one in client.endpoints)
    return None if isinstance(found, ClientError) else found


async def first_success[T](calls: Iterable[Coroutine[None, None, T]]) -> T | ClientError:
    """Run one or more calls concurrently. Return the earliest result or, if all fail, the error of the first call."""
    tasks = [asyncio.create_task(call) for call in calls]
    try:
        for answer in asyncio.as_completed(tasks):
            with contextlib.suppress(ClientError):
                return await answer
        return cast(ClientError, tasks[0].exception())
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def cause(error: ClientError) -> str:
    """Return why a call to one endpoint has failed."""
    if isinstance(error, NotConnected) and error.causes:
        return next(iter(error.causes.values()))
    return NO_RESPONSE if error.code is Code.DEADLINE_EXCEEDED else error.message
