"""The results of the fleet workload: a table, a plot by the number of agents, and JSON."""

import dataclasses
import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

lazy from matplotlib.figure import Figure
lazy from matplotlib.ticker import LogLocator

from benchmarks.reports import page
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
OWN_LIST = Measure("own-list", "ms", lambda result: result.cpu_us / 1000)
PAUSE = Measure("list", "ms", lambda result: result.writes.max_ms)
RETURN = Measure("restart", "s", lambda result: result.cpu_seconds)

ROWS = (
    ("tls", "CPU time per agent when all list at once", LIST),
    ("tls", "longest pause of another client's writes meanwhile", PAUSE),
    ("tls", "CPU time per agent when no list is repeated", OWN_LIST),
    ("tls", "CPU time for an agent to join", JOIN),
    ("tls", "CPU time at rest, per renewal, with a TTL of {0.ttl} s", RENEWAL),
    ("tls", "CPU time per event, at {0.rate} updates/s", EVENT),
    ("tls", "p99 of the delay of those events", DELAY),
    ("tls", "anonymous memory after the join", MEMORY),
    ("json", "JSON gateway, {0.agents:,} agents: CPU time per event", EVENT),
    ("json", "JSON gateway, {0.agents:,} agents: CPU time per list", LIST),
    ("passwords", "{0.agents:,} agents with one password: CPU time to return after a restart", RETURN),
)
"""The mode, the title and the measure of each row."""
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
    servers = sorted(dict.fromkeys(run.server for run in runs), key=lambda server: server != ETCD.name)
    beside_etcd = servers[0] == ETCD.name and len(servers) == 2
    rows = []
    for mode, title, measure in ROWS:
        own = [run for run in runs if run.plan.mode == mode and measure.step in run.plan.steps]
        if not own:
            continue
        figures = [_figures([run for run in own if run.server == server], measure) for server in servers]
        if beside_etcd and all(figures):
            cells = page.compared(figures[0], figures[1], measure.unit)
        else:
            cells = [page.median(values, measure.unit) if values else "INVALID" for values in figures]
        rows.append([title.format(own[0].plan.workload), *cells])
    return page.table(["measurement", *(page.COMPARISON if beside_etcd else servers)], rows)


def _valid(run: Run, measure: Measure) -> float | None:
    result = run.result(measure.step)
    return None if result is None or run.problems(measure.step) else measure.read(result)


def _figures(runs: Sequence[Run], measure: Measure) -> list[float]:
    """Return the figure of each run, or nothing if one of them does not count."""
    valid = [figure for run in runs if (figure := _valid(run, measure)) is not None]
    return valid if len(valid) == len(runs) else []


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
