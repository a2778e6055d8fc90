"""Update the table of pairs of histories in docs/decisions/0043, or check that it is up to date (--check).

The table follows from `is_superseded`. tests/simulation/test_pairs_of_histories.py runs each pair on simulated members.
"""

import itertools
import re
import sys
from collections import defaultdict
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from typing import NamedTuple

from raftkv.replica.members.precedence import Contact, Phase, Side, is_superseded
from scripts.generated import write_or_check

FILE = Path(__file__).parent.parent / "docs" / "decisions" / "0043-a-history-has-an-identity.md"
ORIGINS = ("founded", "restored", "forced")
A, B = 0, 1


class Relation(Enum):
    """How two histories with one cluster ID are related."""

    UNRELATED = "unrelated"
    CHILD = "B was forced from A"
    SIBLINGS = "siblings"


class Party(NamedTuple):
    """One history of a pair."""

    origin: str
    grown: bool
    sees: bool
    """Whether the other one runs at a URL in its list or, if it is alone, at that of a former peer."""


class Pair(NamedTuple):
    """Two histories, A and B."""

    relation: Relation
    parties: tuple[Party, Party]

    def __str__(self) -> str:
        words = (f"{one.origin}-{'grown' if one.grown else 'alone'}{'-sees' * one.sees}" for one in self.parties)
        return "+".join([self.relation.name.lower(), *words])


def pairs() -> Iterator[Pair]:
    """Yield all pairs that can exist, without mirror images."""
    shapes = itertools.product((True, False), repeat=2)
    every = [Party(origin, grown, sees) for grown, sees in shapes for origin in ORIGINS]
    parties = [one for one in every if one.grown or not one.sees or one.origin == "forced"]
    forced = [one for one in parties if one.origin == "forced"]
    for first, second in itertools.combinations_with_replacement(parties, 2):
        yield Pair(Relation.UNRELATED, (first, second))
    for first, second in itertools.product(parties, forced):
        # The copy of a member that was always alone has not had that member as a peer.
        if first.grown or second.grown or not second.sees:
            yield Pair(Relation.CHILD, (first, second))
    for first, second in itertools.combinations_with_replacement(forced, 2):
        yield Pair(Relation.SIBLINGS, (first, second))


def rows() -> list[list[Pair]]:
    """Return the pairs of each row. They differ only in their origins."""
    grouped = defaultdict(list)
    for pair in pairs():
        grouped[pair.relation, *((one.grown, one.sees) for one in pair.parties)].append(pair)
    return list(grouped.values())


class Meeting:
    """What the rules make of a pair whose sides both run."""

    def __init__(self, pair: Pair, histories: tuple[str, str]) -> None:
        """Begin before the sides, which have these IDs, have seen each other."""
        self._parties = pair.parties
        ancestors = {
            Relation.UNRELATED: ([], []),
            Relation.CHILD: (["root"], ["root", histories[A]]),
            Relation.SIBLINGS: (["root"], ["root"]),
        }[pair.relation]
        self._sides = [
            Side(history, own, Phase.GROWN if party.grown else Phase.ALONE)
            for history, own, party in zip(histories, ancestors, pair.parties, strict=True)
        ]

    @property
    def serving(self) -> tuple[int, ...]:
        """The sides that serve."""
        return tuple(side for side in (A, B) if not self._sides[side].superseded)

    def start(self, side: int) -> None:
        """Start or restart one side while the other one runs."""
        party = self._parties[side]
        if party.origin == "forced" and party.sees and not party.grown:
            self._meet(side, Contact.FORMER_URL, starting=True)
        self._settle()

    def keep(self, side: int) -> None:
        """Run `raftctl member keep-history` on one side, without stopping the other one."""
        self._sides[side] = self._sides[side]._replace(superseded=False, kept_against=[self._sides[1 - side].history])
        self._settle()

    def _settle(self) -> None:
        for side, party in enumerate(self._parties):
            if party.sees and party.grown:
                self._meet(side, Contact.LISTED_URL)
                self._meet(1 - side, Contact.LEADER)
            elif party.sees:
                self._meet(side, Contact.FORMER_URL)

    def _meet(self, side: int, contact: Contact, *, starting: bool = False) -> None:
        own = self._sides[side]
        if is_superseded(own._replace(phase=Phase.STARTING) if starting else own, self._sides[1 - side], contact):
            self._sides[side] = own._replace(superseded=True)


def _outcomes(row: list[Pair]) -> tuple[str, str]:
    """Return who serves, and who does after the superseded side was kept, for any order of IDs and of starts."""
    names = {(A,): "A", (B,): "B", (A, B): "**both**", (): "**neither**"}
    before, after = set(), set()
    for pair, histories, last in itertools.product(row, (("1", "2"), ("2", "1")), (A, B)):
        meeting = Meeting(pair, histories)
        meeting.start(last)
        before.add(names[meeting.serving])
        for kept in {A, B} - {*meeting.serving}:
            meeting.keep(kept)
            after.add("the kept one" if meeting.serving == (kept,) else names[meeting.serving])
    return " or ".join(sorted(before)), " or ".join(sorted(after))


def _described(row: list[Pair], side: int) -> str:
    party, other = row[0].parties[side], "BA"[side]
    origins = {pair.parties[side].origin for pair in row}
    sight = [f"lists {other}" if party.grown else f"had {other} as a peer"] if party.sees else []
    return ", ".join([*(origins if len(origins) == 1 else ()), "grown" if party.grown else "alone", *sight])


def table() -> str:
    """Return the table in Markdown."""
    lines = ["", "| A | B | serves | serves once the other one is kept |", "|---|---|---|---|"]
    for relation, group in itertools.groupby(rows(), lambda row: row[0].relation):
        lines.append(f"| **{relation.value}** | | | |")
        lines += ["| " + " | ".join([_described(row, A), _described(row, B), *_outcomes(row)]) + " |" for row in group]
    return "\n".join([*lines, "", ""])


def main() -> int:
    """Replace the generated part of the page, and return the exit status."""
    text = re.sub(r"(?s)(?<=<!-- generated -->\n).*(?=<!-- end -->)", lambda _: table(), FILE.read_text())
    return write_or_check(FILE, text)


if __name__ == "__main__":
    sys.exit(main())
