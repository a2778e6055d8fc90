"""Measure the cost of a real Kubernetes control plane on three members of etcd and of raftkv.

A server is etcd, compiled, plain, a directory that contains raftkv, or a commit, which is compiled once.
Each run has a new cluster, and goes through these phases:
  rest     15 s in which the controllers only renew their Lease objects
  rollout  20 Deployments of 15 Pods are created
  status   each Pod's status is patched twice, at 40 patches a second
  watch    100 puts at the leader, watched at a follower
  reads    consistent LISTs and GETs through API servers 1.34 and 1.38, beside 50 writes a second
  kubectl  `kubectl apply` and `kubectl describe` of 100 objects, beside the same writes
With --nodes, a run instead measures the time until that many Nodes of kwok are ready, with five Pods for each.

The first run installs Kubernetes with micromamba, and builds kwok and apiextensions-apiserver with Go. The members have
mutual TLS on all ports, a separate port for HTTP, and --watch-progress-notify-interval=5s. The servers take turns in
alternating order, and an election ends the benchmark. A ratio is the median of the rounds' ratios, with their range.

CPU time and wakeups (voluntary context switches) are those of all threads of the members. The bytes between members
are the TCP payload, including TLS. The latency of a write is the mean of the API server's etcd_request_duration_seconds
for create and update. The delay of an event runs from the start of its put, which has 3 KB and follows a pause of
25 ms. If `status` takes much more than 15 s, the machine was too busy to keep the pace.

In `reads` and `kubectl`, no controllers run. One client reads a custom resource with one object, in series of 1.5 s
after one untimed read. Before each read, it pauses for 25 ms, or creates an object of another kind.
apiextensions-apiserver has the storage layer and the watch cache of kube-apiserver 1.38, and is much quicker to build.
It serves only custom resources, so kubectl uses Widgets there instead of Deployments.

With --nodes, kwok renews each Node's Lease every 10 s. Deployments of 100 Pods are created once the Nodes are ready.
The rate limits of the controller manager and the scheduler are lifted, because they would decide the result. On a small
machine, Kubernetes' own CPU time then accounts for most of the duration.

--replay sends the API server's requests at their recorded pace. Recording them needs an idle machine. Each connection
becomes an instance of etcd's Go client with the same watches, and each transaction must have its recorded outcome. The
writes before a selected phase are sent as fast as possible. A replay is for profiles only: its latency is that of its
own client, and the members do not share the CPUs with Kubernetes.
"""

import argparse
import contextlib
import itertools
import json
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from benchmarks.argument_types import count, some_of
from benchmarks.control_plane import members, nodes, recording, traffic, waits, workload
from benchmarks.control_plane.members import Figures
from benchmarks.machine import perf
from benchmarks.reports import page
from benchmarks.servers import trees
from benchmarks.servers.contenders import ETCD, FORMS, Contender, missing, named, versions
from raftkv.testing import MemberExited
from tests.support.load import go_client
from tests.support.load.errors import CheckFailed
from tests.support.load.machine import describe
from tests.support.paths import ROOT
from tests.support.programs.control_plane import programs

EXAMPLES = (
    "--write",
    "--phases reads,kubectl --write",
    "--nodes 1200 --endpoints all --rounds 1",
    "--servers etcd,plain,compiled --endpoints follower --rounds 3",
    "--replay --servers compiled --phases status --endpoints all --rounds 1 --profile build/profiles",
)
ENDPOINTS = ("all", "follower")
COSTS = (*workload.PHASES, "watch")
"""The phases that share the first table. Each other phase has its own."""
PHASES = (*COSTS, *waits.PHASES)
WATCHED_PUTS = 100
MEASURES = {
    "cpu_ms": "CPU time (ms)",
    "latency_ms": "mean latency of a write (ms)",
    "delay_ms": "median delay of an event at a follower (ms)",
    "wakeups": "wakeups",
    "peer_kib": "bytes between members (KiB)",
    "writes": "writes",
    "seconds": "duration (s)",
}
"""The title and the unit of each figure whose name does not state them."""


