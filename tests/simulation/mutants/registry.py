"""The mutants by name, how each of them is found, and the decorators that record both.

The tests in tests/simulation/search are made from this registry.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

type Mutation = Callable[[Any], Any]
"""A function that takes an attribute and returns its faulty replacement. Its docstring describes the bug."""


@dataclass(frozen=True)
class Search:
    """A run of `raftkv sim` that must find a mutant."""

    seeds: int
    """Maximum number of seeds."""
    violations: tuple[str, ...]
    """Accepted beginnings of the violation's message. Empty: any violation counts."""
    options: tuple[str, ...]
    """Flags that determine the run of each seed."""
    first: int
    soak: bool


@dataclass
class Mutant:
    """A known bug. Calling it puts the bug into this process."""

    owner: Any
    attribute: str
    mutate: Mutation
    found_by: Search | str | None = None
    """A search, or the path of a test that stages the situation because random faults do not reach it."""

    def __call__(self, assign: Callable[[Any, str, Any], None] = setattr) -> None:
        assign(self.owner, self.attribute, self.mutate(getattr(self.owner, self.attribute)))


MUTANTS: dict[str, Mutant] = {}


def replaces(owner: Any, attribute: str) -> Callable[[Mutation], Mutant]:
    """Register a function as a mutant of an attribute of `owner`, under the function's name."""

    def register(mutate: Mutation) -> Mutant:
        mutant = MUTANTS[mutate.__name__.replace("_", "-")] = Mutant(owner, attribute, mutate)
        return mutant

    return register


def searched(
    *violations: str,
    seeds: int,
    faults: str = "",
    seconds: int = 10,
    nodes: int = 0,
    first: int = 1,
    soak: bool = False,
) -> Callable[[Mutant], Mutant]:
    """Record the search that must find a mutant.

    Args:
        violations: the guarantees of which one must be violated, such as `I4`. Without any, every violation counts.
        seeds: maximum number of seeds.
        faults: fault types, separated by commas. By default each seed draws them.
        seconds: virtual duration of the faults.
        nodes: initial number of members. By default each seed draws it.
        first: the first seed. A slow search starts at one that is known to find the bug. If a change to the server
            alters that run, the search continues with the next seeds.
        soak: whether only the soak tests run this search.
    """
    flags = {"--seconds": seconds, "--nodes": nodes, "--faults": faults}
    options = tuple(word for flag, value in flags.items() if value for word in (flag, str(value)))
    return _found_by(Search(seeds, violations, options, first, soak))


def staged(test: str) -> Callable[[Mutant], Mutant]:
    """Record the path of the test that covers a bug which no search finds."""
    return _found_by(test)


def _found_by(how: Search | str) -> Callable[[Mutant], Mutant]:
    def record(mutant: Mutant) -> Mutant:
        mutant.found_by = how
        return mutant

    return record
