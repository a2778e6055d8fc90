"""Finds out whether this member's history must yield to another one (docs/decisions/0043).

The member asks the URLs in its member list at its start, and again while it meets strangers or yields. It believes only
the answers. A call from another member merely makes it ask, so a copy elsewhere cannot stop it. The one exception is a
sole founder, which has no member list to ask.
"""

import asyncio
import contextlib
import logging
from collections.abc import Iterable
from functools import partial

from raftkv import errors
from raftkv.pb import log_pb2, peer_pb2, rpc_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import EntryKind, NodeId, Role
from raftkv.replica.members.standing import Fact, url_hash
from raftkv.replica.replica import Replica
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.member.host import Host
from raftkv.server.recovery import markers
from raftkv.server.recovery.witnesses import ASK_SECONDS
from raftkv.transport.grpc.inflight import within
from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.client import NoAnswer, PeerClient
from raftkv.transport.peer.histories import AGREED_ID, FOUNDED, is_agreed

logger = logging.getLogger(__name__)

PAUSE_SECONDS = 1.0
"""Longest pause between two rounds of calls while there is a reason to ask, and between two attempts to save."""
REMEDY = (
    "No data was changed. To keep the other history, save any writes that only this one has (`raftctl snapshot save`), "
    "and stop its members. To keep this one, stop the members of the other, and run `raftctl member keep-history`"
)


class Yielding:
    """Keeps the `Standing` of one replica up to date, and saves it."""

    def __init__(self, replica: Replica, authenticator: PeerAuthenticator, host: Host, data_dir: DataDir) -> None:
        """Prepare `ask` and `save`.

        Args:
            replica: a replica whose standing has the saved facts.
            authenticator: knows this member's history, and the strangers.
            host: provides the disk and the calls.
            data_dir: the locked data directory.
        """
        self._replica = replica
        self._standing = replica.api.standing
        self._authenticator = authenticator
        self._host = host
        self._data_dir = data_dir
        self._peers = PeerClient(host.caller())
        self._ask_now, self._save_now = asyncio.Event(), asyncio.Event()
        self._logged: tuple[str, ...] = ()
        self._standing.subscribe(self._changed)
        authenticator.subscribe(self._ask_now.set)
        self._changed()

    def _changed(self) -> None:
        self._ask_now.set()
        self._save_now.set()
        before, self._logged = self._logged, self._standing.yields_to
        if self._logged and self._logged != before:
            others = " and ".join(self._logged)
            logger.error("this member's history yields to %s, and serves no keys or leases. %s", others, REMEDY)
        elif before and not self._logged:
            logger.warning("this member's history no longer yields to %s", " and ".join(before))

    def facts(self) -> list[peer_pb2.HistoryFact]:
        """Return what this member knows about other histories, as it is sent to the members of its own."""
        return [peer_pb2.HistoryFact(**one._asdict()) for one in self._standing.current]

    # Calls of other members

    def called(self, request: peer_pb2.DescribeRequest, address: str) -> None:
        """Take note of a call of `Peer.Describe` from `address`. Its sender may be anybody."""
        caller, own, standing = request.caller, self._authenticator, self._standing
        if caller.cluster_id != own.cluster_id or not caller.member_id or not AGREED_ID.fullmatch(caller.history):
            return
        if caller.history == own.history:
            if any(map(standing.is_news, _decoded(request.facts))):
                self._ask_now.set()
            return
        # This counts and logs the stranger. It still gets its answer, from which it may learn that it must yield.
        with contextlib.suppress(StatusError):
            own.check_history(caller.history, caller.member_id, address)
        fact = Fact(caller.history)
        if (
            request.leading
            and not standing.yields_to
            and standing.is_news(fact)
            and self._is_sole_founder_at(request.listed)
        ):
            logger.warning(
                "member %x, at %s, says that it leads the history %s, which lists this member",
                caller.member_id,
                address,
                caller.history,
            )
            standing.add([fact])

    def _is_sole_founder_at(self, listed: rpc_pb2.Member) -> bool:
        """Return whether this member has founded its history alone, has always been alone, and is the `listed` one."""
        own, membership = self._authenticator, self._replica.state.membership
        if not own.history.startswith(FOUNDED) or membership.removed or len(membership.peers) > 1:
            return False
        # The peer port is served before the log is replayed, so the other members may not be applied yet.
        log, applied = self._replica.node.log, self._replica.state.index
        if applied < log.snapshot_index:
            return False
        if any(entry.kind is EntryKind.CONF_CHANGE for entry in log.slice(applied + 1, log.last_index + 1)):
            return False
        return own.member_id == listed.ID or not {*listed.peerURLs}.isdisjoint(membership.peers.get(own.member_id, ()))

    # Calls to other members

    async def ask(self) -> None:
        """Ask the other members whenever there is a reason to, until cancelled."""
        own, calls = self._authenticator, dict[str, asyncio.Task[None]]()
        if not is_agreed(own.history):
            await self._replica.until(lambda: is_agreed(own.history), lazy=True)
        try:
            while True:
                self._standing.add()
                self._ask_now.clear()
                # A member that does not answer must not delay the calls to the others.
                for url in [url for url, call in calls.items() if call.done()]:
                    calls.pop(url).result()
                for member, urls in self._replica.state.membership.peers.items():
                    for url in urls:
                        if member != own.member_id and url not in calls:
                            calls[url] = asyncio.ensure_future(self._ask_at(member, url))
                if self._standing.yields_to or own.strangers():
                    with contextlib.suppress(TimeoutError):
                        await within(PAUSE_SECONDS, self._ask_now.wait())
                else:
                    await self._ask_now.wait()
        finally:
            for call in calls.values():
                call.cancel()

    async def _ask_at(self, member: NodeId, url: str) -> None:
        own, listed_at = self._authenticator, self._replica.state.membership.listed_at.get(url, 0)
        request = peer_pb2.DescribeRequest(
            caller=log_pb2.Identity(cluster_id=own.cluster_id, member_id=own.member_id, history=own.history),
            leading=self._replica.node.role is Role.LEADER,
            listed=rpc_pb2.Member(ID=member, peerURLs=[url]),
            facts=self.facts(),
        )
        try:
            answer = await self._peers.describe(url, request, timeout=ASK_SECONDS)
        except (NoAnswer, errors.NotLeader):
            return
        found = answer.identity
        if found.cluster_id != own.cluster_id:
            return
        if found.history == own.history:
            self._standing.add(_decoded(answer.facts))
        elif own.history in found.ancestors and AGREED_ID.fullmatch(found.history):
            self._standing.add([Fact(found.history, url=url_hash(url), listed_at=listed_at)])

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
                        logger.error("cannot record whether this member yields, and will retry: %s", error)
                    failed = True
                    await asyncio.sleep(PAUSE_SECONDS)
                else:
                    self._standing.saved(facts)


def _decoded(facts: Iterable[peer_pb2.HistoryFact]) -> list[Fact]:
    # The ID becomes part of a file's name.
    return [Fact(one.history, one.kept, one.url, one.listed_at) for one in facts if AGREED_ID.fullmatch(one.history)]
