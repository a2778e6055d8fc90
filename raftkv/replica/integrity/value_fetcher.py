"""Single values that a member fetches from the others, so that it can send a snapshot of a damaged store.

This prevents a deadlock: a voter that needs a snapshot would wait for the leader's repair, while the repair waits for
that voter. A fetched value can be verified, because it is the same on all members and the leader still knows its
checksum. docs/design.md#repair has the rules.
"""

import logging
from dataclasses import dataclass

from raftkv.pb import peer_pb2
from raftkv.raft import NodeId
from raftkv.replica.runtime.protocols import RaftView
from raftkv.store.engine import DamagedValue
from raftkv.system.timeouts import VALUE_CALL_SECONDS
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.client import NoAnswer, PeerClient

logger = logging.getLogger(__name__)


@dataclass(eq=False, repr=False)
class ValueFetcher:
    """Asks the other members for values that are damaged here."""

    node: RaftView
    peers: PeerClient

    def __post_init__(self) -> None:
        self._last_source: NodeId = 0
        """The member that had the last value. It is asked first, so that a silent one delays only one value."""

    async def fetch_value(self, wanted: DamagedValue) -> bytes:
        """Return another member's copy of a value. It has the checksum that the value should have here.

        Raises:
            StoreDamaged: no member that responds has an intact copy.
        """
        request = peer_pb2.ValueRequest(revision=wanted.revision, sub_revision=wanted.sub_revision)
        others = [member for member in self.node.conf_state.members() if member != self.node.id]
        for member in sorted(others, key=lambda member: member != self._last_source):
            try:
                value = (await self.peers.call(member, rpcs.READ_VALUE, request, timeout=VALUE_CALL_SECONDS)).value
            except NoAnswer as error:
                logger.debug("no value of revision %d from member %x: %s", wanted.revision, member, error)
                continue
            if wanted.matches(value):
                self._last_source = member
                return value
        raise wanted.damage
