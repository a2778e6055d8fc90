"""What the names of an archive say: spans, damage and verdicts."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.backup.archive import Catalog
from raftkv.backup.archive.names import DAMAGED, BaseBackup, parse
from tests.unit.backup.archive.listings import ONE, archive, segment, spans, verdict


def test_a_span_needs_a_complete_base_backup_and_ends_at_a_gap() -> None:
    listing = archive([12, 62, 82])
    assert spans(listing) == [(12, 100)]
    del listing[segment(45)], listing[min(archive([62]))]
    assert spans(listing) == [(12, 40), (82, 100)]
    assert "1 of its 2 parts" in Catalog(listing).incomplete[0]


@pytest.mark.slow
@given(
    st.text("01af-rtk.\n\N{ARABIC-INDIC DIGIT ONE}", max_size=5),
    st.sampled_from([*archive([1], 5), *verdict(1, 5, verified=True)]),
    st.integers(0, 80),
)
def test_an_altered_name_is_foreign_or_stands_for_itself(inserted: str, name: str, place: int) -> None:
    name = name[:place] + inserted + name[place:]
    found = parse(name, 0)
    assert found is None or (name.startswith(found.stem) if isinstance(found, BaseBackup) else found.name == name)


@pytest.mark.parametrize(
    ("added", "removed", "holds"),
    [
        ({}, "", True),
        ({}, segment(55), True),
        ({segment(15): 0}, "", True),
        (verdict(12, 49, verified=False), "", True),
        ({}, segment(50), False),
        ({}, min(archive([22])), False),
        ({segment(30): 0}, "", False),
        ({segment(30) + DAMAGED: 0}, "", False),
        (verdict(22, 50, verified=False), "", False),
    ],
)
def test_a_verdict_holds_until_its_objects_are_lost_or_another_fails(
    added: dict[str, int], removed: str, holds: bool
) -> None:
    listing = archive([12, 22]) | verdict(22, 50, verified=True) | added
    listing.pop(removed, None)
    assert (Catalog(listing).timeline(ONE).verified() is not None) == holds
