"""Install one mutant, and run `raftkv sim`."""

import sys

from raftkv.tools.simulation.command import sim
from tests.simulation.mutants import MUTANTS

if __name__ == "__main__":
    name, *arguments = sys.argv[1:] or [""]
    if name not in MUTANTS:
        sys.exit(
            f"usage: python -m tests.simulation.mutants NAME [ARGUMENTS OF raftkv sim]\nnames: {', '.join(MUTANTS)}"
        )
    MUTANTS[name]()
    sim(arguments)
