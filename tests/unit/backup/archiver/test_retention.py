"""The policies that work on names alone: spans, targets, retention and merging."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.backup.archive import ArchiveError, Catalog, RestorePoint, Target
from raftkv.backup.archive.names import CHANGES, MICROSECONDS, VERIFIED, ArchiveSegment, BaseBackup, parse
from raftkv.backup.archive.targets import choose_span
from raftkv.backup.archiver import ArchiveOptions
from raftkv.backup.archiver.retention import expired, merges

ONE, OTHER = "1" * 16, "2" * 16
OPTIONS = ArchiveOptions(retention_seconds=25)


def at(index: int) -> RestorePoint:
    """Each second has one entry, with one revision."""
    return RestorePoint(index, index, index * MICROSECONDS)


def archive(base_backups: list[int], ends: range, timeline: str = ONE) -> dict[str, int]:
    names = [name for index in base_backups for name in BaseBackup(timeline, at(index), 2).names]
    return dict.fromkeys(
        names + [ArchiveSegment(timeline, CHANGES, end - ends.step + 1, at(end)).name for end in ends], 100
    )


def spans(listing: dict[str, int]) -> list[tuple[int, int]]:
    return [(span.first.index, span.last.index) for span in Catalog(listing).spans]


def pruned(listing: dict[str, int], seen: dict[str, int] | None = None) -> dict[str, int]:
    gone = expired(Catalog(listing if seen is None else seen).timeline(ONE), 100 * MICROSECONDS, OPTIONS)
    return {name: size for name, size in listing.items() if name not in gone}


def test_a_span_needs_a_complete_copy_and_ends_at_a_gap() -> None:
    listing = archive([12, 62, 82], range(5, 101, 5))
    assert spans(listing) == [(12, 100)]
    del listing[ArchiveSegment(ONE, CHANGES, 41, at(45)).name], listing[BaseBackup(ONE, at(62), 2).names[0]]
    assert spans(listing) == [(12, 40), (82, 100)]
    assert "1 of its 2 parts" in Catalog(listing).incomplete[0]


@given(st.text(max_size=5), st.sampled_from([*archive([1], range(5, 6, 5))]), st.integers(0, 70))
def test_an_altered_name_is_foreign_or_stands_for_itself(inserted: str, name: str, place: int) -> None:
    name = name[:place] + inserted + name[place:]
    found = parse(name, 0)
    assert found is None or (found.name == name if isinstance(found, ArchiveSegment) else name.startswith(found.stem))


def test_retention_keeps_the_copy_before_the_period_and_other_timelines() -> None:
    others = archive([1], range(5, 11, 5), OTHER) | {"notes.txt": 1}
    left = pruned(archive([12, 42, 62, 82], range(5, 101, 5)) | others)
    assert spans(left) == [(1, 10), (62, 100)]
    assert left == archive([62, 82], range(65, 101, 5)) | others


def test_retention_keeps_what_was_last_verified() -> None:
    proofs = [ArchiveSegment(ONE, VERIFIED, first, at(last)).name for first, last in [(12, 20), (22, 35)]]
    left = pruned(archive([12, 22, 62], range(5, 101, 5)) | dict.fromkeys(proofs, 0))
    assert spans(left) == [(22, 35), (62, 100)]
    assert [proof in left for proof in proofs] == [False, True]


@given(st.data())
def test_a_listing_that_lacks_objects_deletes_nothing_that_is_needed(data: st.DataObject) -> None:
    listing = archive([12, 42, 62, 82], range(5, 101, 5))
    hidden = data.draw(st.sets(st.sampled_from(sorted(listing))))
    left = pruned(listing, {name: size for name, size in listing.items() if name not in hidden})
    assert left.keys() >= pruned(listing).keys()


def test_merging_bounds_the_objects_and_the_bytes_that_it_rewrites() -> None:
    listing: dict[str, int] = {}
    rewritten = 0
    for index in range(1, 4001):
        listing[ArchiveSegment(ONE, CHANGES, index, at(index)).name] = 20_000
        for run in merges(Catalog(listing).timeline(ONE), OPTIONS) if index % 20 == 0 else ():
            size = sum(listing.pop(one.name) for one in run)
            listing[ArchiveSegment(ONE, CHANGES, run[0].first, run[-1].last).name] = size
            rewritten += size
    assert len(listing) < 40
    assert max(listing.values()) <= OPTIONS.object_bytes
    assert rewritten < 6 * sum(listing.values())


@pytest.mark.parametrize(
    ("target", "message"),
    [
        (Target(revision=5), r"does not cover revision 5; the nearest .* \(--rev 12 --timeline 1+\)"),
        (Target(time_us=at(90).time_us), r"does not cover 1970.*; the nearest .* \(--rev 60 --timeline 2+\)"),
        (Target(revision=35), "several timelines .* choose with --timeline 1+ or 2+"),
        (Target(timeline="3"), "has no timeline 3"),
    ],
)
def test_a_target_must_be_in_exactly_one_timeline(target: Target, message: str) -> None:
    catalog = Catalog(archive([12], range(5, 41, 5)) | archive([32], range(35, 61, 5), OTHER))
    with pytest.raises(ArchiveError, match=message):
        choose_span(catalog, target, "here")
    assert choose_span(catalog, Target(revision=35, timeline=ONE), "here").timeline == ONE
    assert choose_span(catalog, Target(), "here").timeline == OTHER
