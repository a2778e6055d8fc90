"""The two queues of messages to a peer, each with a connection of its own.

The bulk lane carries appends and forwarded writes, and the urgent lane all other messages. Each lane keeps its order:
Raft tolerates any order, but rejects an append that overtakes another, which costs a round trip.

Sending never blocks, and memory use is limited. A full lane drops the newest message, so that the remaining ones are
contiguous, and Raft repeats what was lost. Without a connection the urgent lane drops the oldest message instead,
because only the latest heartbeat or vote request matters.

A priority queue helps only up to the next buffer. On a shared connection, a heartbeat could wait behind megabytes in
the kernel, and an import over a slow link would cause elections. So snapshots and calls have their own connections too.
Three more rules keep a full link from becoming an outage:

- A keepalive ping may wait behind megabytes, so the receiver sends a WINDOW_UPDATE each second while bytes arrive.
- Heartbeats overtake entries, so their responses are no reason to send entries again. The rejection of an empty append
  reveals a loss.
- Each broken connection halves the size of appends. An entry is never split, so if every connection breaks before one
  has passed, the follower waits for a better link, or until the leader's log no longer has that entry.

Safety depends on no order between the lanes. A heartbeat commits only entries that the follower has acknowledged, each
acknowledgement names the losses that it follows, and a forwarded write is never sent twice.

Everything that needs the log still waits behind an import: small writes, grants, and the first renewal after a
checkpoint. Urgent packets wait in the network's own queue, which may drop them. Four losses in a row stall a connection
for about four seconds, which can end a session with a TTL of 5 s. etcd's connections stall too, but a raftkv follower
forwards all renewals over one connection.
"""

from collections import deque
from typing import Final

from raftkv.load.memory import Holding, MemoryBudget
from raftkv.pb import peer_pb2
from raftkv.raft import AppendEntries, Message, Propose
from raftkv.transport.peer import codec
from raftkv.transport.peer.connection import ClientStream

BULK_HEADER: Final = "x-raftkv-bulk"
"""Request header that marks the stream of a bulk lane."""
MAX_BULK_BYTES = 80 << 20
"""Capacity of the bulk lane. It exceeds `RaftConfig.max_inflight_bytes`, so that a slow link loses no entries."""
MAX_URGENT_MESSAGES = 4096
MAX_WAITING_MESSAGES: Final = 16
"""Maximum number of messages in a lane while it has no connection."""
MAX_BATCH_BYTES: Final = 64 << 10
"""Maximum size of a batch of several messages. None of them is delivered before the last byte has arrived."""


def is_bulk(message: Message) -> bool:
    """Return whether a message travels in the bulk lane. An empty append does, because it must not overtake entries."""
    return isinstance(message, (AppendEntries, Propose))


class Lane:
    """A limited queue of encoded messages. A message that was passed to a connection is never sent again."""

    def __init__(self, memory: MemoryBudget, *, bulk: bool) -> None:
        """`memory` counts what a `flush` leaves waiting, so a fast link costs no accounting."""
        self._memory = Holding(memory)
        self._bulk = bulk
        self._max_bytes = min(MAX_BULK_BYTES, memory.limits.log_bytes)
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._batch_bytes = 0
        """Size of the last batch, which a congested connection still holds."""
        self.call: ClientStream | None = None
        self.sent_history = ""
        """This member's history ID, as the peer knows it from `call`."""

    @property
    def writable(self) -> bool:
        """Whether a message would be passed to the kernel at once."""
        return self.call is not None and not self.call.congested

    @property
    def unsent_bytes(self) -> int:
        """Size of the messages that wait for the link; 0 without a connection."""
        return 0 if self.call is None else self._queued_bytes + self.call.unsent_bytes

    def put(self, message: Message) -> bool:
        """Queue a message. Return False if the lane is full, so that this message or the oldest one is lost."""
        full = self._is_full()
        if full:
            if self._bulk or self.call is not None:
                return False
            self._queued_bytes -= len(self._queue.popleft())
        chunk = codec.encode_framed(message)
        self._queue.append(chunk)
        self._queued_bytes += len(chunk)
        return not full

    def _is_full(self) -> bool:
        if self.call is None and len(self._queue) >= MAX_WAITING_MESSAGES:
            return True
        if self._bulk:
            # The new message's size is left out: one that alone exceeds the limit must still reach the follower.
            return self._queued_bytes >= self._max_bytes
        return len(self._queue) >= MAX_URGENT_MESSAGES

    def flush(self, history: str) -> int:
        """Send a changed history claim, then messages until the connection is congested. Return the bytes sent."""
        call, sent = self.call, 0
        if call is None:
            self._count(self._queued_bytes)
            return 0
        if history != self.sent_history:
            self.sent_history = history
            batch = peer_pb2.MessageBatch(history=history).SerializeToString()
            call.write(batch)
            sent += len(batch)
        while self._queue and not call.congested:
            batch = self._take()
            call.write(batch)
            sent += len(batch)
            self._batch_bytes = len(batch)
        self._count(self._queued_bytes + self._batch_bytes if call.congested else 0)
        return sent

    def _count(self, size: int) -> None:
        if size != self._memory.size_bytes:
            self._memory.resize(size)

    def _take(self) -> bytes:
        """Remove one batch from the front: as many messages as fit, and at least one."""
        taken = [self._queue.popleft()]
        size = len(taken[0])
        while self._queue and size + len(self._queue[0]) <= MAX_BATCH_BYTES:
            taken.append(self._queue.popleft())
            size += len(taken[-1])
        self._queued_bytes -= size
        return b"".join(taken)

    def reset(self) -> None:
        """Forget the connection and the queued messages. They are outdated, and Raft repeats them."""
        self.call = None
        self._queue.clear()
        self._queued_bytes = self._batch_bytes = 0
        self._count(0)
