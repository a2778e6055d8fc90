"""The hub sends each committed change once to every watcher that wants it.

As in etcd, a watcher is *synced* or *unsynced*. Synced watchers are in the index and receive each change when it is
applied. A watcher that starts in the past, or whose stream has a full queue, is unsynced: it receives batches of
history until it has caught up with the store. Watchers change between the two states only between two changes of the
store, so no event is lost or repeated.

In either state, each revision has its own response. Only the revisions before a watcher's creation are merged, and
those that a slow client lacks (`raftkv.store.watch.lag`).

Synced watchers of the same interval and options form a group. A small group receives a change during `notify`. For a
large one, `notify` only adds it to the group's `Backlog`, which `fan_out` delivers at any later time.
`fan_out` also runs *chores*: loops over any number of watchers that do not read the store, such as the removal of those
of a closed stream. A chore yields the cost of each step.

For a short time after a progress request, `send_eager_progress` reports each new revision to the stream's watchers with
`progress_notify`. These *eager* notifications only save the client a wait for its next request, so any may be skipped.

`notify` and `sync` are cooperative tasks, because a revision may be large and values may be on a cold disk. While
`notify` is in progress, the store gets no new revision, and `sync` takes no step. Between two steps of `sync`, the
store may change and `notify` may run. Clients come and go between any two steps.

An unsynced watcher of quiet keys catches up with one lookup (`raftkv.store.watch.history`). The others share scanned
batches. Streams are served in rotation: a batch starts where the first unsynced watcher of the next stream continues,
and also serves all others that continue within it. A watcher that is far behind therefore does not delay one that has
nearly caught up.

While writes continue, rotation among many positions would let all of them fall behind. Two batches are then sent, whose
size grows with the writes. One starts at the watcher that is closest to the store's revision, which soon becomes
synced. If its client is too slow to accept the batch, or it needs only a part, the next closest one gets a batch too.
The other starts at the farthest watcher, and takes the others along as it reaches their positions.

The API allows several revisions in one response, but etcd sends those only to a watcher that lags, and programs rely on
that: NIXL discards a response with several events, and go-micro reads only the first. A merged response has whole
revisions, and about 256 KiB at most. As in etcd, events are ordered per watcher, not per stream.

Under sustained load, an event in a backlog waits for up to one round of `fan_out`, and a cancellation drops it. When a
backlog holds 64 KiB, writes wait until its events are in all queues, but they never wait for a client.
"""

import random
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, filterfalse, islice
from operator import attrgetter
from typing import Final, NamedTuple

from raftkv.load.memory import MemoryBudget
from raftkv.load.tasks import BATCH_ITEMS, BYTES_PER_UNIT, OPERATION_COST, Task
from raftkv.protocol.status import StatusError
from raftkv.store.mvcc import Events, Store
from raftkv.store.mvcc.interval import Interval
from raftkv.store.watch import event as wire
from raftkv.store.watch.backlog import Backlog
from raftkv.store.watch.event import EventBatch, next_batch
from raftkv.store.watch.history import BATCH_SECONDS, CatchUpShare, HistoryBatch
from raftkv.store.watch.index import WatcherGroup, WatcherIndex
from raftkv.store.watch.lag import Lag
from raftkv.store.watch.progress import EAGER_WATCHERS, EagerStreams, ProgressWaits
from raftkv.store.watch.queue import WatchMemory
from raftkv.store.watch.stream import StreamHub, Watcher, WatchStream, cancel_reason

BATCH_WATCHERS = 500
"""Maximum number of watchers per batch of history."""
CLOSEST_BATCHES: Final = 8
"""Maximum batches of history that one `sync` sends to the least lagging watchers, before it serves the most lagging."""
SMALL_GROUP = 64
"""Maximum number of watchers in a group that has no backlog."""
BACKLOG_BYTES = 64 << 10
"""Maximum size of a backlog. Larger writes would hardly save work, so `notify` then delivers the events itself."""
WRITE_COST: Final = 25
"""Cost of sending a queue to its client."""
WATCHER_COST: Final = 16
"""Cost of adding a watcher to the index, or of removing it."""
SMALL_CHORE_COST = 64
"""Cost up to which a chore runs at once. Thousands may start together, as when a connection closes."""
MATCH_COST: Final = 1024
"""Cost after which a step of finding the watchers of changes ends. A key may have thousands of groups."""
MAX_TICK_SECONDS: Final = 1.0
"""Longest time that counts between two ticks, so that no client is blamed for a pause of the member."""


