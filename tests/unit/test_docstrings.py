"""The check of docstrings refuses each wrong notation, and accepts the right one."""

import pytest

from scripts.docstrings import docstrings, problems

RIGHT = """Return the value of `key` (dissertation section 6.4).

    Invariants:
    1. `_keys` is sorted.

    Raises:
        Compacted, FutureRev: the revision cannot be read. A long cause
            continues on the next line.
        lmdb.Error: the store is damaged.
    """


def test_the_right_notation_is_accepted() -> None:
    assert list(problems(RIGHT)) == []


@pytest.mark.parametrize(
    ("wrong", "remedy"),
    [
        ("Args:", "in prose"),
        ("Returns: the value.", "in prose"),
        (":param key: the key.", "in prose"),
        ("Raises: KeyError.", "below a line `Raises:`"),
        ("It blocks. Raises KeyError if the key is missing.", "below a line `Raises:`"),
        ("Raises:\n    KeyError", "`Name: cause.`"),
        ("Raises:\n    KeyError: the key is missing.\nIt blocks.", "`Name: cause.`"),
        ("Invariant: `_keys` is sorted.", "below a line `Invariants:`"),
        ("See ``get``.", "single backticks"),
        ("See :meth:`get`.", "single backticks"),
        ("See §6.4.", "cite as in"),
        ("See the thesis.", "cite as in"),
        ("See the dissertation, section 6.4.", "cite as in"),
    ],
)
def test_a_wrong_notation_is_refused(wrong: str, remedy: str) -> None:
    [(line, message)] = problems(f"Return a value.\n\n{wrong}")
    assert line == 2 + wrong.count("\n")
    assert remedy in message


def test_docstrings_of_attributes_are_checked_too() -> None:
    assert list(docstrings('"""Module."""\nNAME = "value"\n"""Attribute."""')) == [(1, "Module."), (3, "Attribute.")]
