"""Measure what thousands of clients cost, each with a connection, a lease and a watch.

Each mode has its own size and steps, which options override:
  tls        3,000 agents with client certificates: join, rest, fanout, list, own-list
  json       500 agents of the JSON gateway: join, fanout, list
  passwords  150 agents with one password: join, restart

Each agent is an instance of etcd's Go client, connected to a random running member. It keeps a key alive with its own
lease, and lists and watches a prefix of 200 values of 500 B. Agents of the gateway use HTTP/1.1 and have no lease. Each
of their watches takes a new connection, so their list includes a TLS handshake. Both servers have a separate port for
HTTP, without which etcd serves gRPC much more slowly.

  join         The agents start, 100 at a time, or 16 with passwords.
  rest         The agents only renew their leases.
  fanout       One key of the prefix is updated at --rate, however long each put takes.
  list         All agents at once list the prefix, and replace their watch with one from the revision of that list.
  own-list     The same, but each request has a different limit, so that raftkv cannot share a response.
  reconnect    The leader is killed, and restarted if it is alone. Each agent must get an event and renew its lease.
  restart      The same, but all members are killed and restarted. The CPU time includes their start.
  rolling      Each member in turn is stopped with SIGTERM and restarted.
  connections  As many further clients as there are agents connect at once, and read a key.
  logins       As many further clients log in at once, a quarter of them with a wrong password.

CPU time is that of all members, and includes whatever else happens during a step. Memory is that of the largest member.
The delay of an event runs from the start of its put until an agent has decoded it, so it includes the agents' backlog.
Except in `rest`, another process puts a key up to ten times a second. Its slowest put is the pause of writes.

A step counts only if every agent has every event exactly once, no lease is lost and no watch ends. Every list must be
complete, intact, and no older than the agent's last event. A step that fails a check, and each later one, has no ratio.
"""

import argparse
import dataclasses
import itertools
import shlex
import shutil
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmarks.argument_types import count, counts, some_of
from benchmarks.reports import fleet as reports
from benchmarks.reports import page
from benchmarks.runner.fleet import Plan, Run, measure, modes
from benchmarks.servers.contenders import ETCD, FORMS, missing, versions
from tests.support.load import go_client
from tests.support.load.fleet import SOURCES, STEPS
from tests.support.load.machine import describe
from tests.support.paths import ROOT

EXAMPLES = (
    "--json build/fleet.json",
    "--sweep fleet.svg",
    "--servers plain --modes tls --agents 500 --steps list --profile build/profiles",
    "--modes tls --members 3 --steps reconnect,rolling",
)
SERVERS = {ETCD.name: ETCD, **FORMS}
SWEEP: dict[str, Any] = {
    "modes": ("tls",),
    "agents": (100, 300, 1000, 3000, 10_000),
    "steps": ("rest", "fanout"),
    "rate": 1,
    "rest_seconds": 11.0,
}
"""The defaults of a sweep.

At a higher rate, the largest fleet would saturate two cores. Each agent renews once at rest.
"""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of this command."""
    add = parser.add_argument
    add("--servers", type=some_of(list(SERVERS)), default="etcd,compiled", help="etcd, compiled, plain (etcd,compiled)")
    add("--modes", type=some_of(("tls", "json", "passwords")), help="tls, json, passwords (all)")
    add("--steps", type=some_of(STEPS), help=f"the steps after join, in order: {', '.join(STEPS[1:])}")
    add("--agents", type=counts, help="number of agents, or several such as 100,1000")
    add("--members", type=count, help="members of the cluster (1)")
    add("--no-tls", dest="tls", action="store_false", default=None, help="connect without TLS")
    add("--ttl", type=count, help="TTL of the leases in seconds (30; 60 with passwords)")
    add("--rate", type=count, help="updates a second during fanout (10)")
    add("--seconds", type=float, help="duration of fanout (10)")
    add("--rest-seconds", type=float, help="duration of rest; more than a third of the TTL (20)")
    add("--flags", type=shlex.split, default=[], help="further flags of the members, such as --flags='--bcrypt-cost 8'")
    add_one = parser.add_mutually_exclusive_group().add_argument
    add_one("--rounds", type=count, default=1, help="runs of each mode on each server (1)")
    add_one("--sweep", type=Path, metavar="SVG", help="plot 100 to 10,000 agents with TLS, at one update a second")
    add("--profile", type=Path, metavar="DIRECTORY", help="keep a `perf record` of the members for each step")
    add("--json", type=Path, default=ROOT / "build" / "fleet.json", help="file for all results (build/fleet.json)")
    page.add_write_flag(parser)


def plans(options: argparse.Namespace) -> list[Plan]:
    """Return the standard plans, changed by the options.

    Raises:
        ValueError: the options contradict each other, or exceed the limit on open files.
    """
    given = (SWEEP if options.sweep else {}) | {
        name: value for name, value in vars(options).items() if value is not None
    }
    settings = {
        name: given[name] for name in ("members", "tls", "ttl", "rate", "seconds", "rest_seconds") if name in given
    }
    standard, found = modes(), []
    for plan in (standard[mode] for mode in given.get("modes", standard)):
        steps = ("join", *(step for step in given.get("steps", plan.steps) if step != "join"))
        if "logins" in steps and not plan.workload.passwords:
            raise ValueError(f"the mode {plan.mode} has no logins: add --modes passwords")
        sizes = given.get("agents", [plan.workload.agents])
        found += [Plan(plan.mode, dataclasses.replace(plan.workload, agents=size, **settings), steps) for size in sizes]
    if options.sweep and len(given["modes"]) > 1:
        raise ValueError(f"--modes {','.join(given['modes'])}: a sweep plots one mode")
    return found


def main(options: argparse.Namespace) -> int:
    """Run the command and return its exit status."""
    contenders = [SERVERS[name] for name in options.servers]
    try:
        planned = plans(options)
        absent = missing(contenders) or go_client.missing(SOURCES)
    except ValueError as error:
        absent = str(error)
    if options.profile and not shutil.which("perf"):
        absent = "not installed: perf (Debian: linux-perf)"
    if absent:
        print(absent, file=sys.stderr)
        return 2
    runs: list[Run] = []
    with tempfile.TemporaryDirectory(prefix="raftkv-benchmark-") as base:
        machine = describe(Path(base), versions(contenders))
        for plan, _, contender in itertools.product(planned, range(options.rounds), contenders):
            runs.append(measure(plan, contender, Path(base), options.flags, options.profile))
            reports.write_json(runs, options.json, machine, options.command_line)
    page.publish("fleet", _report(runs), machine, options)
    if options.sweep:
        reports.write_plot(runs, options.sweep)
    return int(any(run.problems() for run in runs))


def _report(runs: list[Run]) -> Iterator[str]:
    """Yield the lines of a table, or of one for each size if a mode has several, and the problems."""
    sizes = dict.fromkeys(run.plan.workload.agents for run in runs if run.plan.mode == runs[0].plan.mode)
    for size in sizes:
        if len(sizes) > 1:
            yield f"\n{size:,} agents:\n"
        yield from reports.markdown([run for run in runs if len(sizes) == 1 or run.plan.workload.agents == size])
    for run in runs:
        for problem in run.problems():
            yield f"\n{run.server}, {run.plan.mode}, {run.plan.workload.agents:,} agents: {problem}"
