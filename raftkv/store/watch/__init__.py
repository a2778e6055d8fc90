"""Watches: the hub finds the watchers of each change and queues the responses of each client's stream.

The package does not depend on an event loop or on gRPC. The replica passes committed changes to the hub and asks it to
sync watchers with history; the server's Watch service sends the queued responses.

Modules, in reading order:
- `stream`: `WatchStream`, the watchers and requests of one client.
- `hub`: `WatchHub`, which sends changes and history to the watchers.
- `index`: finds the watchers of a key.
- `event`: encodes responses.
- `backlog`: the recent events of a large group of watchers.
- `history`: batches of past changes, for watchers that are catching up.
- `lag`: decides whether a client is too slow for one response per revision.
- `progress`: progress requests that wait for a revision, and the streams that get eager notifications.
- `queue`: the response queue of a stream, and the memory limits.
"""

from raftkv.store.watch.hub import WatchHub
from raftkv.store.watch.queue import SEND_BYTES
from raftkv.store.watch.stream import WatchStream, watched_interval

__all__ = ["SEND_BYTES", "WatchHub", "WatchStream", "watched_interval"]
