"""`raftkv.testing.Cluster` with forked members, for tests of its faults."""

from raftkv.testing import Cluster, MemberProcess
from tests.support.programs.processes import Process


class ForkedMember(Process):
    """A member whose clients keep the default timeouts, because faults leave their calls without a response."""

    client = MemberProcess.client


class ForkingCluster(Cluster):
    """A cluster that forks its members, unless they run in network namespaces."""

    member_class = ForkedMember
