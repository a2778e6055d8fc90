"""Plots of throughput and p99 latency as SVG, by load or by another quantity."""

import statistics
from collections.abc import Callable, Sequence
from pathlib import Path

lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure
lazy from matplotlib.ticker import LogLocator

from benchmarks.generators.load import Load
from benchmarks.runner.cell import Cell
from tests.support.load.plots import NO_METADATA, PANEL_INCHES, STYLES, decorate, reproducible


def write(cells: Sequence[Cell], directory: Path) -> list[Path]:
    """Write a file for each scenario and kind of cluster that has several cells. Return the paths.

    The same results always give the same bytes, so that git shows a change only if the results have changed.
    """
    curves: dict[Path, list[Cell]] = {}
    for cell in cells:
        if cell.load and cell.failure is None and cell.unit == "/s":
            curves.setdefault(directory / f"{cell.work}-{cell.members}{'-tls' * cell.tls}.svg", []).append(cell)
    paths = [path for path, curve in curves.items() if len(curve) > 1]
    directory.mkdir(parents=True, exist_ok=True)
    with reproducible():
        for path in paths:
            draw(curves[path]).savefig(path, metadata=NO_METADATA)
    return paths


def draw(cells: Sequence[Cell]) -> Figure:
    """Return a plot of the throughput, and one of p99 next to it if latencies were measured."""
    first = cells[0]
    panels: dict[str, Callable[[Cell, str], list[float]]] = {"per second": lambda cell, kind: cell.figures[kind]}
    if all(cell.latency_ms[kind] for cell in cells for kind in cell.kinds):
        panels["p99 in ms"] = lambda cell, kind: [p99 for _, p99 in cell.latency_ms[kind]]
    width, height = PANEL_INCHES
    # An opaque background keeps the plot readable on dark pages.
    figure = Figure(figsize=(width * len(panels), height), facecolor="white", layout="constrained")
    figure.suptitle(f"{first.title if first.place is None else first.place.title}, {first.cluster}")
    for number, (label, runs) in enumerate(panels.items(), start=1):
        _panel(figure.add_subplot(1, len(panels), number), label, cells, runs)
    handles, labels = figure.axes[0].get_legend_handles_labels()
    figure.legend(handles, labels, loc="outside lower center", ncols=len(labels), frameon=False)
    return figure


def _panel(axes: Axes, label: str, cells: Sequence[Cell], runs: Callable[[Cell, str], list[float]]) -> None:
    """Draw a line through the medians of each engine, with the range of its runs at each point."""
    across = [Load.parse(cell.load).in_flight if cell.place is None else cell.place.value for cell in cells]
    for kind, (colour, line) in zip(cells[0].kinds, STYLES, strict=False):
        points = [runs(cell, kind) for cell in cells]
        medians = [statistics.median(point) for point in points]
        axes.plot(across, medians, label=kind, color=colour, linestyle=line, linewidth=1.2, marker="o", markersize=3.5)
        axes.vlines(across, [*map(min, points)], [*map(max, points)], color=colour, linewidth=1, alpha=0.4)
    place = cells[0].place
    axes.set(xscale="log", yscale="log", xlabel="requests in flight" if place is None else place.axis, ylabel=label)
    axes.set_xticks(across)
    axes.set_ymargin(0.12)
    axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5), numticks=20))
    decorate(axes)
