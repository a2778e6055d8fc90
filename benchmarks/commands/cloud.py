"""Measure three members on the disks and links of a cloud, for etcd and raftkv.

Disks and links are slowed from outside the servers. That needs root and Linux 5.19. The servers take turns, each run
has a new cluster, and the table has the medians. A round of all scenarios takes about six minutes.
The first run of `join` records a real control plane in build/registry.json, which takes a minute.
Progress and missed targets are printed to stderr.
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