class Run(NamedTuple):
    """The figures of one cluster, by phase."""

    server: str
    endpoints: str
    phases: dict[str, Figures]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add, build = parser.add_argument, ROOT / "build"
    add(
        "--servers",
        default="etcd,compiled",
        help="servers to measure; each is compared with those before it (etcd,compiled)",
    )
    add(
        "--endpoints",
        type=some_of(ENDPOINTS),
        default=ENDPOINTS,
        help="the members that the API server uses (all,follower)",
    )
    either = parser.add_mutually_exclusive_group().add_argument
    either("--phases", type=some_of(PHASES), help=f"the phases to measure ({','.join(PHASES)})")
    either("--nodes", type=count, help="number of Nodes to start with kwok, instead of the phases")
    add("--rounds", type=count, default=5, help="runs of each server with each set of endpoints (5)")
    add("--scale", type=float, default=1.0, help="factor for the length of each phase; a recording keeps its own (1)")
    add(
        "--replay",
        type=Path,
        nargs="?",
        const=build / "kubernetes.recording",
        metavar="FILE",
        help="replay FILE without Kubernetes; if it is missing, record it first (build/kubernetes.recording)",
    )
    add("--profile", type=Path, metavar="DIRECTORY", help="keep a `perf record` of the members for each phase")
    add(
        "--pause",
        type=float,
        default=0.0,
        help="seconds between the members' PIDs and a phase, to attach a profiler (0)",
    )
    add("--json", type=Path, default=build / "kubernetes.json", help="file for all results (build/kubernetes.json)")
    page.add_write_flag(parser)


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    options.phases = ("nodes",) if options.nodes else options.phases or (COSTS if options.replay else PHASES)
    if conflict := _conflict(options):
        print(conflict, file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as directory:
        base = Path(directory)
        try:
            names = dict.fromkeys(options.servers.split(","))
            contenders = [ETCD if name == ETCD.name else named(name, base) for name in names]
            absent = _missing(contenders, options)
        except (trees.TreeError, pytest.skip.Exception) as error:
            absent = str(error)
        if absent:
            print(absent, file=sys.stderr)
            return 2
        machine = describe(base, versions(contenders))
        runs = []
        options.json.parent.mkdir(parents=True, exist_ok=True)
        try:
            if options.replay and not options.replay.exists():
                print(f"recording {options.replay} on {contenders[0].name} …", file=sys.stderr)
                with members.running(contenders[0], "all", base / "recorded") as cluster:
                    recording.record(options.replay, cluster, base / "kubernetes", options.scale)
            for number, endpoints in itertools.product(range(1, options.rounds + 1), options.endpoints):
                for contender in contenders if number % 2 else reversed(contenders):
                    print(f"round {number} of {options.rounds}, {endpoints}: {contender.name}", file=sys.stderr)
                    runs.append(_measure(contender, endpoints, base, options))
                    results = {
                        "command": options.command_line,
                        "machine": machine,
                        "runs": [run._asdict() for run in runs],
                    }
                    options.json.write_text(json.dumps(results, indent=1) + "\n")
        except (CheckFailed, MemberExited, TimeoutError) as error:
            print(f"{error}\nThe runs so far are in {options.json}." if runs else error, file=sys.stderr)
            return 1
    tables = {"kubernetes": COSTS} | {f"kubernetes-{phase}": (phase,) for phase in (*waits.PHASES, "nodes")}
    for name, phases in tables.items():
        if measured := [phase for phase in phases if phase in runs[0].phases]:
            page.publish(name, _table(runs, measured), machine, options)
            print()
    return 0


def _conflict(options: argparse.Namespace) -> str:
    """Return why the options do not fit together, or an empty string."""
    if options.replay and options.write:
        return "a replay is no substitute for the result: omit --write or --replay"
    if options.replay and not set(options.phases) <= set(COSTS):
        return f"only {','.join(COSTS)} can be replayed: omit --replay"
    if options.write and set() < set(options.phases) & set(COSTS) < set(COSTS):
        return f"{','.join(COSTS)} share one table: select all or none of them, or omit --write"
    if options.write and not set(options.servers.split(",")) <= {ETCD.name, *FORMS}:
        return "the page shows only etcd and the working tree: omit --write, or the other --servers"
    return ""


def _missing(contenders: list[Contender], options: argparse.Namespace) -> str:
    """Return why the benchmark cannot run, or an empty string. Kubernetes is installed if it is needed."""
    if not shutil.which("ss"):
        return "not installed: ss (Debian: iproute2)"
    if options.profile and not shutil.which("perf"):
        return "not installed: perf (Debian: linux-perf)"
    if not (options.replay and options.replay.exists()):
        programs()
    if options.nodes:
        nodes.kwok()
    return missing(contenders) or go_client.missing(traffic.SOURCES)


def _measure(contender: Contender, endpoints: str, base: Path, options: argparse.Namespace) -> Run:
    run = Run(contender.name, endpoints, {})
    with (
        tempfile.TemporaryDirectory(dir=base) as directory,
        members.running(contender, endpoints, Path(directory)) as cluster,
    ):

        @contextlib.contextmanager
        def measuring(phase: str) -> Iterator[Figures]:
            print(f"  {phase} … {cluster.describe()}", file=sys.stderr)
            time.sleep(options.pause)
            name = f"kubernetes-{contender.name.strip('/').replace('/', '-')}-{endpoints}-{phase}"
            with perf.recording(cluster.group, options.profile, name), cluster.measuring() as figures:
                yield figures
            run.phases[phase] = figures

        if options.nodes:
            nodes.measure(cluster, options.nodes, Path(directory, "plane"), measuring)
        elif options.replay:
            recording.replay(options.replay, cluster, options.phases, measuring)
        elif set(options.phases) & set(workload.PHASES):
            with workload.running(cluster, cluster.endpoints, Path(directory, "plane"), options.scale) as kubernetes:
                kubernetes.run(options.phases, measuring)
        if "watch" in options.phases:
            puts = max(1, round(WATCHED_PUTS * options.scale))
            with traffic.running(cluster.endpoints) as probe:
                delay = probe("delay", cluster.leader.client_url, cluster.follower.client_url, puts)
            cluster.revision()  # Raises an error after an election.
            run.phases["watch"] = {"delay_ms": delay}
        run.phases.update(waits.measure(cluster, options.phases, Path(directory), options.scale))
    for phase, figures in run.phases.items():
        print(f"  {phase}:", ", ".join(f"{key} {page.number(one)}" for key, one in figures.items()), file=sys.stderr)
    return run


def _table(runs: list[Run], phases: list[str]) -> list[str]:
    """Return the lines of a table with each server's medians, and their ratios within a round."""
    servers = list(dict.fromkeys(run.server for run in runs))
    pairs = list(itertools.combinations(servers, 2))
    rows = []
    keys = dict.fromkeys([*MEASURES, *(key for phase in phases for key in runs[0].phases[phase])])
    for key, phase in itertools.product(keys, phases):
        if key not in runs[0].phases[phase]:
            continue
        title, _, unit = MEASURES.get(key, key).removesuffix(")").partition(" (")
        for endpoints in dict.fromkeys(run.endpoints for run in runs):
            own = [run for run in runs if run.endpoints == endpoints]
            values = {server: [run.phases[phase][key] for run in own if run.server == server] for server in servers}
            medians = (page.median(values[server], unit) for server in servers)
            rows.append([title, phase, endpoints, *medians, *(_ratio(values[b], values[a]) for a, b in pairs)])
    return page.table(["measurement", "phase", "endpoints", *servers, *(f"{b} ÷ {a}" for a, b in pairs)], rows)


def _ratio(values: list[float], baseline: list[float]) -> str:
    """Return the median of the rounds' ratios, and their range."""
    if not all(baseline):
        return ""
    ratios = [value / base for value, base in zip(values, baseline, strict=True)]
    return f"{statistics.median(ratios):.2f}" + f" ({min(ratios):.2f} to {max(ratios):.2f})" * (len(ratios) > 1)
