"""A member that an application carries with it, so that there is nothing else to run (docs/embed.md).

    peers = {"a": "127.0.0.1:2380", "b": "127.0.0.1:2381", "c": "127.0.0.1:2382"}
    with EmbeddedMember("a", "data/a", peers) as client:
        client.put("greeting", "Hello")

`async with` gives an `AsyncClient` instead.
"""

# The private modules:
#   _member       the context manager
#   _settings     its arguments, checked and turned into flags
#   _changes      what new settings would drop or break
#   _attachment   the thread that keeps this process attached, and the member's supervisor running
#   _reconcile    applies a new list of peers
#   _log          passes the member's log to `logging`
# The supervisor is in raftkv.supervision, because it must start without importing the client.

from raftkv.embed._attachment import EmbedError, SettingsConflict
from raftkv.embed._member import EmbeddedMember
from raftkv.embed._settings import PeerTls, RemoteClients

__all__ = ["EmbedError", "EmbeddedMember", "PeerTls", "RemoteClients", "SettingsConflict"]