class WatchCounters(NamedTuple):
    """Current numbers of streams, watchers and unsynced watchers, and the number of events sent since the start."""

    streams: int
    watchers: int
    unsynced: int
    events: int


class WatchHub(StreamHub):
    """All watchers of one member.

    Invariants:
    1. Each event up to `revision` that a synced watcher wants has entered its queue, or is in its group's backlog.
    2. The queue of an unsynced watcher has received all events below its `next_revision`.
    3. `_resumable` holds all open streams with unsynced watchers whose queue has room.
    4. `_unsynced` is the number of unsynced watchers.
    5. A group with a backlog has watchers.
    6. An unanswered progress request is in `_progress_waits`, or its stream has unsynced watchers or queued responses.
    """

    def __init__(
        self,
        store: Store,
        header: Callable[[int], bytes],
        *,
        rng: random.Random,
        fragment_bytes: int = 2 << 20,
        memory: MemoryBudget,
        on_unsynced: Callable[[], None] = lambda: None,
        clock: Callable[[], float] = lambda: 0.0,
        is_catching_up: Callable[[], bool] = lambda: False,
    ) -> None:
        """Create a hub without streams, at the store's current revision.

        Args:
            header: encodes the response header of a revision.
            rng: balances the index of watchers. Clients must not know its seed.
            fragment_bytes: maximum size of a response fragment, for watchers that ask for fragments.
            memory: counts the watchers and their queues.
            on_unsynced: called when `sync` has work, or `fan_out` has a new chore.
            clock: returns seconds, to limit the duration of a history batch and of eager notifications, and for `tick`.
            is_catching_up: returns whether the member has yet to apply what its leader has committed.
        """
        super().__init__(WatchMemory(memory))
        self._max_event_bytes = self.memory.max_event_bytes
        self._store = store
        self._header = header
        self._on_unsynced = on_unsynced
        self._clock = clock
        self._ticked_at = clock()
        self._running_seconds = 0.0
        """The clock of each `Lag`, which stops while the member does not run."""
        self._is_catching_up = is_catching_up
        self._ticked_revision = store.revision
        self._late_revisions = 0
        """Number of revisions that the member applied while it caught up. A client loses no ground through them."""
        self._share = CatchUpShare(store)
        self._unsynced = 0
        self.fragment_bytes = fragment_bytes
        self.revision = store.revision
        self._position = store.position
        """The position in the history (a record number) of the first change after `revision`."""
        self._closed_events = 0
        """Number of events sent to streams that are closed."""
        self.rejected = 0
        """Number of watchers rejected for lack of memory."""
        self._rng = rng
        self._index: WatcherIndex[Watcher] = WatcherIndex(rng)
        self._backlogs: dict[tuple[Interval, int], Backlog[Watcher]] = {}
        """Backlogs by interval and options, in the order of their turns."""
        self._streams: dict[WatchStream, None] = {}
        self._resumable: dict[WatchStream, None] = {}
        self._chores: deque[Iterator[int]] = deque()
        self._abandoned: list[Watcher] = []
        """Watchers of closed streams that have yet to `leave`. They receive nothing."""
        self._progress_waits = ProgressWaits()
        self._eager = EagerStreams()
        self._postponed: dict[WatchStream, None] = {}
        """Streams whose periodic progress notifications wait for the end of `notify`."""

    @property
    def _notifying(self) -> bool:
        """Whether `notify` has yet to finish the store's latest revision, so that synced watchers may lack events."""
        return self.revision < self._store.revision

    def open(
        self, on_ready: Callable[[], None], send_now: Callable[[], None] | None = None, *, deep: bool = False
    ) -> WatchStream:
        """Open a stream. `on_ready` is called when its queue is no longer empty.

        One event loop iteration may produce more events than a queue holds. `send_now` is called while the queue fills
        up, and takes as much as the client accepts. A stream that cannot send at that moment needs a `deep` queue.
        """
        stream = WatchStream(self, on_ready, send_now, deep)
        self._streams[stream] = None
        return stream

    def closed(self, stream: WatchStream) -> None:
        """Forget a stream, and stop its watchers."""
        if stream not in self._streams:
            return
        del self._streams[stream]
        self._closed_events += stream.events_sent
        self._resumable.pop(stream, None)
        self._progress_waits.remove(stream)
        self._eager.remove(stream)
        self._postponed.pop(stream, None)
        self._abandoned.extend(stream.watchers.values())
        self.start_chore(self._remove_abandoned(len(stream.watchers)))

    def _remove_abandoned(self, count: int) -> Iterator[int]:
        for _ in range(count):
            if not self._abandoned:
                break
            self.leave(self._abandoned.pop())
            yield WATCHER_COST

    def count(self) -> WatchCounters:
        """Return the current counters of streams, watchers and events."""
        streams = self._streams
        watchers = sum(len(stream.watchers) for stream in streams)
        events = self._closed_events + sum(stream.events_sent for stream in streams)
        return WatchCounters(len(streams), watchers, self._unsynced, events)

    def admit_watcher(self, connection_bytes: int = 0) -> bool:
        """Return whether there is memory for another watcher, and count the rejection otherwise."""
        full = self.memory.watchers_full or self.memory.crowds_out(connection_bytes)
        self.rejected += full
        return not full

    def header(self, revision: int | None = None) -> bytes:
        """Return an encoded response header, by default with the store's revision."""
        return self._header(self._store.revision if revision is None else revision)

    def join(self, watcher: Watcher, start_revision: int) -> None:
        """Start a new watcher at a revision; 0: with the next change."""
        if self._abandoned:
            # Their memory no longer counts, so they must go at least as fast as new watchers come.
            self.leave(self._abandoned.pop())
        watcher.history_end = self._store.revision
        if start_revision > self.revision:
            watcher.stream.future[watcher] = None
        if 0 < start_revision <= self.revision or self._notifying:
            if watcher.stream.lag is not None:
                watcher.stream.lag.forget_distance()
            self._unsync(watcher, start_revision or self._store.revision + 1)
            # The first skipped revision is a valid start: its client has seen only changes that the store has.
            if self._store.is_skipped(start_revision) and self._store.is_skipped(start_revision - 1):
                self._cancel_compacted(watcher)
        else:
            watcher.next_revision = start_revision or self.revision + 1
            self._index.add(watcher.span, watcher.options, watcher)

    def leave(self, watcher: Watcher) -> None:
        """Stop a watcher."""
        watcher.rely_on(None)
        if watcher in watcher.stream.unsynced:
            self._leave_unsynced(watcher)
        else:
            self._leave_group(watcher)

    def _leave_unsynced(self, watcher: Watcher) -> None:
        stream = watcher.stream
        del stream.unsynced[watcher]
        self._unsynced -= 1
        if not stream.unsynced:
            stream.lag = None
            self._resumable.pop(stream, None)
            if stream.progress_requested and not stream.closed:
                self._progress_waits.add(stream, self.revision)

    def _leave_group(self, watcher: Watcher) -> None:
        self._index.remove(watcher.span, watcher.options, watcher)
        backlog = self._backlogs.get(watcher.group)
        if backlog is not None and not backlog.watchers:
            self._backlogs.pop(watcher.group).close()

    def store_replaced(self) -> None:
        """Continue after a snapshot has replaced the store. Tasks that were in progress must have been closed.

        The changes between the two are read from the new store's history. Watchers that need compacted history are
        canceled, as after any compaction.
        """
        for backlog in list(self._backlogs.values()):
            for watcher in list(backlog.watchers):
                self._send_backlog(watcher)
        while self._backlogs:
            self._backlogs.popitem()[1].close()
        for watcher in self._index.all_watchers():
            self._unsync(watcher, max(watcher.next_revision, self.revision + 1))
        self._index = WatcherIndex(self._rng)
        self.revision, self._position = self._store.revision, self._store.position
        self._count_revisions(late=True)

    # Synced watchers

    def notify(self, *, overloaded: bool = False) -> Task[None]:
        """Send all revisions since the last call to the synced watchers. The first step must precede any compaction
        step. The batches of unsynced watchers grow with the writes, unless the member is `overloaded`."""
        store = self._store
        if self._index and self._position < store.position:
            events = Events(store, self._position, self._max_event_bytes)
            try:
                yield from self._notify(events)
            finally:
                events.close()
        self.revision, self._position = store.revision, store.position
        self._share.update(store, wanted=self._unsynced > 0 and not overloaded)
        self._answer_all_progress()
        while self._postponed:
            yield from self._postponed.popitem()[0].progress_steps()

    def _notify(self, events: Events) -> Task[None]:
        # The start and end of each run of consecutive changes. A deletion is one run, however many keys it has.
        by_group: defaultdict[WatcherGroup[Watcher], list[int]] = defaultdict(list)
        number = self._position
        while number < events.end:
            cost = 0
            for key in events.keys(number, events.end):
                for group in self._index.match(key):
                    _extend_runs(by_group[group], number)
                    cost += 1
                number += 1
                cost += 1
                if cost >= MATCH_COST:
                    break
            yield cost
        for group, runs in by_group.items():
            changes = _expand_runs(runs)
            for options in tuple(group.watchers):
                start = 0
                while start < len(changes) and options in group.watchers:
                    try:
                        batch = yield from next_batch(
                            events, changes, start, options, self.fragment_bytes, self._header
                        )
                    except StatusError as error:
                        revision, _is_deletion, _size = events.describe(changes[start], False)
                        self._failed(tuple(group.watchers.get(options, ())), revision, error)
                        break
                    start = batch.used
                    if batch.count and options in group.watchers:
                        yield from self._publish(group.watchers[options], batch)

    def _publish(self, watchers: dict[Watcher, None], batch: EventBatch) -> Task[None]:
        """Add a batch to the backlog of a group if that is worthwhile, and otherwise queue it for each watcher."""
        group = next(iter(watchers)).group
        backlog = self._backlogs.get(group)
        if len(watchers) > SMALL_GROUP:
            size = batch.size + (0 if backlog is None else backlog.size)
            if size <= BACKLOG_BYTES:
                if backlog is None:
                    backlog = self._backlogs[group] = Backlog(watchers, self.memory)
                backlog.add(batch)
                return
        cost = 0
        for watcher in list(watchers):
            if watcher in watchers and (backlog is None or self._send_backlog(watcher)):
                self._send(watcher, batch)
                watcher.stream.make_room()
            cost += batch.cost if backlog is None else batch.cost + backlog.size // BYTES_PER_UNIT
            if cost >= BATCH_ITEMS:
                yield cost
                cost = 0
        if cost > OPERATION_COST:
            # The cost of the batch covers a few watchers.
            yield cost
        if group in self._backlogs:
            self._backlogs.pop(group).close()

    def _failed(self, watchers: Iterable[Watcher], revision: int, error: StatusError) -> None:
        """Cancel the watchers that need a response, beginning at `revision`, that could not be built.

        Watchers that start at a later revision may not need the failed events, so they become unsynced instead.
        """
        for watcher in watchers:
            if not self._send_backlog(watcher):
                continue
            if watcher.next_revision <= revision:
                _cancel(watcher, error)
            else:
                self._leave_group(watcher)
                self._unsync(watcher, watcher.next_revision)

    def _send(self, watcher: Watcher, batch: EventBatch) -> bool:
        """Queue the next batch of a synced watcher. Return False if it has ended or becomes unsynced instead."""
        if not watcher.stream.may_receive(watcher):
            return False
        if batch.last < watcher.next_revision:
            # The watcher starts at a future revision.
            return True
        if watcher.stream.queue.full or batch.first < watcher.next_revision:
            self._leave_group(watcher)
            self._unsync(watcher, max(batch.first, watcher.next_revision))
            return False
        # Record the progress now, so that these events are not repeated if a snapshot interrupts `notify`.
        watcher.next_revision = batch.last + 1
        watcher.stream.send(watcher, batch)
        return True

    def is_synced(self, watcher: Watcher) -> bool:
        """Return whether the watcher has started and its queue has received all its events."""
        if watcher.start_revision > self.revision or self._notifying or watcher in watcher.stream.unsynced:
            return False
        return self._backlog_of(watcher) is None

    # Backlogs and chores

    def start_chore(self, steps: Iterator[int]) -> None:
        """Run the first few steps of a chore now, and leave the others to `fan_out`."""
        cost = 0
        for step in steps:
            cost += step
            if cost > SMALL_CHORE_COST:
                self._chores.append(steps)
                self._on_unsynced()
                break

    def _run_chores(self, budget: int) -> int:
        cost = 0
        while self._chores and cost <= budget:
            steps = self._chores.popleft()
            step = next(steps, None)
            if step is not None:
                self._chores.append(steps)
            cost += step or 1
        return cost

    @property
    def can_fan_out(self) -> bool:
        """Whether `fan_out` has work."""
        return bool(self._backlogs) or bool(self._chores)

    def fan_out(self, budget: int) -> int:
        """Run chores and deliver backlogs, in turns, until the budget is spent. Return the cost, with the writes."""
        cost = self._run_chores(budget // 2 if self._backlogs else budget)
        while self._backlogs and cost < budget:
            group = next(iter(self._backlogs))
            backlog = self._backlogs[group] = self._backlogs.pop(group)
            while cost < budget and backlog.watchers:
                watcher = backlog.next_watcher()
                if watcher is None:
                    del self._backlogs[group]
                    break
                cost += 1
                batch = backlog.since(watcher.next_revision) if watcher in backlog.watchers else None
                if batch is not None:
                    cost += batch.size // BYTES_PER_UNIT + (0 if watcher.stream.queue.size else WRITE_COST)
                    self._send(watcher, batch)
                    watcher.stream.make_room()
        return cost

    def _backlog_of(self, watcher: Watcher) -> EventBatch | None:
        """Return the events that a synced watcher has yet to receive from the backlog of its group."""
        backlog = self._backlogs.get(watcher.group)
        return None if backlog is None else backlog.since(watcher.next_revision)

    def _send_backlog(self, watcher: Watcher) -> bool:
        """Queue the backlog of a synced watcher ahead of its turn. Return whether it is still synced."""
        batch = self._backlog_of(watcher)
        return batch is None or self._send(watcher, batch)

    # Progress requests

    def answer_progress(self, stream: WatchStream) -> None:
        """Answer the stream's progress request, if it has one and is synced."""
        if not stream.progress_requested:
            return
        self._progress_waits.remove(stream)
        if stream.watchers:
            awaited = self._store.revision if self._notifying else stream.awaited_revision(self.revision)
            if awaited:
                self._progress_waits.add(stream, awaited)
                return
            if not self._queue_all_events(stream):
                return
            stream.respond(wire.encode_response(self.header(), wire.NO_ID))
            stream.reported_revision = self.revision
        stream.progress_requested = False

    def _queue_all_events(self, stream: WatchStream) -> bool:
        """Queue a stream's backlogs. Return whether its queue then has received all its events, and is not full."""
        # Under sustained load, a backlog is never empty, so a progress request cannot wait for that.
        if self._backlogs and stream.reported_revision < self.revision and _keeps_up(stream):
            for watcher in self._with_backlog(stream):
                self._send_backlog(watcher)
        return _keeps_up(stream)

    def _with_backlog(self, stream: WatchStream) -> list[Watcher]:
        """Return the stream's watchers whose group has a backlog. Search the smaller of the two sets."""
        backlogs, count = self._backlogs, len(stream.watchers)
        if len(backlogs) < count and sum([len(backlog.watchers) for backlog in backlogs.values()]) < count:
            return [one for backlog in backlogs.values() for one in backlog.watchers if one.stream is stream]
        return [one for one in stream.watchers.values() if one.group in backlogs]

    def postpones(self, stream: WatchStream) -> bool:
        """Return whether a stream's periodic progress notifications must wait. `notify` then sends them."""
        if self._notifying:
            self._postponed[stream] = None
        return self._notifying

    def _answer_all_progress(self) -> None:
        for stream in self._progress_waits.due(self.revision):
            self.answer_progress(stream)

    def start_eager_progress(self, stream: WatchStream) -> None:
        """Send a stream eager progress notifications for a short time."""
        self._eager.add(stream, self._clock())

    def has_eager_progress(self) -> bool:
        """Return whether `send_eager_progress` has work."""
        return self._eager.has_work(self.revision) and not self._notifying

    def send_eager_progress(self, budget: int) -> int:
        """Send eager progress notifications until the budget is spent. Return the cost, with the writes."""
        cost, now = 0, self._clock()
        while cost < budget and self.has_eager_progress():
            stream = self._eager.next_stream(self.revision, now)
            cost += 1
            if stream is not None and len(stream.notified) <= EAGER_WATCHERS:
                cost += 2 * len(stream.notified) + (WRITE_COST if stream.eager_progress(self.revision) else 0)
        return cost

    # Unsynced watchers

    def _unsync(self, watcher: Watcher, next_revision: int) -> None:
        watcher.next_revision = next_revision
        watcher.stream.unsynced[watcher] = None
        self._unsynced += 1
        self._resume_or_pause(watcher.stream)

    def resume(self, stream: WatchStream) -> None:
        """Record that the client of a stream has read, and let its unsynced watchers continue if there is room."""
        lag = stream.lag
        if lag is not None and lag.end_wait(self._running_seconds):
            lag.compare(self._ticked_revision - self._late_revisions - min(map(_position, stream.unsynced)))
        if stream not in self._resumable:
            self._resume_or_pause(stream)

    def _resume_or_pause(self, stream: WatchStream) -> None:
        if stream.closed or not stream.unsynced:
            return
        if not stream.queue.has_room:
            self._resumable.pop(stream, None)
            lag = stream.lag = stream.lag or Lag()
            lag.begin_wait(self._running_seconds)
        elif stream not in self._resumable:
            self._resumable[stream] = None
            self._on_unsynced()

    def tick(self) -> None:
        """Advance the time by which clients are judged to be slow. Call it at least once a second."""
        before, self._ticked_at = self._ticked_at, self._clock()
        self._running_seconds += min(self._ticked_at - before, MAX_TICK_SECONDS)
        self._count_revisions(late=self._is_catching_up())

    def _count_revisions(self, *, late: bool) -> None:
        if late:
            self._late_revisions += self.revision - self._ticked_revision
        self._ticked_revision = self.revision

    @property
    def can_sync(self) -> bool:
        """Whether `sync` has work."""
        return bool(self._resumable)

    def sync(self) -> Task[None]:
        """Send one round of history to unsynced watchers. On a warm disk, this takes a few milliseconds."""
        for watcher in list(self._waiting()):
            if watcher.next_revision < self._store.compacted_revision and watcher in watcher.stream.unsynced:
                self._cancel_compacted(watcher)
                yield WATCHER_COST
        yield from self._serve_by_lookup()
        yield from self._serve_by_scan()
        self._answer_all_progress()

    def _serve_by_lookup(self) -> Task[None]:
        """Send all their history to the next watchers whose changes can be found through their keys."""
        compacted = self._store.compacted_revision
        due = [one for one in self._waiting() if max(compacted, one.next_lookup) <= one.next_revision <= self.revision]
        if not due:
            return
        due = sorted(due[:BATCH_WATCHERS], key=_position)
        history = self._open_history(due[0].next_revision)
        deadline = self._clock() + BATCH_SECONDS / 4
        try:
            for watcher in due:
                if watcher.stream.queue.full:
                    continue
                found, next_lookup = yield from history.look_up(watcher.span, watcher.next_revision)
                watcher.next_lookup = next_lookup
                if found:
                    yield from self._send_history(watcher, history)
                    yield WATCHER_COST
                if self._clock() > deadline:
                    break
        finally:
            history.close()
        self._pause_full_streams(due)

    def _serve_by_scan(self) -> Task[None]:
        leader = next(iter(self._resumable), None)
        if leader is None:
            return
        share = self._share.take()
        if not share:
            yield from self._send_history_batch(next(iter(leader.unsynced)), 0)
        else:
            served = yield from self._serve_closest(share)
            farthest = min(self._waiting(), key=_position, default=None)
            if farthest is not None and farthest not in served:
                yield from self._send_history_batch(farthest, share)
        if leader in self._resumable:
            # Move this stream to the back, so that streams take turns.
            del self._resumable[leader]
            self._resumable[leader] = None

    def _serve_closest(self, share: int) -> Task[set[Watcher]]:
        """Send history to the unsynced watchers closest to the store's revision, and return those that were served.

        Each batch is sized by `share` (`CatchUpShare`). If a watcher catches up or its queue fills, it may not have
        used the whole share, so the next closest one gets a batch too.
        """
        served: set[Watcher] = set()
        deadline = self._clock() + BATCH_SECONDS / 4
        for _ in range(CLOSEST_BATCHES):
            closest = max(filterfalse(served.__contains__, self._waiting()), key=_position, default=None)
            if closest is None:
                break
            some = yield from self._send_history_batch(closest, share)
            served.update(some)
            stream = closest.stream
            if (closest in stream.unsynced and stream.queue.has_room) or self._clock() > deadline:
                break
        return served

    def _send_history_batch(self, first: Watcher, share: int) -> Task[list[Watcher]]:
        """Read a batch of history from the next revision of `first`, and send it to the watchers that can use it.

        Stop early when the batch is overdue. Return the watchers that were served.
        """
        served: list[Watcher] = []
        if first.next_revision < self._store.compacted_revision:
            self._cancel_compacted(first)
        else:
            history = self._open_history(first.next_revision)
            try:
                yield from history.scan(first.span, share)
                for watcher in self._watchers_within(history, first):
                    yield from self._send_history(watcher, history)
                    served.append(watcher)
                    if history.overdue():
                        break
            finally:
                history.close()
        self._pause_full_streams(served)
        return served

    def _open_history(self, first: int) -> HistoryBatch:
        return HistoryBatch(self._store, first, self._header, self.fragment_bytes, self._clock, self._max_event_bytes)

    def _pause_full_streams(self, served: list[Watcher]) -> None:
        for watcher in served:
            if not watcher.stream.queue.has_room:
                self._resume_or_pause(watcher.stream)

    def _cancel_compacted(self, watcher: Watcher) -> None:
        watcher.stream.cancel(watcher.id, compact_revision=self._store.next_readable(watcher.next_revision))

    def _waiting(self) -> Iterator[Watcher]:
        """Iterate over the first unsynced watchers whose queues have room."""
        return islice(chain.from_iterable(map(attrgetter("unsynced"), self._resumable)), 8 * BATCH_WATCHERS)

    def _watchers_within(self, history: HistoryBatch, first: Watcher) -> list[Watcher]:
        """Return the watcher that the batch was read for, and others that continue within it or need no history."""
        # The store may have been compacted while the batch was loaded.
        lowest = max(history.first, self._store.compacted_revision)
        others = [
            watcher
            for watcher in self._waiting()
            if watcher is not first
            and (lowest <= watcher.next_revision <= history.last or watcher.next_revision > self.revision)
        ]
        return [first, *others[: BATCH_WATCHERS - 1]]

    def _send_history(self, watcher: Watcher, history: HistoryBatch) -> Task[None]:
        stream = watcher.stream
        if watcher in stream.unsynced:
            # Move this watcher to the back, so that the watchers of a stream take turns.
            del stream.unsynced[watcher]
            stream.unsynced[watcher] = None
        while watcher in stream.unsynced and not stream.queue.full:
            merge_until = history.last if stream.lag is not None and stream.lag.slow else watcher.history_end
            try:
                batch, more = yield from history.events_for(
                    watcher.span, watcher.options, watcher.next_revision, merge_until
                )
            except StatusError as error:
                _cancel(watcher, error)
                return
            if watcher not in stream.unsynced or stream.queue.full or not stream.may_receive(watcher):
                return
            if batch.count:
                stream.send(watcher, batch)
                stream.make_room()
            if not more:
                self._history_batch_done(watcher, history)
                return
            watcher.next_revision = batch.last + 1
            if history.overdue():
                return
            yield OPERATION_COST

    def _history_batch_done(self, watcher: Watcher, history: HistoryBatch) -> None:
        if history.last < self.revision:
            watcher.next_revision = max(watcher.next_revision, history.last + 1)
        else:
            self._leave_unsynced(watcher)
            watcher.next_revision = max(watcher.next_revision, self.revision + 1)
            self._index.add(watcher.span, watcher.options, watcher)


def _extend_runs(runs: list[int], number: int) -> None:
    if runs and runs[-1] == number:
        runs[-1] = number + 1
    else:
        runs.append(number)
        runs.append(number + 1)


def _expand_runs(runs: list[int]) -> Sequence[int]:
    if len(runs) == 2:
        return range(runs[0], runs[1])
    return [number for at in range(0, len(runs), 2) for number in range(runs[at], runs[at + 1])]


def _cancel(watcher: Watcher, error: StatusError) -> None:
    """Cancel a watcher whose next events cannot be sent, unless its client has done so."""
    if watcher.stream.watchers.get(watcher.id) is watcher:
        watcher.stream.cancel(watcher.id, cancel_reason(error.code, error.message))


def _keeps_up(stream: WatchStream) -> bool:
    return not stream.unsynced and not stream.queue.full


def _position(watcher: Watcher) -> int:
    return watcher.next_revision
