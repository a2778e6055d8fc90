"""Messages between members: one ordered gRPC stream per direction, and unary calls beside them.

In reading order:

    transport, codec      the streams of Raft messages, and their wire format
    authentication        the check of a call's cluster, sender and recipient
    addresses             where responses go when a member has moved
    snapshot              the transfer of a whole store
    unary                 calls that are not part of consensus
    connection, resolver  the gRPC client that all of these use, and its name lookups
"""

from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.snapshot import SNAPSHOT
from raftkv.transport.peer.transport import MESSAGES, PeerTransport
from raftkv.transport.peer.unary import PeerClient

__all__ = ["MESSAGES", "SNAPSHOT", "PeerAuthenticator", "PeerClient", "PeerTransport"]
