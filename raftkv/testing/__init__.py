"""Real clusters with faults, for tests of applications and of raftkv itself (docs/testing.md).

    with Cluster(members=3) as cluster:
        a, b, c = cluster.members
        with cluster.partition({a}, {b, c}):
            print(cluster.leader())  # b or c

`MemberGroup` starts members without faults. `raftkv cluster`, the tests of raftkv and its benchmarks all use it.

In reading order:

    endpoints, in_process        the base class that creates clients, and a member inside this process
    hosted                       that member in the host process
    host, host_main, remote      the child process that runs members and proxies, its program, and calls to it
    addresses, process           one member as a process: where it listens, and how to control it
    group                        several processes that form a cluster
    cluster, faults, damage      a group with faults, the handle of a fault, and damage to files
    links, namespaces, proxies   the interface of a network with faults, and its two implementations
    proxy_server                 the proxies in the host process
    pipe, tap, messages          how a proxy applies faults to bytes and to single Raft messages
    workload, checkers           clients that record their operations, and checks of what they recorded
    command, layout              the command "raftkv cluster"
    waiting, loop_thread         waiting for a condition, and an event loop in a thread
"""

from raftkv.supervision.program import Program
from raftkv.testing.addresses import Ports
from raftkv.testing.cluster import Cluster
from raftkv.testing.damage import Damage, copy_files, damage_file
from raftkv.testing.faults import ActiveFault
from raftkv.testing.group import MemberGroup
from raftkv.testing.hosted import HostedMember
from raftkv.testing.in_process import InProcessMember
from raftkv.testing.links import CLIENTS, Loopback
from raftkv.testing.messages import Envelope
from raftkv.testing.process import MemberExited, MemberProcess
from raftkv.testing.waiting import until

__all__ = [
    "CLIENTS",
    "ActiveFault",
    "Cluster",
    "Damage",
    "Envelope",
    "HostedMember",
    "InProcessMember",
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
