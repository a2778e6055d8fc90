"""Finds out whether this member's history is superseded, by rules 2 and 3 of docs/design.md#histories.

The member asks the URLs in its member list at its start, and again while it meets strangers or is superseded. A call
from another member merely makes it ask, so a copy elsewhere cannot stop it. The one exception is a voter that has never
had another member, and so has nobody to ask.

A member that is alone accepts no Raft message, so Raft cannot tell it that its data is from before others were added.
It learns that from the call of their leader.

Until it has caught up, a lagging member may be superseded through a URL that has left the member list. If damage cuts
the record of a forced start off the end of the log, the member has its earlier history again.
"""

import asyncio
import contextlib
import logging
from functools import partial

from raftkv import errors
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import ConflictingHistories, NodeId, Role
from raftkv.replica.members.standing import Successor, decode_successor, url_hash
from raftkv.replica.replica import Replica
from raftkv.server.datadir import markers
from raftkv.server.member.host import Host, OpenData
from raftkv.server.start.registration import ASK_SECONDS
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.client import NoAnswer, PeerClient
from raftkv.transport.peer.histories import AGREED_ID, FORCED, is_agreed

logger = logging.getLogger(__name__)

PAUSE_SECONDS = 1.0
"""Longest pause between two rounds of calls while there is a reason to ask, and between two attempts to save."""
REMEDY = (
    "No data was changed, and each history may have writes that the other lacks. Run `raftctl doctor` with the "
    "endpoints of both, and follow docs/runbook.md#two-histories"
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
        self._standing.subscribe(self._changed)
        authenticator.subscribe(self._ask_now.set)
        self._standing.update(data.successor)

    def _changed(self) -> None:
        self._ask_now.set()
        self._save_now.set()
        if successor := self._standing.successor:
            text = "this member's history is superseded by %s, and serves no keys or leases. %s"
            logger.error(text, successor.history, REMEDY)
        else:
            logger.warning("this member's history is no longer superseded, because its member list was outdated")

    # Calls of other members

    async def called(self, request: peer_pb2.DescribeRequest, address: str) -> bool:
        """Take note of a call of `Peer.Describe` from `address`. Its sender may be anybody.

        Return whether the caller is a stranger whose ID this history has removed, and this history has a leader.
        """
        caller, own, standing = request.caller, self._authenticator, self._standing
        if caller.cluster_id != own.cluster_id or not caller.member_id or not AGREED_ID.fullmatch(caller.history):
            return False
        if caller.history == own.history:
            standing.note_answer(caller.member_id, is_stranger=False)
            if request.superseded and not standing.successor:
                self._ask_now.set()
            self._stop_if_outgrown(request, address)
            return False
        # This raises the alert. The stranger still gets its answer, from which it may learn that it is superseded.
        with contextlib.suppress(StatusError):
            own.check_history(caller.history, caller.member_id, address)
        if not standing.successor and self._yields_to_leader(request):
            text = "member %x, at %s, says that it leads the history %s, which lists this member"
            logger.warning(text, caller.member_id, address, caller.history)
            standing.update(Successor(caller.history))
        return self._replica.state.membership.is_removed(caller.member_id) and await self._has_leader()

    def _stop_if_outgrown(self, request: peer_pb2.DescribeRequest, address: str) -> None:
        """Stop if this member leads alone, but an unknown leader of the same history lists it."""
        node, caller = self._replica.node, request.caller.member_id
        is_unknown = caller != node.id and not self._replica.state.membership.is_removed(caller)
        both_lead = request.leading and node.role is Role.LEADER
        if is_unknown and both_lead and node.id == request.listed.ID and self._authenticator.is_alone():
            evidence = f"this member has no other member, but member {caller:x}, at {address}, says that it leads it"
            self._replica.fail_stop.fail(ConflictingHistories(evidence))

    def _yields_to_leader(self, request: peer_pb2.DescribeRequest) -> bool:
        """Apply rule 3 to the call of a stranger."""
        own, listed = self._authenticator.member_id, request.listed
        urls = self._replica.state.membership.peers.get(own, ())
        is_listed = own == listed.ID or not {*listed.peerURLs}.isdisjoint(urls)
        return request.leading and is_listed and request.caller.history not in self._ancestors and self._was_alone()

    def _was_alone(self) -> bool:
        """Return whether this voter has never had another member. Strangers may call before its log is replayed."""
        return not self._replica.state.membership.removed and self._authenticator.is_alone()

    async def _has_leader(self) -> bool:
        """Return whether a quorum confirms a leader. After a pause, a member may remember one that is long gone."""
        if self._replica.node.leader:
            with contextlib.suppress(TimeoutError, StatusError):
                await asyncio.wait_for(self._replica.api.consensus.linearizable(), ASK_SECONDS / 2)
                return True
        return False

    # Calls to other members

    async def ask(self) -> None:
        """Ask the other members whenever there is a reason to, until cancelled."""
        own, calls = self._authenticator, dict[str, asyncio.Task[None]]()
        if not is_agreed(own.history):
            await self._replica.until(lambda: is_agreed(own.history), lazy=True)
        try:
            while True:
                self._standing.update()
                self._ask_now.clear()
                # A member that does not answer must not delay the calls to the others.
                for url in [url for url, call in calls.items() if call.done()]:
                    calls.pop(url).result()
                for member, urls in self._replica.state.membership.peers.items():
                    for url in urls:
                        if member != own.member_id and url not in calls:
                            calls[url] = asyncio.ensure_future(self._ask_at(member, url))
                is_urgent = self._standing.successor or own.strangers()
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._ask_now.wait(), PAUSE_SECONDS if is_urgent else None)
        finally:
            for call in calls.values():
                call.cancel()

    async def _ask_at(self, member: NodeId, url: str) -> None:
        """Ask at the URL of a listed member, and apply rule 2 if a stranger answers."""
        own, standing = self._authenticator, self._standing
        listed_at = self._replica.state.membership.listed_at.get(url, 0)
        request = peer_pb2.DescribeRequest(
            caller=log_pb2.Identity(cluster_id=own.cluster_id, member_id=own.member_id, history=own.history),
            leading=self._replica.node.role is Role.LEADER,
            listed=rpc_pb2.Member(ID=member, peerURLs=[url]),
            superseded=standing.successor is not None,
        )
        try:
            answer = await self._peers.call_at(url, rpcs.DESCRIBE, request, timeout=ASK_SECONDS)
        except NoAnswer, errors.NotLeader:
            return
        other = answer.identity
        if other.cluster_id != own.cluster_id or not AGREED_ID.fullmatch(other.history):
            return
        standing.note_answer(member, is_stranger=other.history != own.history)
        if other.history == own.history:
            standing.update(decode_successor(answer.successor))
        elif other.history.startswith(FORCED) and (
            own.history in other.ancestors or (answer.rejects_caller and not own.history.startswith(FORCED))
        ):
            standing.update(Successor(other.history, url_hash(url), listed_at))

    # The disk

    async def save(self) -> None:
        """Keep the marker file equal to the standing, until cancelled."""
        failed = False
        while True:
            await self._save_now.wait()
            self._save_now.clear()
            history, successor = self._authenticator.history, self._standing.successor
            try:
                await self._host.blocking(
                    partial(markers.write_successor, self._host.disk, self._data_dir, history, successor)
                )
            except OSError as error:
                if not failed:
                    logger.error("cannot record whether this member is superseded, and will retry: %s", error)
                failed = True
                await asyncio.sleep(PAUSE_SECONDS)
                self._save_now.set()
