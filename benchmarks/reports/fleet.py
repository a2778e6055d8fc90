"""The results of the fleet workload: a table of its targets, a plot by the number of agents, and JSON."""

import dataclasses
import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator

from benchmarks.reports.table import number
from benchmarks.runner.fleet import Run
from benchmarks.servers.contenders import ETCD
from tests.support.load.fleet import Result
from tests.support.load.plots import NO_METADATA, PANEL_INCHES, STYLES, decorate, reproducible


class Measure(NamedTuple):
    """A figure of a step."""

    step: str
    unit: str
    read: Callable[[Result], float]


JOIN = Measure("join", "ms", lambda result: result.cpu_us / 1000)
MEMORY = Measure("join", "MiB", lambda result: result.anonymous_mib)
RENEWAL = Measure("rest", "µs", lambda result: result.cpu_us)
REST = Measure("rest", "% of a core", lambda result: 100 * result.cpu_seconds / result.seconds)
EVENT = Measure("fanout", "µs", lambda result: result.cpu_us)
DELAY = Measure("fanout", "ms", lambda result: result.events.p99_ms)
LIST = Measure("list", "ms", lambda result: result.cpu_us / 1000)
PAUSE = Measure("list", "ms", lambda result: result.writes.max_ms)
RETURN = Measure("restart", "s", lambda result: result.cpu_seconds)

ROWS: tuple[tuple[str, str, dict[Measure, float]], ...] = (
    ("tls", "CPU time per agent when all list at once", {LIST: 0.33}),
    ("tls", "longest pause of another client's writes meanwhile", {PAUSE: 0.25}),
    ("tls", "CPU time for an agent to join", {JOIN: 0.7}),
    ("tls", "CPU time at rest, per renewal, with a TTL of {0.ttl} s", {RENEWAL: 0.5}),
    ("tls", "CPU time per event, at {0.rate} updates/s", {EVENT: 0.5}),
    ("tls", "p99 of the delay of those events", {DELAY: 0.25}),
    ("tls", "anonymous memory after the join", {MEMORY: 0.5}),
    ("json", "JSON gateway, {0.agents:,} agents: CPU time per event; per list", {EVENT: 0.5, LIST: 0.33}),
    ("passwords", "{0.agents:,} agents with one password: CPU time to return after a restart", {RETURN: 0.1}),
)
"""The mode, the title and the measures of each row, with the highest ratio to etcd that raftkv aims for."""
PANELS = {
    "CPU time for an agent to join": JOIN,
    "CPU time at rest": REST,
    "CPU time per event": EVENT,
    "anonymous memory after the join": MEMORY,
    "p99 of the delay of events": DELAY,
    "p99 of another client's writes": Measure("fanout", "ms", lambda result: result.writes.p99_ms),
}


def markdown(runs: Sequence[Run]) -> list[str]:
    """Return the lines of a table with each row that was measured. A step that does not count has no ratio."""
    servers = sorted(dict.fromkeys(run.server for run in runs), key=lambda server: server == ETCD.name)
    compared = servers[:-1] if ETCD.name in servers else []
    table = [["measurement", *servers, *(f"{server} ÷ etcd" for server in compared), "target"]]
    table.append(["---"] * len(table[0]))
    for mode, title, targets in ROWS:
        own = {run.server: run for run in runs if run.plan.mode == mode}
        if own and (measures := [one for one in targets if one.step in own[servers[0]].plan.steps]):
            cells = [[_figure(own[server], one) for one in measures] for server in servers]
            cells += [[_ratio(own[server], own[ETCD.name], one) for one in measures] for server in compared]
            cells += [[f"{targets[one]}" for one in measures]]
            table.append([title.format(own[servers[0]].plan.workload), *map("; ".join, cells)])
    return [f"| {' | '.join(row)} |" for row in table]


def _valid(run: Run, measure: Measure) -> float | None:
    result = run.result(measure.step)
    return None if result is None or run.problems(measure.step) else measure.read(result)


def _figure(run: Run, measure: Measure) -> str:
    if (result := run.result(measure.step)) is None:
        return "FAILED"
    return f"{number(measure.read(result))} {measure.unit}{' (INVALID)' * bool(run.problems(measure.step))}"


def _ratio(run: Run, base: Run, measure: Measure) -> str:
    figure, reference = _valid(run, measure), _valid(base, measure)
    return f"**{figure / reference:.2f}**" if figure is not None and reference else "none"


def write_plot(runs: Sequence[Run], path: Path) -> None:
    """Write a plot by the number of agents. It leaves out the steps that do not count."""
    with reproducible():
        width, height = PANEL_INCHES
        figure = Figure(figsize=(2.2 * width, 1.6 * height), facecolor="white", layout="constrained")
        for place, (title, measure) in enumerate(PANELS.items(), start=1):
            axes = figure.add_subplot(2, len(PANELS) // 2, place)
            for server, (colour, line) in zip(dict.fromkeys(run.server for run in runs), STYLES, strict=False):
                points = {run.plan.workload.agents: _valid(run, measure) for run in runs if run.server == server}
                across, values = list(points), [value or float("nan") for value in points.values()]
                axes.plot(across, values, label=server, color=colour, linestyle=line, marker="o", markersize=3.5)
            axes.set(title=title, xscale="log", xlabel="agents", ylabel=measure.unit)
            axes.set_xticks(sorted({run.plan.workload.agents for run in runs}))
            if axes.dataLim.ymax > 10 * axes.dataLim.ymin:
                axes.set_yscale("log")
                axes.yaxis.set_major_locator(LogLocator(subs=(1, 3), numticks=20))
            else:
                axes.set_ylim(bottom=0, top=max(axes.dataLim.ymax * 1.1, 1))
            decorate(axes)
        handles, labels = figure.axes[0].get_legend_handles_labels()
        figure.legend(handles, labels, loc="outside lower center", ncols=len(labels), frameon=False)
        path.parent.mkdir(parents=True, exist_ok=True)
        figure.savefig(path, metadata=NO_METADATA)


def write_json(runs: Sequence[Run], path: Path, machine: dict[str, str], command: str) -> None:
    """Write all results to a file."""
    document = {"command": command, "machine": machine, "runs": [dataclasses.asdict(run) for run in runs]}
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(document, indent=1) + "\n")
