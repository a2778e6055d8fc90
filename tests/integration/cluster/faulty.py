"""A cluster with the faults of `raftkv.testing`."""

from raftkv.testing import Cluster
from tests.support.programs.processes import Process


class FaultyCluster(Cluster):
    """A started cluster whose members are forked, and so need a fifth of the processor time to start."""

    member_class = Process
