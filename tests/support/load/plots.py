"""The plot by size of the store, and the style that it shares with the plots of the benchmarks."""

import contextlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

lazy import matplotlib
lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure
lazy from matplotlib.ticker import NullLocator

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
NO_METADATA = dict.fromkeys(("Date", "Creator", "Format", "Type"))


def write_sizes(points: Sequence[Mapping[str, float]], path: Path) -> None:
    """Write a plot of memory, restart time and throughput by the size of the store."""
    with reproducible():
        draw_sizes(points).savefig(path, metadata=NO_METADATA)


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
        decorate(axes)
        axes.set_xticks(across, [f"{size:.2g}" for size in across])
        axes.legend(loc="lower center", bbox_to_anchor=(0.5, 1), ncols=len(lines), frameon=False)
    return figure


@contextlib.contextmanager
def reproducible() -> Iterator[None]:
    """Set matplotlib up so that the same figures always give the same SVG file."""
    with matplotlib.rc_context():
        # Ignore the user's matplotlibrc. Without a salt, the IDs of elements are random.
        matplotlib.rcdefaults()
        matplotlib.rcParams.update({"svg.hashsalt": "raftkv", "svg.fonttype": "none", "font.size": 9})
        # matplotlib repeats its list of fallback fonts for every label.
        matplotlib.rcParams["font.sans-serif"] = ["DejaVu Sans"]
        yield


def decorate(axes: Axes) -> None:
    """Give a panel plain numbers and a light grid instead of a frame."""
    for axis in (axes.xaxis, axes.yaxis):
        axis.set_major_formatter("{x:,.10g}")
        axis.set_minor_locator(NullLocator())
    axes.grid(color="#dddddd")
    axes.tick_params(bottom=False, left=False)
    axes.set_frame_on(False)
