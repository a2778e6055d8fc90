"""Where a watcher resumes, and who leads an election."""

from raftkv.client import Event, Item
from raftkv.client._core.candidates import Candidates
from raftkv.client._core.resume import ResumePoint
from raftkv.pb import rpc_pb2 as pb
from tests.unit.client.fakes import events


def revisions(received: pb.WatchResponse | None) -> list[int]:
    return [] if received is None else [event.kv.mod_revision for event in received.events]


def start_revision(point: ResumePoint, known_revision: int = 99) -> int:
    return point.request(known_revision=known_revision).create_request.start_revision


def test_repeated_events_are_dropped() -> None:
    point = ResumePoint(pb.WatchCreateRequest(key=b"k", start_revision=5))
    assert revisions(point.take(events(0, 5, 6, 6, header=99))) == [5, 6, 6]
    assert start_revision(point) == 7
    assert point.take(events(0, 5, 6, header=99)) is None
    assert revisions(point.take(events(0, 6, 7, header=99))) == [7]


def test_fragments_of_a_revision_are_delivered_together() -> None:
    point = ResumePoint(pb.WatchCreateRequest(key=b"k", start_revision=5))
    assert point.take(events(0, 5, 6, fragment=True)) is None
    assert start_revision(point) == 5
    assert point.take(events(0, 5, 6, fragment=True)) is None
    assert revisions(point.take(events(0, 6, 6))) == [5, 6, 6, 6]


def test_progress_advances_the_resume_point_and_never_moves_it_back() -> None:
    point = ResumePoint(pb.WatchCreateRequest(key=b"k"))
    point.take(pb.WatchResponse(header=pb.ResponseHeader(revision=10), created=True))
    assert point.next_revision == 11
    assert point.take(events(0, header=20)) is not None
    assert start_revision(point) == 21
    assert point.take(events(0, header=15)) is None
    assert point.next_revision == 21


def test_a_watcher_never_starts_in_the_future_of_the_server() -> None:
    point = ResumePoint(pb.WatchCreateRequest(key=b"k", start_revision=5))
    assert start_revision(point, known_revision=4) == 0
    assert (point.started_late(4), point.started_late(5)) == (False, True)
    assert start_revision(point, known_revision=5) == 5
    assert not point.started_late(9)


def event(key: str, revision: int, created: int = 0) -> Event[bytes]:
    return Event(key, revision, Item(key, b"", revision, created, 1, 0) if created else None, None)


def test_only_the_result_of_a_revision_counts() -> None:
    candidates = Candidates[bytes]()
    assert not list(candidates.reset([]))
    changes = [
        *(event("a", 5, created=5), event("b", 6, created=6)),
        *(event("a", 7), event("b", 7), event("c", 7, created=7)),
        *(event("c", 8, created=7), event("c", 9), event("d", 10, created=10)),
    ]
    reported = [(leader.key, leader.revision) for leader in candidates.apply(changes)]
    assert reported == [("a", 5), ("c", 7), ("c", 8), ("d", 10)]


def test_a_leader_is_not_reported_again_after_a_compaction() -> None:
    candidates = Candidates[bytes]()
    first, second = (
        Item(key="a", value=b"", revision=5, create_revision=5, version=1, lease=0),
        Item(key="b", value=b"", revision=6, create_revision=6, version=1, lease=0),
    )
    assert list(candidates.reset([first])) == [first]
    assert not list(candidates.reset([first, second]))
    assert list(candidates.apply([event("a", 7)])) == [second]
