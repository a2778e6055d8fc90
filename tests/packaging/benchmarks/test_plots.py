"""The plots show the measured values in the right places, and the same results give the same file."""

import xml.etree.ElementTree as ElementTree
from pathlib import Path

import matplotlib
import pytest

from benchmarks.reports import plots
from benchmarks.runner.cell import Cell


def cell(load: str, etcd: float, raftkv: float, failure: str | None = None) -> Cell:
    return Cell(
        kinds=("etcd", "plain"),
        members=3,
        work="put",
        title="Put",
        load=load,
        unit="/s",
        figures={"etcd": [etcd], "plain": [raftkv - 10, raftkv, raftkv + 30]},
        latency_ms={"etcd": [(1.0, 1000 / etcd)], "plain": [(1.0, 1000 / raftkv)]},
        failure=failure,
    )


CELLS = [cell("1×1", 100, 50), cell("10×1", 1000, 2000), cell("100×10", 4000, 8000)]


def test_each_engine_has_a_line_through_its_medians_and_the_range_of_its_runs() -> None:
    throughput, latency = plots.draw(CELLS).axes
    assert {line.get_label(): line.get_xydata().tolist() for line in throughput.lines} == {
        "etcd": [[1, 100], [10, 1000], [1000, 4000]],
        "plain": [[1, 50], [10, 2000], [1000, 8000]],
    }
    assert [span.tolist() for span in throughput.collections[1].get_segments()] == [
        [[1, 40], [1, 80]],
        [[10, 1990], [10, 2030]],
        [[1000, 7990], [1000, 8030]],
    ]
    assert [list(line.get_ydata()) for line in latency.lines] == [[10, 1, 0.25], [20, 0.5, 0.125]]
    assert {scale for axes in (throughput, latency) for scale in (axes.get_xscale(), axes.get_yscale())} == {"log"}


def test_labels_are_text(tmp_path: Path) -> None:
    [path] = plots.write(CELLS, tmp_path / "plots")
    assert path.name == "put-3.svg"
    texts = {text.text for text in ElementTree.parse(path).iter("{http://www.w3.org/2000/svg}text")}
    assert {"Put, 3 members", "per second", "p99 in ms", "etcd", "plain", "1,000", "0.5"} <= texts


def test_the_file_depends_only_on_the_results(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    [first] = plots.write(CELLS, tmp_path / "first")
    monkeypatch.setenv("SOURCE_DATE_EPOCH", "1")
    with matplotlib.rc_context({"text.color": "red"}):
        [second] = plots.write(CELLS, tmp_path / "second")
    assert first.read_bytes() == second.read_bytes()


def test_failed_cells_and_single_points_are_not_drawn(tmp_path: Path) -> None:
    assert plots.write([CELLS[0], cell("10×1", 100, 100, failure="etcd: gone")], tmp_path) == []


def test_the_plot_by_size_has_a_line_for_each_figure() -> None:
    names = [name for lines in plots.SIZE_PANELS.values() for name in lines]
    points = [{"gib": gib, **{name: gib * factor for factor, name in enumerate(names, 1)}} for gib in (0.5, 16.0)]
    lines = [line.get_xydata().tolist() for axes in plots.draw_sizes(points).axes for line in axes.lines]
    assert lines == [[[0.5, 0.5 * factor], [16, 16 * factor]] for factor in range(1, 6)]
