"""`make lint` fails for a page of docs/ with an empty part, and for a guarantee without a test."""

import pytest

from scripts.references import empty_parts, untested_guarantees


@pytest.mark.parametrize(
    ("page", "problems"),
    [
        ("", 1),
        ("# Title", 1),
        ("# Title\n\nText.\n\n## Empty\n\n## Full\n\nText.\n", 1),
        ("# Title\n\nSphinx fills this page.\n\n<!-- generated: help -->\n", 1),
        ("# Title\n\nText.\n\n<!--cog f() -->\n<!--end-->\n\nText.\n", 1),
        ("# Title\n\nText.\n\n```{include} other.md\n```\n", 1),
        ("# Title\n\n## Section\n\n<!--cog f() -->\nText.\n<!--end-->\n", 0),
        ("# Title\n\n```sh\n# one comment\n# another\n```\n", 0),
    ],
)
def test_empty_parts_are_found(page: str, problems: int) -> None:
    assert len(list(empty_parts({"docs/design.md": page}))) == problems


@pytest.mark.parametrize(
    ("names", "problems"), [("one, two-words", 0), ("one,\ntwo-words", 0), ("one", 1), ("one, two-words, three", 1)]
)
def test_each_guarantee_has_a_test_and_each_name_a_guarantee(names: str, problems: int) -> None:
    # This file is checked too, so it must not contain such a line.
    docstring = ": ".join(["Guarantees", f"{names}."])
    texts = {"docs/guarantees.md": "- `one`: Text.", "SECURITY.md": "- `two-words`: Text."}
    assert len(list(untested_guarantees(texts | {"tests/unit/test_promises.py": docstring}))) == problems
