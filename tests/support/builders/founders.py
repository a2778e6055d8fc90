"""The data of founders, created without the checks of a first start."""

from raftkv.pb.peer_pb2 import KnownMembers
from raftkv.server.config.flags import parse
from raftkv.server.datadir.data_dir import DataDir
from raftkv.server.datadir.first_start import bootstrap
from raftkv.server.datadir.identity import first_members
from raftkv.simulation.world.machine import Machine
from raftkv.system.disk import OsDisk
from raftkv.testing import MemberProcess


def create_initial_data(*members: MemberProcess) -> None:
    """Give stopped members the data of a first start.

    A founder has the same data if the other initial members have answered and then crashed, or if its archive was
    unreachable.
    """
    for member in members:
        identity, initial = first_members(parse(member.arguments, {}))
        directory = DataDir(str(member.data))
        directory.lock()
        bootstrap(OsDisk(), directory, identity, KnownMembers(initial_members=initial))
        directory.close()


def start_as_founder(machine: Machine) -> None:
    """Give a simulated machine the same data, and start it."""
    identity, initial = first_members(machine.config)
    known = KnownMembers(initial_members=initial)
    bootstrap(machine.disk, machine.data_dir, identity, known, machine.options.segment_bytes)
    machine.start()
