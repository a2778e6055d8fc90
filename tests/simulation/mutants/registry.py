"""The mutants by name, and the decorator that adds one."""

from collections.abc import Callable
from typing import Any

MUTANTS: dict[str, Callable[[], None]] = {}
"""Name of each mutant and the function that installs it."""


def replaces(owner: Any, attribute: str) -> Callable[[Callable[[Any], Any]], Callable[[Any], Any]]:
    """Register a mutant: a function that takes an attribute of `owner` and returns its faulty replacement."""

    def register(mutate: Callable[[Any], Any]) -> Callable[[Any], Any]:
        def install() -> None:
            setattr(owner, attribute, mutate(getattr(owner, attribute)))

        MUTANTS[mutate.__name__.replace("_", "-")] = install
        return mutate

    return register
