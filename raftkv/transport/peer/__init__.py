"""Messages between members: one ordered gRPC stream per direction, and unary calls beside them."""

from raftkv.transport.peer.authentication import PeerAuthenticator
from raftkv.transport.peer.snapshot import SNAPSHOT
from raftkv.transport.peer.transport import MESSAGES, PeerTransport
from raftkv.transport.peer.unary import PeerClient

__all__ = ["MESSAGES", "SNAPSHOT", "PeerAuthenticator", "PeerClient", "PeerTransport"]
