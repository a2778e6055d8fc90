"""Replication state of one follower, and its flow control (dissertation sections 3.5 and 10.2.2).

PROBE ──accepted──▶ REPLICATE        PROBE: one append at a time, to find the last matching entry
  ▲ ◀──rejected/unreachable──┘       REPLICATE: many appends in flight, limited in number and bytes
  └──── sent ──▶ SNAPSHOT ──done──▶ PROBE

Appends that overtake each other are rejected, and resending them could cause the same again. As in TCP, each rejection
halves the maximum number in flight, and each acceptance increases it by one.

A broken connection loses the append that it was delivering. So each such loss halves the size of appends, or a link
that breaks sooner than it delivers one would never deliver any. Each acceptance increases the size by a 16th.
"""

from collections import deque
from enum import Enum
from typing import Final

NEVER: Final = 1 << 30
"""Initial `silent_ticks` of a follower that has not responded yet: more ticks than any timeout."""
MIN_APPEND_BYTES: Final = 1 << 10
"""Lowest value to which losses reduce the size of an append."""


class ProgressState(Enum):
    """The way in which the leader currently replicates to a follower; see the module's diagram."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """One follower from the leader's point of view.

    Invariants:
    1. `match < next`, and only `lost_entries` decreases `match`.
    2. `_inflight_bytes` is the sum over `_inflight`; both are empty except in REPLICATE.
    3. `1 <= _window <= _max_messages`.
    """

    def __init__(self, next_index: int, max_messages: int, max_bytes: int, active: bool = False) -> None:
        """Start in PROBE, with no entry known to match.

        Args:
            next_index: index of the first entry to send.
            max_messages: maximum number of appends in flight.
            max_bytes: bytes of entry data in flight at which sending pauses.
            active: whether to treat the follower as having responded recently.
        """
        self.state = ProgressState.PROBE
        self.match = 0
        self.next = next_index
        self.losses = 0
        """The highest `HardState.losses` that the follower has reported."""
        self.recovery_index = 0
        """The leader's last index when `losses` was first reported. The follower cannot have lost a later entry."""
        self.active = active
        """Whether the follower has responded recently."""
        self.silent_ticks = NEVER
        """Ticks since the follower last responded to a heartbeat."""
        self.disk_ticks = self.max_index_bytes = self.room_bytes = 0
        self.stalled_recently = self.disk_full = self.damaged = self.has_capacity = False
        """The follower's `DiskStatus` according to its last heartbeat response."""
        self.probe_sent = False
        """In PROBE: whether an append is in flight."""
        self._snapshot_index = 0
        """In SNAPSHOT: the last entry that the snapshot contains."""
        self._inflight: deque[tuple[int, int]] = deque()
        self._inflight_bytes = 0
        self._window = self._max_messages = max_messages
        self._max_bytes = max_bytes
        self._reduced_bytes = 0
        """The limit that losses have set on the size of an append; 0: none."""

    @property
    def observed_silence(self) -> int:
        """Ticks since the follower's last heartbeat response or, without one, since this leader began to track it."""
        return self.silent_ticks % NEVER

    @property
    def inflight_bytes(self) -> int:
        """Size of the entry data that has not been acknowledged."""
        return self._inflight_bytes

    def append_bytes(self, max_bytes: int) -> int:
        """Return the maximum size of the entries in the next append, which is `max_bytes` on a reliable link."""
        return min(max_bytes, self._reduced_bytes) if self._reduced_bytes else max_bytes

    def connection_lost(self, max_bytes: int) -> None:
        """Record that the appends in flight may be lost. `max_bytes` is that of `append_bytes`."""
        if self._inflight:
            self._reduced_bytes = max(self.append_bytes(max_bytes) // 2, MIN_APPEND_BYTES)
        if self.state is ProgressState.REPLICATE:
            self.become_probe()

    def needs_snapshot(self, snapshot_index: int) -> bool:
        """Whether the next entry for the follower is no longer in a log that is compacted up to `snapshot_index`."""
        return self.next <= snapshot_index

    def paused(self) -> bool:
        """Whether sending must wait for a probe's response, a snapshot, or room in the flow-control window."""
        if self.state is ProgressState.PROBE:
            return self.probe_sent
        if self.state is ProgressState.SNAPSHOT:
            return True
        return self.full()

    def full(self) -> bool:
        """Whether the appends in flight have reached their limit in number or in bytes."""
        return len(self._inflight) >= self._window or self._inflight_bytes >= self._max_bytes

    def sent(self, last_index: int, size: int) -> None:
        """Record an append whose entries end at `last_index` and hold `size` bytes of data."""
        if self.state is ProgressState.PROBE:
            self.probe_sent = True
        elif last_index >= self.next:
            self.next = last_index + 1
            self._inflight.append((last_index, size))
            self._inflight_bytes += size

    def accepted(self, index: int) -> None:
        """Record that the follower matches up to `index`."""
        if index > self.match:
            self.match = index
            self.probe_sent = False
            if self._window < self._max_messages:
                self._window += 1
            if 0 < self._reduced_bytes < self._max_bytes:
                self._reduced_bytes += self._reduced_bytes // 16
        self.next = max(self.next, index + 1)
        inflight = self._inflight
        while inflight:
            last_index, size_bytes = inflight[0]
            if last_index > index:
                break
            inflight.popleft()
            self._inflight_bytes -= size_bytes

    def rejected(self, index: int, hint: int) -> bool:
        """Record that the follower rejected the append after `index`. Return False if the rejection is stale."""
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self._window = max(1, self._window // 2)
            self.become_probe()
            return True
        if self.next - 1 != index:
            return False
        self.next = max(min(index, hint + 1), self.match + 1)
        self.probe_sent = False
        return True

    def lost_entries(self, losses: int, last_index: int) -> None:
        """Forget the follower's acknowledgements, because it has dropped the end of its log since."""
        self.losses, self.recovery_index = losses, last_index
        self.match = 0
        if self.state is ProgressState.REPLICATE:
            self._reset(ProgressState.PROBE)

    def recovered(self) -> bool:
        """Whether the follower has reported a loss, and durably holds all that it may have lost."""
        return 0 < self.recovery_index <= self.match

    def become_probe(self, *, after_snapshot: bool = False) -> None:
        """Look for the last matching entry. `after_snapshot`: the follower has installed the snapshot."""
        self.next = max(self.match, self._snapshot_index if after_snapshot else 0) + 1
        self._reset(ProgressState.PROBE)

    def become_replicate(self) -> None:
        """Start streaming the entries after `match`."""
        self.next = self.match + 1
        self._reset(ProgressState.REPLICATE)

    def become_snapshot(self, index: int) -> None:
        """Pause appends while the follower receives the snapshot that ends at `index`."""
        self._snapshot_index = index
        self._reset(ProgressState.SNAPSHOT)

    def _reset(self, state: ProgressState) -> None:
        self.state = state
        self.probe_sent = False
        self._inflight.clear()
        self._inflight_bytes = 0
