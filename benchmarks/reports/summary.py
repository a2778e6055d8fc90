"""One bar chart of all results, each relative to etcd's (`--summary`)."""

import math
from collections.abc import Mapping, Sequence
from pathlib import Path

lazy from matplotlib.axes import Axes
lazy from matplotlib.figure import Figure

from benchmarks.runner.cell import Cell
from benchmarks.runner.storage import STORAGE
from benchmarks.servers.contenders import ETCD
from tests.support.load.plots import NO_METADATA, STYLES, decorate, reproducible
from tests.support.programs.etcd_build import VERSION

WORSE_COLOUR, BETTER_COLOUR = STYLES[0][0], STYLES[1][0]


def write(cells: Sequence[Cell], machine: Mapping[str, str], path: Path) -> None:
    """Draw the last form of raftkv against etcd, with a panel for each cluster. Without such results, write nothing."""
    cells = [cell for cell in cells if cell.kinds[0] == ETCD.name and cell.ratios]
    if not cells:
        return
    clusters = list(dict.fromkeys(cell.cluster for cell in cells))
    # The rows that all panels have come first.
    labels = [_label(cell) for cell in cells]
    rows = sorted(dict.fromkeys(labels), key=labels.count, reverse=True)
    factors = [1.0, *map(_factor, cells)]
    with reproducible():
        size = 2.4 + 3.2 * len(clusters), 1.4 + 0.3 * len(rows)
        figure = Figure(figsize=size, facecolor="white", layout="constrained")
        for cluster, axes in zip(clusters, figure.subplots(1, len(clusters), squeeze=False)[0], strict=True):
            _panel(axes, [cell for cell in cells if cell.cluster == cluster], rows, min(factors) / 2, max(factors) * 2)
        figure.axes[0].set_yticks(range(len(rows)), rows)
        figure.suptitle(f"raftkv ({cells[0].kinds[-1]}) compared with etcd {VERSION}", fontweight="bold")
        figure.supxlabel(f"All members and clients share one machine: {machine['machine']}", fontsize=8)
        path.parent.mkdir(parents=True, exist_ok=True)
        figure.savefig(path, metadata=NO_METADATA)


def _panel(axes: Axes, cells: Sequence[Cell], rows: Sequence[str], low: float, high: float) -> None:
    """Draw bars that start at 1. On the logarithmic axis, half as good is as long as twice as good."""
    for cell in cells:
        factor = _factor(cell)
        colour = BETTER_COLOUR if factor >= 1 else WORSE_COLOUR
        bar = axes.barh(rows.index(_label(cell)), factor - 1, left=1, height=0.6, color=colour, zorder=2)
        axes.bar_label(bar, [f"{factor:.2f}×"], padding=3)
    keys = next((f", {cell.load} of 3 KB" for cell in cells if cell.work == STORAGE), "")
    axes.set(xscale="log", title=cells[0].cluster + keys, xlabel="← etcd is better · raftkv is better →")
    decorate(axes)
    ticks = [2.0**power for power in range(math.ceil(math.log2(low)), math.floor(math.log2(high)) + 1)]
    axes.set_xticks(ticks, [f"{tick:g}×" if tick >= 1 else f"1/{1 / tick:g}" for tick in ticks])
    axes.set(xlim=(low, high), ylim=(len(rows) - 0.5, -0.5), yticks=[])
    axes.grid(visible=False, axis="y")
    axes.axvline(1, color="black", linewidth=1)


def _label(cell: Cell) -> str:
    return cell.label or f"{cell.title}, {cell.load}".removesuffix(", ")


def _factor(cell: Cell) -> float:
    """Return how many times better raftkv is. The ratios of times and sizes are inverted."""
    ratio = cell.ratios[cell.kinds[-1]]
    return ratio if cell.is_rate else 1 / ratio
