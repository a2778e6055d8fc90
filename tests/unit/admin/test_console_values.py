"""Line ends through an edit in a text area, which knows only line feeds."""

import random

import pytest

from raftkv.admin.console.values import with_line_ends


@pytest.mark.parametrize("seed", range(20))
def test_an_edit_changes_no_other_line_end(seed):
    rng = random.Random(seed)
    lines = [(f"line {number}", rng.choice(["\r\n", "\n", "\r"])) for number in range(30)]
    original = "".join(map("".join, lines))
    lines[3] = ("changed", lines[3][1])
    del lines[rng.randrange(5, 12) : 12]
    lines.insert(-5, ("added", lines[-6][1]))
    assert with_line_ends("".join(f"{text}\n" for text, _ in lines), original) == "".join(map("".join, lines))


@pytest.mark.parametrize(
    ("original", "text", "expected"),
    [
        ("a\r\nb", "a\nb\nc", "a\r\nb\r\nc"),
        ("a\r\n", "\nx\na\n", "\r\nx\r\na\r\n"),
        ("a\r\n", "", ""),
        ("\r\n\n\r\n", "\n\n\n", "\r\n\n\r\n"),
        ("a\r\nb\nc", "a\nx\nB\nc", "a\r\nx\nB\nc"),
    ],
)
def test_line_ends_at_the_edges(original, text, expected):
    assert with_line_ends(text, original) == expected
