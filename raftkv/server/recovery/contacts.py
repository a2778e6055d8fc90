"""Finding the other members, for a member whose own list of them may be unreadable."""

import asyncio
from collections.abc import Iterable

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import NodeId
from raftkv.transport.grpc import Context
from raftkv.transport.peer.authentication import PeerAuthenticator, announcement
from raftkv.transport.peer.client import CallUrl
from raftkv.transport.peer.paths import MEMBERS

ASK_SECONDS = 2.0
"""Timeout of one call to another member."""


class Contacts:
    """The peer URLs at which other members may be: from flags and files, from callers, and from member lists."""

    def __init__(self, authenticator: PeerAuthenticator, urls: Iterable[str], call: CallUrl) -> None:
        """Begin with the `urls` that are known locally. Responses from other clusters and histories are ignored."""
        self._authenticator = authenticator
        self._urls = set(urls)
        self._call = call

    def called(self, context: Context) -> NodeId:
        """Return the member that makes a call, and note the URLs that it announces.

        Raises:
            StatusError: the caller belongs to another cluster or history, or addresses another member.
        """
        sender = self._authenticator.sender(context)
        self._urls.update(announcement(context).urls)
        return sender

    async def find(self) -> list[tuple[str, rpc_pb2.Member]]:
        """Return the other members that are running, each with the URL at which it has responded."""
        found: list[tuple[str, rpc_pb2.Member]] = []
        asked: set[str] = set()
        while urls := sorted(self._urls - asked):
            asked.update(urls)
            for url, known in zip(urls, await asyncio.gather(*map(self._ask, urls)), strict=True):
                others = [member for member in known.members if self._authenticator.member_id != member.ID]
                self._urls.update(listed for member in others for listed in member.peerURLs)
                found += [(url, member) for member in others if url in member.peerURLs]
        return found

    async def confirm_majority(self) -> bool:
        """Return whether a leader confirms that a healthy majority of the voters holds every committed entry."""
        return any(known.healthy_majority for known in await asyncio.gather(*map(self._ask, sorted(self._urls))))

    async def _ask(self, url: str) -> peer_pb2.KnownMembers:
        try:
            known = peer_pb2.KnownMembers.FromString(await self._call(url, MEMBERS, b"", timeout=ASK_SECONDS))
        except (StatusError, OSError, DecodeError):
            return peer_pb2.KnownMembers()
        return known if self._authenticator.is_own(known.cluster_id, known.history) else peer_pb2.KnownMembers()
