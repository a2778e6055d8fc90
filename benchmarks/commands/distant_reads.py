"""Measure linearizable reads in a cluster of three whose members are far apart, for etcd and raftkv.

Proxies delay the data between the members. Clients connect directly, and each has one read in flight. The
proxies' timers are late, so results are given in the round trip that was really measured.
"""

import argparse
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from benchmarks.comparison import CONTENDERS, Report, add_json_flag, run
from benchmarks.generators.h2load import Call, drive
from benchmarks.generators.load import Load
from benchmarks.servers.contenders import Contender
from raftkv.pb import rpc_pb2 as pb
from raftkv.replica.driver.reads import LONG_ROUNDS
from raftkv.testing import MemberGroup
from raftkv.testing.links import MEMBERS
from raftkv.testing.proxies import Proxies
from tests.support.load.grpc_protocol import RANGE

EXAMPLES = ("--round-trip 10", "--clients 1 20 100")
READ = Call(path=RANGE, request=pb.RangeRequest(key=b"distant").SerializeToString(), writes=False)
WARM_UP_READS = LONG_ROUNDS + 4
"""Number of reads that are not measured. Rounds overlap only after a member has seen that they are long."""


class Reads(NamedTuple):
    """The result for one member and one number of clients."""

    mean_ms: float
    round_trip_ms: float
    """Mean time for which the proxies really held data, in both directions together."""


def measure(
    contender: Contender, round_trip_ms: float, clients: Sequence[int], reads: int, warm_up: int, directory: Path
) -> dict[str, Reads]:
    """Return the results by the role of the member and the number of clients.

    Each client reads `reads` times. Before that, one client reads `warm_up` times from that member.

    Raises:
        CheckFailed: a response is missing or wrong.
    """
    proxies, figures = Proxies(0, taps=False), {}
    body, times = directory / "body", directory / "times"
    with MemberGroup(3, program=contender.server, directory=directory, network=proxies) as group:
        proxies.delay([(MEMBERS, MEMBERS)], round_trip_ms / 2000, 0.0)
        for role, member in (("leader", group.leader()), ("follower", group.followers()[0])):
            url = f"http://{member.direct_endpoint}"
            drive(url, READ, Load(1, 1), warm_up, body)
            for count in clients:
                proxies.take_lateness()
                drive(url, READ, Load(count, 1), count * reads, body, times)
                real_ms = round_trip_ms + 2000 * proxies.take_lateness()
                microseconds = [int(line.split()[2]) for line in times.read_text().splitlines()]
                times.unlink()
                figures[f"{role}, {count} in flight"] = Reads(statistics.mean(microseconds) / 1000, real_ms)
    return figures


def compare(options: argparse.Namespace, base: Path) -> Report:
    """Measure both engines."""
    figures = {
        one.name: measure(one, options.round_trip, options.clients, options.reads, WARM_UP_READS, base / one.name)
        for one in CONTENDERS
    }
    fields = {name: {load: one._asdict() for load, one in found.items()} for name, found in figures.items()}
    lines = [
        f"{name}, {load}: {mean:.1f} ms, {mean / round_trip:.2f} round trips of {round_trip:.1f} ms"
        for name, found in figures.items()
        for load, (mean, round_trip) in found.items()
    ]
    return {"reads": fields}, lines


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    parser.add_argument("--round-trip", type=float, default=40.0, help="round trip between members in ms (40)")
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 20], help="numbers of clients (1 20)")
    parser.add_argument("--reads", type=int, default=200, help="reads of each client (200)")
    add_json_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    return run(options, compare)
