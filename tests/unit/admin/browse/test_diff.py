"""Diffs are correct, small for small changes, and bounded in their work."""

import difflib
import random
import re
from collections.abc import Iterable

import pytest

from raftctl.printers.values import MAX_LINE_CHARACTERS, lines
from raftkv.admin.browse.diff import MAX_EDITS, hunks
from raftkv.admin.browse.json_text import MAX_JSON_LINES, formatted_json
from raftkv.admin.console import values
from raftkv.pb.kv_pb2 import KeyValue


def patched(old: list[str], diff: Iterable[str]) -> list[str]:
    new: list[str] = []
    at = 0
    for line in diff:
        if found := re.fullmatch(r"@@ -(\d+)(,\d+)? \+(\d+)(,\d+)? @@", line):
            start = int(found[1]) - (found[2] != ",0")
            new, at = new + old[at:start], start
            assert len(new) == int(found[3]) - (found[4] != ",0")
            continue
        if line[0] != "+":
            assert old[at] == line[1:]
            at += 1
        if line[0] != "-":
            new.append(line[1:])
    return new + old[at:]


def changes(old: list[str], new: list[str]) -> list[str]:
    diff = list(hunks(old, new))
    assert patched(old, diff) == new
    return [line for line in diff if line[0] in "+-"]


def numbered(count: int) -> list[str]:
    return [f"line {number}" for number in range(count)]


def test_a_diff_turns_the_old_lines_into_the_new_ones() -> None:
    rng = random.Random(1)
    for _ in range(500):
        old, new = (rng.choices("abcdefgh"[: rng.randint(1, 8)], k=rng.randrange(20)) for _ in range(2))
        assert bool(changes(old, new)) == (old != new)


@pytest.mark.parametrize("count", [0, 1, 2, 30])
def test_the_format_is_that_of_difflib(count: int) -> None:
    whole = numbered(count)
    for other in ([], whole, whole[1:], [*whole, "x"], ["x", *whole[:9], "y", *whole[10:-1]]):
        for old, new in ((whole, other), (other, whole)):
            assert list(hunks(old, new)) == list(difflib.unified_diff(old, new, lineterm=""))[2:]


def test_lines_that_only_one_side_has_do_not_count_towards_the_bound() -> None:
    old = numbered(10_000)
    assert len(changes(old, [line + "!" * (at % 2) for at, line in enumerate(old)])) == 10_000


def test_distant_changes_among_repeated_lines_stay_small() -> None:
    old = ["true", "false"] * 10_000
    assert changes(old, [*old[:10], "true", *old[10:-10], "false", *old[-10:]]) == ["+true", "+false"]


@pytest.mark.parametrize(("moved", "is_replaced"), [(MAX_EDITS // 2, False), (MAX_EDITS // 2 + 1, True)])
def test_past_the_bound_all_between_the_common_start_and_end_is_replaced(moved: int, is_replaced: bool) -> None:
    old = numbered(3 * MAX_EDITS)
    new = [*old[:10], *old[10 + moved : -10], *old[10 : 10 + moved], *old[-10:]]
    assert len(changes(old, new)) == 2 * (len(old) - 20 if is_replaced else moved)


def test_raftctl_and_the_console_show_a_small_change_of_a_large_text() -> None:
    old = "\n".join(numbered(10_000)).encode()
    new = old.replace(b"line 5000\n", b"changed\n")
    diff = list(hunks(lines(KeyValue(value=old)), lines(KeyValue(value=new))))
    assert (len(diff), diff[4:6]) == (9, ["-line 5000", "+changed"])
    assert values.ObjectFormat().diff(b"k", old, new) == diff


def test_raftctl_shows_a_long_line_by_its_size_and_hash() -> None:
    first, long = lines(KeyValue(value=b"a\n" + b"b" * (MAX_LINE_CHARACTERS + 1)))
    assert (first, long[:24]) == ("a", "(text, 64.0 KiB, SHA-256")


@pytest.mark.slow
def test_json_with_too_many_lines_is_not_formatted() -> None:
    assert formatted_json(b"[" + b"0," * (MAX_JSON_LINES - 3) + b"0]")
    assert formatted_json(b"[" + b"0," * (MAX_JSON_LINES - 2) + b"0]") is None
