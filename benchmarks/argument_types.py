"""Parsers for command-line arguments. argparse reports their ValueErrors as invalid values."""

from collections.abc import Callable, Sequence

from benchmarks.generators.load import Load


def count(text: str) -> int:
    """Parse a positive integer."""
    return at_least(1)(text)


def at_least(least: int) -> Callable[[str], int]:
    """Return a parser for integers of `least` or more."""

    def number(text: str) -> int:
        value = int(text)
        if value < least:
            raise ValueError
        return value

    return number


def counts(text: str) -> tuple[int, ...]:
    """Parse positive integers such as `1,3`."""
    return tuple(count(part) for part in text.split(","))


def loads(text: str) -> tuple[Load, ...]:
    """Parse loads such as `1x1,10x10`."""
    return tuple(Load.parse(part) for part in text.split(","))


def some_of(known: Sequence[str]) -> Callable[[str], tuple[str, ...]]:
    """Return a parser for a comma-separated list of some of the known names."""

    def names(text: str) -> tuple[str, ...]:
        found = tuple(text.split(","))
        if not set(found) <= set(known):
            raise ValueError
        return found

    return names
