"""Measure three members on the disks and links of a cloud, for etcd and raftkv.

Disks and links are slowed from outside the servers. That needs root and Linux 5.19. The servers take turns, each run
has a new cluster, and the table has the medians. A round of all scenarios takes about six minutes.
The first run of `join` records a real control plane in build/registry.json, which takes a minute.
Progress and missed targets are printed to stderr.

Each of three members has a network namespace. IP packets cross a model with a delay, a rate and a queue of 50 ms, so
TCP is real (CUBIC, MTU 8,500). Clients are next to the member that they call. seccomp traps each sync, which returns
after the set time, within 125 MB/s and 3,000 IOPS. Reads, writes to the page cache and the file system's journal are
not slowed. etcd's Go client sends puts of about 1 KB and linearizable gets at a fixed mean rate, whether or not earlier
ones have returned. A failed request counts as 5 s. Unless stated, a sync takes 2 ms and a round trip 1 ms.

  zones         one client, and then 200 requests a second to all members
  regions       the same, with a round trip of 50 ms
  disks         every sync takes 10 ms
  hiccups       on every disk, 1 sync of 200 is 50 ms late
  slow-…        the syncs of the leader, or of a follower, take 100 ms
  stalls-…      that member's disk stalls for 0.7 s in every 3 s
  import        40 clients put values of 100 KB over links of 1 MB/s and 10 ms, while 12 sessions have a TTL of 5 s
  import-large  the same, but one client puts values of 1.5 MB
  burst         400 puts of 100 KB at once, over links of 100 Mbit/s and 10 ms
  absence       a member that holds 200 MB and has missed 64 MB returns, over links of 1 Gbit/s and 50 ms
  join          a new member gets a real /registry over links of 100 Mbit/s, with its history and then without
  join-random   a new member gets 200 MB of random values, over links of 10 Gbit/s
  new-client    a client 2 ms away connects and lists 1 MB
  costs         the use of the leader's disk and of the links, for each put

The /registry has 40 Nodes and 127 different Deployments with encrypted Secrets. The store holds at least 250 MB in
copies, which are too far apart to compress against each other. For comparison, `zstd -1` compresses the files of the
leader's store as one stream. Elections, failed requests and lost sessions have a row only if there were any.
"""

import argparse
import json
import sys
import tempfile
from pathlib import Path

import pytest

from benchmarks.argument_types import count, some_of
from benchmarks.reports import page
from benchmarks.reports.cloud import COLUMNS, misses, rows
from benchmarks.runner import cloud, registry
from benchmarks.scenarios.cloud import SCENARIOS
from benchmarks.servers.contenders import COMPILED, ETCD, FORMS, missing, sources, versions
from tests.support.load.errors import CheckFailed
from tests.support.load.machine import describe

EXAMPLES = ("--scenarios zones,regions", "--forms plain --rounds 1 --json build/cloud.json")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add, names = parser.add_argument, list(SCENARIOS)
    add("--scenarios", type=some_of(names), default=names, help=f"some of {', '.join(names)} (all)")
    add("--rounds", type=count, default=3, help="runs of each scenario on each server (3)")
    add("--scale", type=float, default=1.0, help="factor for the duration of loads and the amount of data (1)")
    add("--forms", choices=FORMS, default=COMPILED.name, help="the form of raftkv (compiled)")
    add("--tree", type=Path, help="measure the raftkv in this checkout or unpacked wheel instead")
    add("--json", type=Path, help="file for all figures of every run")
    page.add_write_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    contenders = ETCD, sources("raftkv", options.tree.resolve()) if options.tree else FORMS[options.forms]
    if absent := missing(contenders) or cloud.missing():
        print(absent, file=sys.stderr)
        return 2
    if "join" in options.scenarios and not cloud.REGISTRY.exists():
        print(f"recording {cloud.REGISTRY} …", file=sys.stderr)
        try:
            registry.record(cloud.REGISTRY)
        except pytest.skip.Exception as error:
            print(error, file=sys.stderr)
            return 2
    results, status = {}, 0
    table: list[list[str]] = []
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as base:
        machine = describe(Path(base), versions(contenders))
        runner = cloud.Cloud(Path(base), options.scale)
        for scenario in options.scenarios:
            try:
                rounds = [[runner.measure(scenario, one) for one in contenders] for _ in range(options.rounds)]
            except CheckFailed as error:
                print(error, file=sys.stderr)
                status = 1
                continue
            etcd, raftkv = zip(*rounds, strict=True)
            results[scenario] = {"etcd": etcd, "raftkv": raftkv}
            table += rows(scenario, etcd, raftkv)
            print(f"{scenario}: {'; '.join(misses(scenario, etcd, raftkv)) or 'done'}", file=sys.stderr)
    page.publish("cloud", page.table(COLUMNS, table), machine, options)
    if options.json:
        document = {"command": options.command_line, "machine": machine, "scenarios": results}
        options.json.write_text(json.dumps(document, indent=1) + "\n")
    return status
