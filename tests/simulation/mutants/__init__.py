"""Known bugs of Raft and etcd implementations, put back on purpose to test that the simulation finds them.

`python -m tests.simulation.mutants NAME` installs one, and then runs `raftkv sim` with the other arguments.
Without a name, it lists them, each with the search that finds it.
"""

# Importing a module registers its mutants.
from tests.simulation.mutants import (  # noqa: F401
    backup,
    consensus,
    deployment,
    load,
    log,
    recovery,
    responses,
    services,
    space,
    store,
)
from tests.simulation.mutants.registry import MUTANTS

__all__ = ["MUTANTS"]
