"""Messages between members: two ordered gRPC streams per direction, and unary calls beside them.

In reading order:

    transport, codec      the streams of Raft messages, and their wire format
    lanes                 the queues of urgent messages and of entries
    authentication        the check of a call's cluster, sender and recipient
    histories             the IDs of histories, and which of them belong together
    addresses             where responses go when a member has moved
    snapshot              the transfer of a whole store
    client, unary         calls that are not part of consensus, and their connections
    rpcs                  one typed constant for each method
    connection, resolver  the gRPC client that all of these use, and its name lookups
    happy_eyeballs        the choice among several addresses
"""

from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.client import PeerClient
from raftkv.transport.peer.transport import PeerTransport

__all__ = ["PeerAuthenticator", "PeerClient", "PeerTransport"]
