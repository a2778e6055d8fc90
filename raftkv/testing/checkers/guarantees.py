"""Checks of watches and leases against the replayed log."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import pairwise

from raftkv.pb import kv_pb2
from raftkv.testing.checkers.history import History, WatchRecord, WatchSegment, one_line
from raftkv.testing.checkers.model import Model, inside
from raftkv.testing.checkers.violation import Violation

SECOND = 1_000_000_000
"""Nanoseconds per second. A history records times in nanoseconds."""


def check_watches(history: History, model: Model, *, caught_up: bool) -> None:
    """Check that every watcher received exactly the events it requested, in order and once, and each revision in one
    response (I14).

    `caught_up` says that the watchers had time to receive the last revision.

    Raises:
        Violation: a watcher's responses break this guarantee.
    """
    for number, watch in enumerate(history.watches):
        for start, compacted in watch.gaps:
            if compacted not in model.compactions:
                raise Violation(f"I14: watcher {number} from {start} was cancelled by a compaction at {compacted}")
        for segment in watch.segments:
            _check_segment(number, watch, segment, model)
        if caught_up:
            last = watch.segments[-1]
            if _expected(watch, model, max(last.start, last.reached + 1), model.revision):
                raise Violation(f"I14 reliable: watcher {number} received nothing after revision {last.reached}")


def _expected(watch: WatchRecord, model: Model, first: int, last: int) -> list[kv_pb2.Event]:
    """Return the events that a watcher should receive for some revisions."""
    request = watch.request
    # In etcd's API, a filter has the same enum value as the event type that it excludes.
    excluded = set(map(int, request.filters))
    return [
        event if request.prev_kv else kv_pb2.Event(type=event.type, kv=event.kv)
        for revision in range(first, last + 1)
        for event in model.events.get(revision, ())
        if event.type not in excluded and inside(event.kv.key, request.key, request.range_end)
    ]


def _check_segment(number: int, watch: WatchRecord, segment: WatchSegment, model: Model) -> None:
    received = [event for events in segment.responses for event in events]
    expected = _expected(watch, model, segment.start, segment.reached)
    if received != expected:
        pairs = enumerate(zip(received, expected, strict=False))
        at = next((index for index, (one, other) in pairs if one != other), min(len(received), len(expected)))
        found, missing = (one_line(events[at]) if events[at:] else "nothing" for events in (received, expected))
        raise Violation(
            f"I14 watch: watcher {number} ({one_line(watch.request)}) from {segment.start} received "
            f"{found} instead of {missing} (event {at}, {len(received)} of {len(expected)} up to revision "
            f"{segment.reached})"
        )
    for before, after in pairwise(filter(None, segment.responses)):
        if before[-1].kv.mod_revision == after[0].kv.mod_revision:
            raise Violation(
                f"I14 atomic: watcher {number} received revision {after[0].kv.mod_revision} in two responses"
            )


def check_leases(history: History, model: Model, committed_at: Sequence[int], *, fastest: float) -> None:
    """Check that no lease expired early or was renewed after its end (I16).

    Args:
        history: the recorded grants and renewals.
        model: the replayed log.
        committed_at: the commit time (ns) of each entry, or an upper bound of it. A loose bound can hide a violation.
        fastest: the rate of the fastest member's clock, where 1.0 is real time.

    Raises:
        Violation: a lease expired early or was renewed after its end.
    """
    requests = _lease_requests(history, model)
    for lease_id, ends in model.ended.items():
        grants = model.granted[lease_id]
        for end in ends:
            ended = committed_at[end.index - 1]
            granted = max(index for index in grants if index <= end.index)
            # Ignore requests from over a minute before the grant: they belong to an earlier lease with the same ID.
            since = committed_at[granted - 1] - 60 * SECOND
            for when, ttl in requests[lease_id]:
                if when > ended and grants[-1] <= end.index:
                    raise Violation(
                        f"I16: lease {lease_id:x} was renewed at {when / SECOND:.3f} s, after its end at "
                        f"{ended / SECOND:.3f} s"
                    )
                if end.expired and since <= when <= ended < when + int(ttl / fastest * SECOND):
                    raise Violation(
                        f"I16: lease {lease_id:x} was granted or renewed at {when / SECOND:.3f} s for {ttl} s and "
                        f"expired at {ended / SECOND:.3f} s"
                    )


def _lease_requests(history: History, model: Model) -> Mapping[int, list[tuple[int, int]]]:
    """Return the time (ns) and the time to live (s) of every successful grant and renewal, by lease ID."""
    requests: dict[int, list[tuple[int, int]]] = defaultdict(list)
    for lease_id, when, ttl in history.renewals:
        requests[lease_id].append((when, ttl))
    for operation in history.operations:
        outcome = model.outcomes.get(operation.number)
        if operation.kind == "grant" and operation.ok and outcome is not None and outcome.response is not None:
            requests[outcome.response.ID].append((operation.invoked, outcome.response.TTL))
    return requests
