"""Install one mutant, and run `raftkv sim`. Without arguments, list the mutants."""

import inspect
import sys

from raftkv.simulation.command import sim
from tests.simulation.mutants import MUTANTS
from tests.simulation.mutants.registry import Search

COMMAND = "python -m tests.simulation.mutants"


def describe(name: str) -> str:
    """Return the bug of a mutant, and the command that finds it."""
    bug, how = inspect.getdoc(MUTANTS[name].mutate), MUTANTS[name].found_by
    assert bug, f"{name} needs a docstring"
    assert how, f"{name} needs @searched or @staged"
    if isinstance(how, Search):
        return f"{name}: {bug}\n    {COMMAND} {name} --first {how.first} --seeds {how.seeds} {' '.join(how.options)}"
    return f"{name}: {bug}\n    pytest {how}"


if __name__ == "__main__":
    name, *arguments = sys.argv[1:] or [""]
    if not name:
        print("\n\n".join(map(describe, MUTANTS)))
    elif name in MUTANTS:
        MUTANTS[name]()
        sim(arguments)
    else:
        sys.exit(f"there is no mutant {name}: `{COMMAND}` lists them")
