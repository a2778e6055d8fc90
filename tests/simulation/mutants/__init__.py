"""Known bugs of Raft and etcd implementations, put back on purpose to test that the simulation finds them.

`python -m tests.simulation.mutants NAME` installs one, and then runs `raftkv sim` with the other arguments.
Without a name, it lists them, each with the search that finds it.
"""

# Importing a module registers its mutants.
from tests.simulation.mutants import backup, consensus, deployment, load, log, recovery, services, space, store  # noqa: F401
from tests.simulation.mutants.registry import MUTANTS

__all__ = ["MUTANTS"]
