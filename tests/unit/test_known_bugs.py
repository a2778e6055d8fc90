"""The documentation names tests and files that exist, and lists all mutants."""

import re

import pytest

from tests.simulation.mutants import MUTANTS
from tests.support.paths import ROOT

NAMED = re.compile(r"`(tests/[\w/]+\.py)`|`(test_\w+)`")
PATH = re.compile(r"`(tests/[\w/]+(?:\.py|/))`")


def test_every_listed_bug_names_an_existing_test() -> None:
    text = (ROOT / "docs" / "explanations" / "known-bugs.md").read_text()
    numbers = [int(number) for number in re.findall(r"^\| (\d+) \|", text, re.MULTILINE)]
    assert numbers == list(range(1, 31))
    place, found = "", 0
    for path, test in NAMED.findall(text):
        if path:
            place = (ROOT / path).read_text()
        else:
            found += 1
            assert f"def {test}(" in place, test
    assert found >= len(numbers)


@pytest.mark.parametrize("page", ["known-bugs.md", "proofs.md"])
def test_every_named_file_exists(page: str) -> None:
    named = PATH.findall((ROOT / "docs" / "explanations" / page).read_text())
    assert named
    assert [path for path in named if not (ROOT / path).exists()] == []


def test_the_table_of_mutants_is_complete() -> None:
    text = (ROOT / "docs" / "explanations" / "guarantees.md").read_text()
    assert sorted(re.findall(r"^\| `([a-z-]+)` \|", text, re.MULTILINE)) == sorted(MUTANTS)
    assert f"All {len(MUTANTS)} are found" in text
