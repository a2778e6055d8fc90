"""Runs the fleet workload on one server after the other, and defines its standard runs."""

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from benchmarks.machine import perf
from benchmarks.servers.contenders import Contender
from raftkv.testing import MemberExited
from tests.support.load.errors import CheckFailed
from tests.support.load.fleet import Result, Workload, running


@dataclass(frozen=True, slots=True)
class Plan:
    """A workload and its steps. `mode` is its name."""

    mode: str
    workload: Workload
    steps: tuple[str, ...]


@dataclass(slots=True)
class Run:
    """The results of a plan on one server. `failure` says why the remaining steps have none."""

    plan: Plan
    server: str
    results: list[Result] = field(default_factory=list)
    failure: str = ""

    def result(self, step: str) -> Result | None:
        """Return the first result of a step."""
        return next((result for result in self.results if result.step == step), None)

    def problems(self, step: str | None = None) -> list[str]:
        """Return why a step does not count, or any step. The problems of earlier steps count against it."""
        found = []
        for result in self.results:
            found += [f"{result.step}: {problem} ({count} times)" for problem, count in result.problems.items()]
            if result.step == step:
                return found
        return [*found, self.failure] if self.failure else found


def modes() -> dict[str, Plan]:
    """Return the standard plan of each mode."""
    plans = (
        Plan("tls", Workload(agents=3000), ("join", "rest", "fanout", "list", "own-list")),
        Plan("json", Workload(agents=500, gateway=True), ("join", "fanout", "list")),
        # etcd needs so long for the logins that shorter leases may expire.
        Plan("passwords", Workload(agents=150, passwords=True, ttl=60), ("join", "restart")),
    )
    return {plan.mode: plan for plan in plans}


def measure(plan: Plan, contender: Contender, base: Path, flags: Sequence[str], profiles: Path | None) -> Run:
    """Run a plan on a new cluster in `base`, and print each result to stderr. `flags` are those of the members."""
    run = Run(plan, contender.name)
    name = f"{plan.mode}-{plan.workload.agents}-{contender.name}"
    try:
        with (
            tempfile.TemporaryDirectory(dir=base) as directory,
            running(plan.workload, Path(directory), contender.server, flags) as fleet,
        ):
            for step in plan.steps:
                with perf.recording(fleet.group, profiles, f"{name}-{step}"):
                    run.results.append(fleet.run(step))
                print(f"{name} {_describe(run.results[-1])}", file=sys.stderr)
    except (CheckFailed, MemberExited, TimeoutError, subprocess.TimeoutExpired) as error:
        run.failure = str(error)
    return run


def _describe(result: Result) -> str:
    parts = [
        f"{result.step}: {result.seconds:.1f} s",
        f"CPU {result.cpu_seconds:.2f} s ({result.units:,} × {result.cpu_us:,.0f} µs)",
        f"CPU of the agents {result.agents_cpu_seconds:.1f} s",
        f"{result.anonymous_mib:.0f} MiB (peak {result.peak_anonymous_mib:.0f})",
    ]
    for name, times in (("events", result.events), ("writes", result.writes)):
        if times.count:
            parts.append(f"{name} p50/p99/max {times.p50_ms:.0f}/{times.p99_ms:.0f}/{times.max_ms:.0f} ms")
    notes = {"elections": result.elections, "retried": result.retried, "PROBLEMS": result.problems}
    return ", ".join([*parts, *(f"{name} {value}" for name, value in notes.items() if value)])
