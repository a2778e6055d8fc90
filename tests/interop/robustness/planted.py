"""A member with a bug: `python -m tests.interop.robustness.planted NAME [FLAGS OF raftkv]`.

NAME is `reads-locally`, or a mutant of the simulation.
"""

import sys
from collections.abc import Callable
from unittest.mock import patch

from raftkv.main import main
from raftkv.replica.driver.consensus import Consensus
from tests.simulation.mutants import MUTANTS


def reads_locally() -> None:
    """Serve linearizable reads like serializable ones. Unlike the mutants of reads, this needs no race to show."""
    patch.object(Consensus, "linearizable", lambda self: self.current).start()


if __name__ == "__main__":
    bugs: dict[str, Callable[[], None]] = {**MUTANTS, "reads-locally": reads_locally}
    bugs[sys.argv.pop(1)]()
    sys.exit(main())
