"""The policies that work on names alone: base backups, retention and merging.

Guarantees: archive-lag.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.backup.archive import Catalog
from raftkv.backup.archive.names import DAMAGED, MICROSECONDS, ArchiveSegment, BaseBackup
from raftkv.backup.archiver import ArchiveOptions, retention
from tests.unit.backup.archive.listings import ONE, OTHER, archive, at, segment, spans, verdict

OPTIONS = ArchiveOptions(retention_seconds=25, maintenance_seconds=5)
FULL = archive([12, 42, 62, 82])


def now(wall: int = 100, elapsed: int = 100) -> retention.Now:
    return retention.Now(wall * MICROSECONDS, elapsed * 1000)


def expired(listing: dict[str, int], checked: int = 9, **clocks: int) -> list[str]:
    timeline = Catalog(listing).timeline(ONE)
    return retention.expired(timeline, timeline.base_backups[:checked], now(**clocks), OPTIONS)


def pruned(listing: dict[str, int], **how: int) -> dict[str, int]:
    return {name: listing[name] for name in listing.keys() - expired(listing, **how)}


def test_retention_keeps_the_base_backup_before_the_period_and_other_timelines() -> None:
    others = archive([1], 10, OTHER) | {"notes.txt": 1}
    assert pruned(FULL | others) == archive([62, 82]) | others


@pytest.mark.parametrize(
    ("how", "first"),
    [({"wall": 10**8}, 62), ({"elapsed": 10**8}, 62), ({"wall": 0}, 12), ({"checked": 2}, 42), ({"checked": 0}, 12)],
)
def test_expiry_needs_both_clocks_and_a_checked_base_backup(how: dict[str, int], first: int) -> None:
    assert spans(pruned(FULL, **how)) == [(first, 100)]


@pytest.mark.parametrize(("failed", "first"), [(62, 42), (12, 62)])
def test_a_failed_verification_discredits_only_its_own_base_backup(failed: int, first: int) -> None:
    """Otherwise a daily verification that trips over an old object would keep that object from ever expiring."""
    assert spans(pruned(FULL | verdict(failed, 100, verified=False))) == [(first, 100)]


def test_retention_keeps_what_was_last_verified() -> None:
    last = verdict(22, 35, verified=True)
    left = pruned(archive([12, 22, 62]) | verdict(12, 20, verified=True) | last)
    assert left == archive([22], 35) | archive([62]) | last


@pytest.mark.parametrize("name", [min(FULL), segment(20)])
def test_damage_expires_even_in_what_was_last_verified(name: str) -> None:
    left = pruned(pruned(FULL | verdict(12, 35, verified=True) | {name + DAMAGED: 0}))
    assert not {name, name + DAMAGED} & left.keys()


@pytest.mark.slow
@given(st.sets(st.sampled_from(sorted(FULL))))
def test_a_listing_that_lacks_objects_deletes_nothing_that_is_needed(hidden: set[str]) -> None:
    assert archive([62, 82]).keys().isdisjoint(expired({name: FULL[name] for name in FULL.keys() - hidden}))


@pytest.mark.parametrize(
    ("wall", "elapsed", "due"), [(90, 90, False), (80, 90, False), (95, 90, True), (90, 95, True), (0, 90, True)]
)
def test_a_base_backup_is_due_by_either_clock(wall: int, elapsed: int, due: bool) -> None:
    assert retention.base_backup_is_due(Catalog(FULL).timeline(ONE), now(wall, elapsed), OPTIONS) == due


def test_one_failed_verification_is_answered_at_once() -> None:
    timeline = Catalog(FULL | verdict(12, 100, verified=False)).timeline(ONE)
    assert retention.needs_replacement(timeline)
    assert not retention.backs_off(timeline, now(83, 83), OPTIONS)


def test_clock_epochs_are_not_merged() -> None:
    listing = {ArchiveSegment(ONE, index, at(index), epoch_us=index // 5).name: 1 for index in range(1, 10)}
    assert [len(run) for run in retention.merges(Catalog(listing).timeline(ONE), OPTIONS)] == [5, 4]


def test_changes_after_a_new_key_are_not_merged_with_those_for_the_old_one() -> None:
    listing = archive([2], 50) | {BaseBackup(ONE, at(22), 1, fingerprint=7).names[0]: 1}
    assert [run[0].first for run in retention.merges(Catalog(listing).timeline(ONE), OPTIONS)] == [21, 1]


def test_merging_bounds_the_objects_and_the_bytes_that_it_rewrites() -> None:
    listing: dict[str, int] = {}
    rewritten = 0
    for index in range(1, 4001):
        listing[ArchiveSegment(ONE, index, at(index)).name] = 20_000
        for run in retention.merges(Catalog(listing).timeline(ONE), OPTIONS) if index % 20 == 0 else ():
            size = sum(listing.pop(one.name) for one in run)
            listing[ArchiveSegment(ONE, run[0].first, run[-1].last).name] = size
            rewritten += size
    assert len(listing) < 40
    assert max(listing.values()) <= OPTIONS.object_bytes
    assert rewritten < 6 * sum(listing.values())
