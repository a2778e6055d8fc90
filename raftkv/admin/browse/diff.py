"""Unified diffs, whose time and memory grow no faster than the texts."""

from collections.abc import Iterator, Sequence
from difflib import Match, SequenceMatcher

MAX_EDITS = 2000
"""Maximum number of edits that are searched for. The search takes this many bits for each line."""


def hunks(old: Sequence[str], new: Sequence[str]) -> Iterator[str]:
    """Yield the lines of a unified diff, without the two that name its sides.

    >>> list(hunks(["a", "b"], ["a", "c"]))
    ['@@ -1,2 +1,2 @@', ' a', '-b', '+c']
    """
    for group in _Matcher(old, new).get_grouped_opcodes():
        first, last = group[0], group[-1]
        yield f"@@ -{_span(first[1], last[2])} +{_span(first[3], last[4])} @@"
        for kind, old_start, old_end, new_start, new_end in group:
            yield from ((" " if kind == "equal" else "-") + line for line in old[old_start:old_end])
            if kind != "equal":
                yield from ("+" + line for line in new[new_start:new_end])


def _span(start: int, end: int) -> str:
    return str(end) if end - start == 1 else f"{min(start + 1, end)},{end - start}"


class _Matcher(SequenceMatcher[str]):
    """Lets difflib group the changes, but not search for them: its search has no bound."""

    def __init__(self, old: Sequence[str], new: Sequence[str]) -> None:
        super().__init__()
        self._old, self._new = old, new

    def get_matching_blocks(self) -> list[Match]:
        blocks: list[Match] = []
        start = Match(0, 0, 0)
        size = 0
        for in_old, in_new in _kept_lines(self._old, self._new):
            if (in_old, in_new) != (start.a + size, start.b + size):
                blocks.append(start._replace(size=size))
                start, size = Match(in_old, in_new, 0), 0
            size += 1
        return [*blocks, start._replace(size=size), Match(len(self._old), len(self._new), 0)]


def _kept_lines(old: Sequence[str], new: Sequence[str]) -> Iterator[tuple[int, int]]:
    """Yield both positions of each unchanged line. Past `MAX_EDITS`, only those of the common start and end."""
    # Imported here, because it would slow down every command that prints a value.
    from rapidfuzz.distance import Levenshtein, Postfix, Prefix

    # A line that only one side has needs no search. RapidFuzz compares hashes, which cannot collide for small numbers.
    numbers = {line: number for number, line in enumerate(filter(set(new).__contains__, old))}
    old_places, new_places = ([at for at, line in enumerate(side) if line in numbers] for side in (old, new))
    a, b = ([numbers[line] for line in side if line in numbers] for side in (old, new))
    if (edits := Levenshtein.distance(a, b, score_cutoff=MAX_EDITS)) <= MAX_EDITS:
        blocks = [(one.a, one.b, one.size) for one in Levenshtein.editops(a, b, score_hint=edits).as_matching_blocks()]
    else:
        head = Prefix.similarity(a, b)
        tail = Postfix.similarity(a[head:], b[head:])
        blocks = [(0, 0, head), (len(a) - tail, len(b) - tail, tail)]
    for in_a, in_b, size in blocks:
        yield from zip(old_places[in_a : in_a + size], new_places[in_b : in_b + size], strict=True)
