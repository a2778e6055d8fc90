"""Unified diffs, whose time and memory grow no faster than the texts."""

from collections.abc import Iterator, Sequence
from difflib import Match, SequenceMatcher
from itertools import count, repeat

lazy from rapidfuzz.distance import Levenshtein, Postfix, Prefix

MAX_EDITS = 2000
"""Maximum number of edits that are searched for. The search takes this many bits for each line."""


def hunks(old: Sequence[str], new: Sequence[str]) -> Iterator[str]:
    """Yield the lines of a unified diff, without the two that name its sides.

    >>> list(hunks(["a", "b"], ["a", "c"]))
    ['@@ -1,2 +1,2 @@', ' a', '-b', '+c']
    """
    # A new or deleted text and a single line need no search, and they are the most common.
    if not old or not new or len(old) == len(new) == 1:
        if list(old) != list(new):
            yield f"@@ -{_span(0, len(old))} +{_span(0, len(new))} @@"
            yield from map("-".__add__, old)
            yield from map("+".__add__, new)
        return
    for group in _Matcher(old, new).get_grouped_opcodes():
        first, last = group[0], group[-1]
        yield f"@@ -{_span(first[1], last[2])} +{_span(first[3], last[4])} @@"
        for kind, old_start, old_end, new_start, new_end in group:
            yield from ((" " if kind == "equal" else "-") + line for line in old[old_start:old_end])
            if kind != "equal":
                yield from ("+" + line for line in new[new_start:new_end])


def aligned(old: Sequence[str], new: Sequence[str]) -> Iterator[tuple[range, range]]:
    """Yield the indices in both sides of each run of lines that is unchanged, or that replaces another run."""
    for _, old_start, old_end, new_start, new_end in _Matcher(old, new).get_opcodes():
        yield range(old_start, old_end), range(new_start, new_end)


def _span(start: int, end: int) -> str:
    return str(end) if end - start == 1 else f"{min(start + 1, end)},{end - start}"


class _Matcher(SequenceMatcher[str]):
    """Lets difflib group the changes, but not search for them: its search has no bound."""

    def __init__(self, old: Sequence[str], new: Sequence[str]) -> None:
        super().__init__()
        self._old, self._new = old, new

    def get_matching_blocks(self) -> list[Match]:
        return [*_unchanged(self._old, self._new), Match(len(self._old), len(self._new), 0)]


def _unchanged(old: Sequence[str], new: Sequence[str]) -> Iterator[Match]:
    """Yield the runs of unchanged lines."""
    # RapidFuzz compares hashes, which cannot collide for small numbers. Each line is looked up only once, because a
    # large table does not fit the processor's cache.
    numbers: dict[str, int] = {}
    a = list(map(numbers.setdefault, old, count(1)))
    b = list(map(numbers.get, new, repeat(0)))
    # A line that only one side has needs no search.
    is_shared = bytearray(len(a) + 1)
    for number in b:
        is_shared[number] = number > 0
    old_places, new_places = ([at for at, number in enumerate(side) if is_shared[number]] for side in (a, b))
    for in_a, in_b, size in _search([a[at] for at in old_places], [b[at] for at in new_places]):
        # A run ends where one of the omitted lines lies in between.
        start = 0
        for at in range(size):
            old_end, new_end = old_places[in_a + at] + 1, new_places[in_b + at] + 1
            if at + 1 == size or old_places[in_a + at + 1] != old_end or new_places[in_b + at + 1] != new_end:
                yield Match(old_places[in_a + start], new_places[in_b + start], at + 1 - start)
                start = at + 1


def _search(a: list[int], b: list[int]) -> list[tuple[int, int, int]]:
    """Return both starts and the size of each common run. Past `MAX_EDITS`, only the common start and end count."""
    if (edits := Levenshtein.distance(a, b, score_cutoff=MAX_EDITS)) <= MAX_EDITS:
        return [(one.a, one.b, one.size) for one in Levenshtein.editops(a, b, score_hint=edits).as_matching_blocks()]
    head = Prefix.similarity(a, b)
    tail = Postfix.similarity(a[head:], b[head:])
    return [(0, 0, head), (len(a) - tail, len(b) - tail, tail)]
