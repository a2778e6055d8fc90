"""Registration: a majority durably records a new member's start before that member takes part.

`raftkv.server.start.decision` lets a member without data start if enough voters deny knowing it. But votes and
acknowledgements go only to the candidate or the leader, so the rest of a majority need never hear from this member. It
therefore registers with voters, its registrars, and accepts no Raft message until enough of them have recorded it.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Mapping, Sequence

from raftkv.pb.peer_pb2 import Acquaintance, Introduction
from raftkv.raft import NodeId
from raftkv.replica.state.membership import Membership
from raftkv.system.backoff import Backoff
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.client import CallUrl, NoAnswer, PeerClient

logger = logging.getLogger(__name__)

ASK_SECONDS = 2.0
"""Timeout of a call to another member that may simply be repeated."""
PAUSE_SECONDS = (0.05, 1.0)
"""Shortest and longest pause before a member is asked again."""
FIRST_LOG_SECONDS = 3.0
LOG_SECONDS = 10.0
"""Time before the first log line about missing answers, and between later ones."""


def must_register(member: NodeId, membership: Membership) -> bool:
    """Return whether a member with neither a term nor a log must register.

    With up to two other members it does not: a first start then needs a denial from each of them.
    """
    return len(_other_peers(member, membership)) > 2


def _other_peers(member: NodeId, membership: Membership) -> dict[NodeId, Sequence[str]]:
    # Exclude peers at this member's own URLs. After a rejoin, its former ID is listed there until it has applied the
    # replacement.
    peers = membership.peers
    own = set(peers.get(member, ()))
    return {peer: urls for peer, urls in peers.items() if peer != member and own.isdisjoint(urls)}


def are_enough(others: Collection[NodeId], registrars: Collection[NodeId]) -> bool:
    """Return whether a member and its registrars are a majority of that member and the `others`.

    Then every set of denials that allows a first start would have to include a registrar.
    """
    return sum(voter in registrars for voter in others) >= (len(others) + 1) // 2


class Registration:
    """Registers one new member with a majority."""

    def __init__(
        self,
        authenticator: PeerAuthenticator,
        membership: Membership,
        call: CallUrl,
        announced: Callable[[], Mapping[NodeId, Sequence[str]]],
    ) -> None:
        """Prepare the registration.

        Args:
            authenticator: identifies the new member.
            membership: the members known at the start. Responses may bring newer lists.
            call: calls another member by its URL.
            announced: returns the newer URLs that callers have announced, by member. Without them, it could not
                succeed if all other members have moved.
        """
        self._announced = announced
        self._member_id = authenticator.member_id
        self._peers = PeerClient(call, authenticator.metadata)
        self._own_urls = set(membership.peers.get(authenticator.member_id, ()))
        self._urls = _other_peers(authenticator.member_id, membership)
        self._others = membership.latest_voters - {authenticator.member_id}
        """The other voters in the newest member list so far."""
        self._changed_at = membership.changed_at
        self._found: set[NodeId] = set()
        self._asking: dict[NodeId, asyncio.Task[None]] = {}
        self._asked = asyncio.Event()
        """Set after each call, even a failed one, because a new URL may have been announced meanwhile."""

    async def run(self) -> None:
        """Ask the other members until enough voters have recorded this one, however long it takes."""
        loop = asyncio.get_running_loop()
        log_at = loop.time() + FIRST_LOG_SECONDS
        try:
            while not are_enough(self._others, self._found):
                peers = {*self._urls, *self._announced()} - {self._member_id}
                for peer in sorted(peers - self._asking.keys()):
                    self._asking[peer] = loop.create_task(self._ask(peer))
                await self._asked.wait()
                self._asked.clear()
                if loop.time() >= log_at and not are_enough(self._others, self._found):
                    log_at = loop.time() + LOG_SECONDS
                    missing = ", ".join(f"{voter:x}" for voter in sorted(self._others - self._found))
                    logger.warning("waiting for a majority to record this new member: no answer from %s", missing)
        finally:
            for task in self._asking.values():
                task.cancel()

    async def _ask(self, peer: NodeId) -> None:
        """Ask one member until cancelled. Even a registrar is asked again, because its member list may change."""
        backoff, answered = Backoff(*PAUSE_SECONDS), False
        while True:
            if (answer := await self._introduce(peer)) is not None:
                self._note(peer, answer)
                answered = True
            self._asked.set()
            await asyncio.sleep(backoff.max_seconds if answered else backoff.next_delay())

    def _note(self, peer: NodeId, answer: Acquaintance) -> None:
        self._found.add(peer)
        if answer.changed_at > self._changed_at:
            self._changed_at = answer.changed_at
            self._urls.update(
                (one.ID, one.peerURLs) for one in answer.members if self._own_urls.isdisjoint(one.peerURLs)
            )
            own = self._member_id
            # A list without this member is from before its addition, and may lack other voters too.
            if any(own == one.ID for one in answer.members):
                self._others = {one.ID for one in answer.members if not one.isLearner} - {own}

    async def _introduce(self, peer: NodeId) -> Acquaintance | None:
        # Try announced URLs first, because a copy of a member that has moved may still answer at its old address.
        for url in dict.fromkeys([*self._announced().get(peer, ()), *self._urls.get(peer, ())]):
            with contextlib.suppress(NoAnswer):
                return await self._peers.call(peer, rpcs.INTRODUCE, Introduction(), timeout=ASK_SECONDS, url=url)
        return None
