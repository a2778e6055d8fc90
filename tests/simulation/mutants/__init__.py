"""Known bugs of Raft and etcd implementations, put back on purpose to test that the simulation finds them.

`python -m tests.simulation.mutants NAME` installs one, and then runs `raftkv sim` with the other arguments.
docs/explanations/guarantees.md lists how many seeds it takes to find each of them.
"""

# Importing a module registers its mutants.
from tests.simulation.mutants import backup, consensus, log, recovery, services, space, store  # noqa: F401
from tests.simulation.mutants.registry import MUTANTS

__all__ = ["MUTANTS"]
