"""Finds out whether this member's history is superseded (docs/decisions/0043).

The member asks the URLs in its member list at its start, and again while it meets strangers or is superseded. A forced
member asks its former peers for as long as it is alone. A call from another member merely makes it ask, so a copy
elsewhere cannot stop it. The one exception is a voter that has always been alone, which has no member list to ask.
"""

import asyncio
import contextlib
import logging
from functools import partial

from raftkv import errors
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import NOBODY, NodeId, Role
from raftkv.replica.members.precedence import Contact, Side, is_superseded, must_wait
from raftkv.replica.members.standing import Fact, decode_facts, described_side, url_hash
from raftkv.replica.replica import Replica
from raftkv.server.member.host import Host, OpenData
from raftkv.server.recovery import markers
from raftkv.server.recovery.registration import ASK_SECONDS
from raftkv.transport.grpc.timeouts import within
from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.client import NoAnswer, PeerClient
from raftkv.transport.peer.histories import AGREED_ID, is_agreed

logger = logging.getLogger(__name__)

PAUSE_SECONDS = 1.0
"""Longest pause between two rounds of calls while there is a reason to ask, and between two attempts to save."""
START_SECONDS = 3.0
"""Maximum time for which a forced member waits for its former peers before it serves."""
REMEDY = (
    "No data was changed. To keep the other history, save any writes that only this one has (`raftctl snapshot save`), "
    "and stop its members. To keep this one, stop the members of the other, and run `raftctl member keep-history`"
)


