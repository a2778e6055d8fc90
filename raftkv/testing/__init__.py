"""Real clusters with faults, for tests of applications and of raftkv itself (docs/guides/testing.md).

    with Cluster(members=3) as cluster:
        a, b, c = cluster.members
        with cluster.partition({a}, {b, c}):
            print(cluster.leader())  # b or c

`MemberGroup` starts members without faults. `raftkv cluster`, the tests of raftkv and its benchmarks all use it.
`raftkv.testing.workload` has clients that record their operations, and checks of what they recorded.
"""

from raftkv.testing.addresses import Ports
from raftkv.testing.cluster import Cluster
from raftkv.testing.damage import Damage, copy_files, damage_file
from raftkv.testing.embedded import EmbeddedMember
from raftkv.testing.faults import ActiveFault
from raftkv.testing.group import MemberGroup
from raftkv.testing.links import CLIENTS, Loopback
from raftkv.testing.messages import Envelope
from raftkv.testing.process import MemberExited, MemberProcess
from raftkv.testing.program import Program
from raftkv.testing.waiting import until

__all__ = [
    "CLIENTS",
    "ActiveFault",
    "Cluster",
    "Damage",
    "EmbeddedMember",
    "Envelope",
    "Loopback",
    "MemberExited",
    "MemberGroup",
    "MemberProcess",
    "Ports",
    "Program",
    "copy_files",
    "damage_file",
    "until",
]
