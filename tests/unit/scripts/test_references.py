"""`make lint` fails for a page of docs/ that is empty in a clone, or has such a part."""

import pytest

from scripts.references import empty_parts


@pytest.mark.parametrize(
    ("page", "problems"),
    [
        ("", 1),
        ("# Title", 1),
        ("# Title\n\nText.\n\n## Empty\n\n## Full\n\nText.\n", 1),
        ("# Title\n\nSphinx fills this page.\n\n<!-- generated: help -->\n", 1),
        ("# Title\n\nText.\n\n<!-- generated -->\n<!-- end -->\n\nText.\n", 1),
        ("# Title\n\nText.\n\n```{include} other.md\n```\n", 1),
        ("# Title\n\n## Section\n\n<!-- generated -->\nText.\n<!-- end -->\n", 0),
        ("# Title\n\n```sh\n# one comment\n# another\n```\n", 0),
    ],
)
def test_empty_parts_are_found(page: str, problems: int) -> None:
    assert len(list(empty_parts({"docs/design.md": page}))) == problems