class Supersession:
    """Keeps the `Standing` of one replica up to date, and saves it."""

    def __init__(self, replica: Replica, authenticator: PeerAuthenticator, host: Host, data: OpenData) -> None:
        """Prepare `ask` and `save`.

        Args:
            replica: has the standing.
            authenticator: knows this member's history, and the strangers.
            host: provides the disk and the calls.
            data: the data from which the replica was built.
        """
        self._replica = replica
        self._standing = replica.api.standing
        self._authenticator = authenticator
        self._host = host
        self._data_dir, self._ancestors = data.data_dir, data.identity.ancestors
        self._peers = PeerClient(host.caller())
        self._ask_now, self._save_now = asyncio.Event(), asyncio.Event()
        self._logged: tuple[str, ...] = ()
        self._standing.subscribe(self._changed)
        authenticator.subscribe(self._ask_now.set)
        self._standing.begin(data.identity.history, data.facts)

    def _changed(self) -> None:
        self._ask_now.set()
        self._save_now.set()
        before, self._logged = self._logged, self._standing.superseded_by
        if self._logged and self._logged != before:
            others = " and ".join(self._logged)
            logger.error("this member's history is superseded by %s, and serves no keys or leases. %s", others, REMEDY)
        elif before and not self._logged:
            logger.warning("this member's history is no longer superseded by %s", " and ".join(before))

    def _side(self) -> Side:
        return self._standing.side(self._authenticator.history, self._ancestors)

    # Calls of other members

    def called(self, request: peer_pb2.DescribeRequest, address: str) -> None:
        """Take note of a call of `Peer.Describe` from `address`. Its sender may be anybody."""
        caller, own, standing = request.caller, self._authenticator, self._standing
        if caller.cluster_id != own.cluster_id or not caller.member_id or not AGREED_ID.fullmatch(caller.history):
            return
        if caller.history == own.history:
            standing.note_answer(caller.member_id, is_stranger=False)
            if any(map(standing.is_news, decode_facts(request.facts))):
                self._ask_now.set()
            return
        # It still gets its answer, from which it may learn that it is superseded.
        self._report(caller, address)
        listed, urls = request.listed, self._replica.state.membership.peers.get(own.member_id, ())
        leads_it = request.leading and (own.member_id == listed.ID or not {*listed.peerURLs}.isdisjoint(urls))
        if (
            leads_it
            and not standing.superseded_by
            and is_superseded(self._side(), Side(caller.history), Contact.LEADER)
        ):
            text = "member %x, at %s, says that it leads the history %s, which lists this member"
            logger.warning(text, caller.member_id, address, caller.history)
            standing.add([Fact(caller.history)])

    def _report(self, stranger: log_pb2.Identity, address: str) -> None:
        with contextlib.suppress(StatusError):
            self._authenticator.check_history(stranger.history, stranger.member_id, address)

    # Calls to other members

    async def ask(self) -> None:
        """Ask the other members whenever there is a reason to, until cancelled."""
        own, calls = self._authenticator, dict[str, asyncio.Task[object]]()
        membership = self._replica.state.membership
        if not is_agreed(own.history):
            await self._replica.until(lambda: is_agreed(own.history), lazy=True)
        if self._standing.starting:
            # Until the entry of the forced start is applied, the list is that of the ancestor.
            await self._replica.until(lambda: membership.history == own.history)
            with contextlib.suppress(TimeoutError):
                await within(START_SECONDS, asyncio.gather(*map(self._ask_before_serving, membership.former_urls)))
            self._standing.finish_start()
        try:
            while True:
                self._standing.add()
                self._ask_now.clear()
                # A member that does not answer must not delay the calls to the others.
                for url in [url for url, call in calls.items() if call.done()]:
                    calls.pop(url).result()
                for member, urls in (*membership.peers.items(), (NOBODY, membership.former_urls)):
                    for url in urls:
                        if member != own.member_id and url not in calls:
                            calls[url] = asyncio.ensure_future(self._ask_at(member, url))
                is_urgent = self._standing.superseded_by or own.strangers() or membership.former_urls
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._ask_now.wait(), PAUSE_SECONDS if is_urgent else None)
        finally:
            for call in calls.values():
                call.cancel()

    async def _ask_before_serving(self, url: str) -> None:
        while (other := await self._ask_at(NOBODY, url)) and must_wait(self._side(), other):  # noqa: ASYNC110
            await asyncio.sleep(PAUSE_SECONDS / 10)

    async def _ask_at(self, member: NodeId, url: str) -> Side | None:
        """Ask a listed member, or with `NOBODY` a former peer. Return its history if that is another one."""
        own, standing = self._authenticator, self._standing
        listed_at = self._replica.state.membership.listed_at.get(url, 0)
        request = peer_pb2.DescribeRequest(
            caller=log_pb2.Identity(cluster_id=own.cluster_id, member_id=own.member_id, history=own.history),
            leading=self._replica.node.role is Role.LEADER and not standing.superseded_by,
            # A forced copy asks the peers of its original, and must not supersede one of them.
            listed=rpc_pb2.Member(ID=member, peerURLs=[url]) if member else None,
            facts=standing.encoded_facts,
        )
        try:
            answer = await self._peers.describe(url, request, timeout=ASK_SECONDS)
        except (NoAnswer, errors.NotLeader):
            return None
        other = described_side(answer)
        if answer.identity.cluster_id != own.cluster_id or not AGREED_ID.fullmatch(other.history):
            return None
        standing.note_answer(member, is_stranger=other.history != own.history)
        if other.history == own.history:
            standing.add(decode_facts(answer.facts))
            return None
        if member and is_superseded(self._side(), other, Contact.LISTED_URL):
            standing.add([Fact(other.history, url=url_hash(url), listed_at=listed_at)])
        # Without a replica, a member does not say whether it is superseded. It asks in turn before it serves.
        elif not member and answer.phase:
            self._report(answer.identity, url)
            if is_superseded(self._side(), other, Contact.FORMER_URL):
                standing.add([Fact(other.history)])
        return other

    # The disk

    async def save(self) -> None:
        """Write a marker file for each new fact, until cancelled."""
        failed = False
        while True:
            await self._save_now.wait()
            self._save_now.clear()
            while facts := self._standing.unsaved:
                write = partial(
                    markers.write_facts, self._host.disk, self._data_dir, self._authenticator.history, facts
                )
                try:
                    await self._host.blocking(write)
                except OSError as error:
                    if not failed:
                        logger.error("cannot record whether this member is superseded, and will retry: %s", error)
                    failed = True
                    await asyncio.sleep(PAUSE_SECONDS)
                else:
                    self._standing.saved(facts)
