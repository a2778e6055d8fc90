"""Measure linearizable reads in a cluster of three whose members are far apart, for etcd and raftkv.

Proxies delay the data between the members. Clients connect directly, and each has one read in flight.
"""

import argparse
import json
import statistics
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from benchmarks.clients.grpc_protocol import RANGE
from benchmarks.generators.h2load import Call, drive
from benchmarks.generators.load import Load
from benchmarks.machine.description import describe
from benchmarks.servers.contenders import ETCD, PLAIN, Contender, missing, versions
from raftkv.pb import rpc_pb2 as pb
from raftkv.testing import MemberGroup
from raftkv.testing.links import MEMBERS
from raftkv.testing.proxies import Proxies

CONTENDERS = (ETCD, PLAIN)
READ = Call(path=RANGE, request=pb.RangeRequest(key=b"distant").SerializeToString(), writes=False)


def measure(
    contender: Contender, round_trip_ms: float, clients: Sequence[int], reads: int, directory: Path
) -> dict[str, float]:
    """Return the mean duration of a read (ms), by the role of the member and the number of clients.

    Each client reads `reads` times.

    Raises:
        CheckFailed: a response is missing or wrong.
    """
    proxies, figures, times = Proxies(0, taps=False), {}, directory / "times"
    with MemberGroup(3, program=contender.server, directory=directory, network=proxies) as group:
        proxies.delay([(MEMBERS, MEMBERS)], round_trip_ms / 2000, 0.0)
        for role, member in (("leader", group.leader()), ("follower", group.followers()[0])):
            for count in clients:
                drive(
                    f"http://{member.direct_endpoint}", READ, Load(count, 1), count * reads, directory / "body", times
                )
                microseconds = [int(line.split()[2]) for line in times.read_text().splitlines()]
                times.unlink()
                figures[f"{role}, {count} in flight"] = statistics.mean(microseconds) / 1000
    return figures


def main() -> int:
    """Measure both engines and print a table, or JSON."""
    parser = argparse.ArgumentParser(prog="make distant-reads", description=__doc__)
    parser.add_argument("--round-trip", type=float, default=40.0, help="round trip between members in ms (40)")
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 20], help="numbers of clients (1 20)")
    parser.add_argument("--reads", type=int, default=200, help="reads of each client (200)")
    parser.add_argument("--json", action="store_true", help="print all results as JSON")
    options = parser.parse_args()
    if absent := missing(CONTENDERS):
        print(absent, file=sys.stderr)
        return 1
    with tempfile.TemporaryDirectory(prefix="raftkv-distant-reads-") as base:
        machine = describe(Path(base), versions(CONTENDERS))
        figures = {
            one.name: measure(one, options.round_trip, options.clients, options.reads, Path(base) / one.name)
            for one in CONTENDERS
        }
    if options.json:
        print(json.dumps({"machine": machine, "round_trip_ms": options.round_trip, "mean_ms": figures}, indent=1))
        return 0
    for name, value in machine.items():
        print(f"{name}: {value}")
    for name, found in figures.items():
        for load, mean in found.items():
            print(f"{name}, {load}: {mean:.1f} ms, {mean / options.round_trip:.2f} round trips")
    return 0


if __name__ == "__main__":
    sys.exit(main())
