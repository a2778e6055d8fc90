"""The queue of responses to one client, and the memory used by all queues and watchers."""

from collections.abc import Callable

from raftkv.load.memory import MemoryBudget
from raftkv.load.policy import DEEP_QUEUE_BYTES, QUEUE_BYTES, RESUME_BYTES

SEND_BYTES = 64 << 10
SHARED_BYTES = 1 << 10
"""Minimum size of buffers that count once even if they are in several queues."""


class WatchMemory:
    """Bytes held by all watchers and by all queues of one member, which are counted in its budget."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self.max_event_bytes = budget.limits.max_event_bytes
        self.watcher_bytes = 0
        """Memory of all watchers, including those of locks."""
        self.queued_bytes = 0
        self._queues: dict[int, int] = {}
        """Number of queues that hold each large buffer, keyed by `id()`. The queues keep the buffer alive, so its ID is
        unique."""

    @property
    def watchers_full(self) -> bool:
        """Whether no more watchers may be created."""
        return not self._budget.has_room()

    def crowds_out(self, connection_bytes: int) -> bool:
        """Return whether a connection whose watchers take `connection_bytes` must leave the free memory to others."""
        return self._budget.crowds_out(connection_bytes, 1)

    @property
    def queues_full(self) -> bool:
        """Whether only empty queues accept responses. The other events can be read from the history later."""
        return self.queued_bytes >= self._spare_bytes()

    @property
    def plentiful(self) -> bool:
        """Whether deep queues may exceed `QUEUE_BYTES`."""
        return 2 * self.queued_bytes < self._spare_bytes()

    def _spare_bytes(self) -> int:
        """The queues take as much as they leave free, and a little on a full member."""
        return max(self._budget.free_bytes, self._budget.limits.min_watch_queues_bytes)

    def count_watchers(self, change: int) -> None:
        """Count the bytes of new watchers, or of removed ones if `change` is negative."""
        self.watcher_bytes += change
        self._budget.count(change)

    def count_queued(self, change: int) -> None:
        """Count small buffers that enter a queue, or leave it if `change` is negative."""
        self.queued_bytes += change
        self._budget.count(change)

    def hold(self, buffer: bytes) -> None:
        """Count a large buffer that was added to a queue."""
        queues = self._queues.get(id(buffer), 0)
        if not queues:
            self.count_queued(len(buffer))
            # An empty queue accepts any response, so others may have to give way.
            self._budget.check_events(self.queued_bytes, len(buffer))
        self._queues[id(buffer)] = queues + 1

    def release(self, buffer: bytes) -> None:
        """Stop counting a buffer that was removed from a queue."""
        queues = self._queues.pop(id(buffer), 1) - 1
        if queues:
            self._queues[id(buffer)] = queues
        else:
            self.count_queued(-len(buffer))


def _ignore() -> None:
    pass


class ResponseQueue:
    """Encoded responses to be sent to one client, in order."""

    __slots__ = ("_buffers", "_deep", "_memory", "_offset", "_on_ready", "_shared", "responses", "size")

    def __init__(self, memory: WatchMemory, on_ready: Callable[[], None], *, deep: bool = False) -> None:
        """`on_ready` is called when the queue is no longer empty. A `deep` queue is for a reader that can take
        responses only once per event loop iteration."""
        self._deep = deep
        self._memory = memory
        self._on_ready = on_ready
        self._buffers: list[bytes] = []
        """A list, because an empty deque takes more than 1 KiB once it has been used."""
        self._offset = 0
        """Bytes of the first buffer that were already taken."""
        self._shared = 0
        """Number of buffers of at least `SHARED_BYTES`."""
        self.size = 0
        """Queued bytes."""
        self.responses = 0
        """Number of responses queued since the stream was opened."""

    @property
    def full(self) -> bool:
        """Whether events, and requests that cause responses, must wait."""
        if self._deep and self._memory.plentiful:
            return self.size >= DEEP_QUEUE_BYTES
        return self.size >= QUEUE_BYTES or (self.size > 0 and self._memory.queues_full)

    @property
    def has_room(self) -> bool:
        """Whether unsynced watchers may continue to read history."""
        if self._deep and self._memory.plentiful:
            return self.size <= DEEP_QUEUE_BYTES // 2
        return self.size <= RESUME_BYTES and (not self.size or not self._memory.queues_full)

    def add(self, data: bytes, responses: int = 1) -> None:
        """Queue a buffer, which may be in many queues, and count a number of `responses` as queued."""
        if not self.size:
            self._on_ready()
        self.responses += responses
        self._buffers.append(data)
        self.size += len(data)
        if len(data) < SHARED_BYTES:
            self._memory.count_queued(len(data))
        else:
            self._shared += 1
            self._memory.hold(data)

    def take(self, max_bytes: int = 0) -> bytes:
        """Remove and return the next bytes of length-prefixed messages: about `max_bytes`, by default `SEND_BYTES`, and
        less than twice as many. They may end within a message. Return b"" if the queue is empty."""
        max_bytes = max_bytes or SEND_BYTES
        buffers, memory = self._buffers, self._memory
        if self.size <= max_bytes and not self._shared and not self._offset:
            data = b"".join(buffers)
            buffers.clear()
            memory.count_queued(-self.size)
            self.size = 0
            return data
        taken = []
        size = done = 0
        while size < max_bytes and done < len(buffers):
            buffer = buffers[done]
            chunk = buffer[self._offset : self._offset + max_bytes]
            taken.append(chunk)
            size += len(chunk)
            self._offset += len(chunk)
            if self._offset < len(buffer):
                break
            done += 1
            self._offset = 0
            if len(buffer) >= SHARED_BYTES:
                self._shared -= 1
            memory.release(buffer)
        del buffers[:done]
        self.size -= size
        return b"".join(taken)

    def close(self) -> None:
        """Drop all responses, and the callback, which refers to the owner of the queue."""
        self._on_ready = _ignore
        self._offset = self._shared = self.size = 0
        while self._buffers:
            self._memory.release(self._buffers.pop())
