"""Plots of throughput and p99 latency as SVG, by load or by another quantity, and plots by the size of the store."""

import contextlib
import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator, NullLocator

from benchmarks.generators.load import Load
from benchmarks.runner.cell import Cell

PANEL_INCHES = 4.8, 3.5
"""Width and height of one panel."""
STYLES = (("#c2410c", "--"), ("#1d4ed8", "-"), ("#111827", ":"))
"""Colour and line style of each engine. People with red–green colour blindness can distinguish them."""
SIZE_PANELS = {
    "anonymous memory (MiB)": {"peak_anonymous_mib": "peak", "anonymous_mib_after_restart": "after a restart"},
    "time to restart (s)": {"restart_seconds": "after kill -9"},
    "requests per second": {"gets_per_second": "random gets", "updates_per_second": "sustained updates"},
}
"""The figures in each panel of the plot by size, with their labels."""
_NO_METADATA = dict.fromkeys(("Date", "Creator", "Format", "Type"))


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
    with _reproducible():
        for path in paths:
            draw(curves[path]).savefig(path, metadata=_NO_METADATA)
    return paths


def write_sizes(points: Sequence[Mapping[str, float]], path: Path) -> None:
    """Write a plot of memory, restart time and throughput by the size of the store."""
    with _reproducible():
        draw_sizes(points).savefig(path, metadata=_NO_METADATA)


def draw_sizes(points: Sequence[Mapping[str, float]]) -> Figure:
    """Return the plot by size. Each point has the size of the values as `gib`, and the figures of `SIZE_PANELS`."""
    height = PANEL_INCHES[1]
    figure = Figure(figsize=(height * len(SIZE_PANELS), height), facecolor="white", layout="constrained")
    across = [point["gib"] for point in points]
    for number, (label, lines) in enumerate(SIZE_PANELS.items(), start=1):
        axes = figure.add_subplot(1, len(SIZE_PANELS), number)
        for (name, legend), (colour, line) in zip(lines.items(), STYLES, strict=False):
            values = [point[name] for point in points]
            axes.plot(across, values, label=legend, color=colour, linestyle=line, marker="o", markersize=3.5)
        axes.set(xscale="log", xlabel="size of the values (GiB)", ylabel=label)
        axes.set_ylim(0, axes.dataLim.ymax * 1.1)
        _decorate(axes)
        axes.set_xticks(across, [f"{size:.2g}" for size in across])
        axes.legend(loc="lower center", bbox_to_anchor=(0.5, 1), ncols=len(lines), frameon=False)
    return figure


@contextlib.contextmanager
def _reproducible() -> Iterator[None]:
    with matplotlib.rc_context():
        # Ignore the user's matplotlibrc. Without a salt, the IDs of elements are random.
        matplotlib.rcdefaults()
        matplotlib.rcParams.update({"svg.hashsalt": "raftkv", "svg.fonttype": "none", "font.size": 9})
        # matplotlib repeats its list of fallback fonts for every label.
        matplotlib.rcParams["font.sans-serif"] = ["DejaVu Sans"]
        yield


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
    _decorate(axes)


def _decorate(axes: Axes) -> None:
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter("{x:,.10g}")
        axis.set_minor_locator(NullLocator())
    axes.grid(color="#dddddd")
    axes.tick_params(bottom=False, left=False)
    axes.set_frame_on(False)
