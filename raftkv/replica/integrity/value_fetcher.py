"""Single values that a member fetches from the others, so that it can send a snapshot of a damaged store.

This prevents a deadlock: a voter that needs a snapshot would wait for the leader's repair, while the repair waits for
that voter. A fetched value can be verified, because it is the same on all members and the leader still knows its
checksum. docs/decisions/0026 has the rules.
"""

import logging

from google.protobuf.message import DecodeError

from raftkv.pb import peer_pb2
from raftkv.protocol.status import StatusError
from raftkv.raft import NodeId
from raftkv.replica.runtime.protocols import CallPeer, RaftView
from raftkv.store.engine import DamagedValue

logger = logging.getLogger(__name__)

PEER_READ_VALUE = "/raftkvpb.Peer/ReadValue"
CALL_SECONDS = 5.0


class ValueFetcher:
    """Asks the other members for values that are damaged here."""

    def __init__(self, node: RaftView, call_peer: CallPeer) -> None:
        self._node = node
        self._call_peer = call_peer
        self._last_source: NodeId = 0
        """The member that had the last value. It is asked first, so that a silent one delays only one value."""

    async def fetch_value(self, wanted: DamagedValue) -> bytes:
        """Return another member's copy of a value. It has the checksum that the value should have here.

        Raises:
            StoreDamaged: no member that responds has an intact copy.
        """
        request = peer_pb2.ValueRequest(revision=wanted.revision, sub_revision=wanted.sub_revision).SerializeToString()
        others = [member for member in self._node.conf_state.members() if member != self._node.id]
        for member in sorted(others, key=lambda member: member != self._last_source):
            try:
                answer = await self._call_peer(member, PEER_READ_VALUE, request, CALL_SECONDS)
                value = peer_pb2.StoredValue.FromString(answer).value
            except (ConnectionError, StatusError, DecodeError) as error:
                logger.debug("no value of revision %d from member %x: %s", wanted.revision, member, error)
                continue
            if wanted.matches(value):
                self._last_source = member
                return value
        raise wanted.damage
