"""The results as a Markdown table."""

import statistics
from collections.abc import Iterable
from pathlib import Path

from benchmarks import ROOT
from benchmarks.runner.cell import Cell

README = ROOT / "benchmarks" / "README.md"
BEGIN, END = "<!-- figures: begin -->", "<!-- figures: end -->"


def markdown(cells: list[Cell], machine: dict[str, str], command: str) -> str:
    """Return the command, the properties of the machine, and a table of the results."""
    properties = [f"- {name}: {value}" for name, value in machine.items()]
    lines = [f"`{command}`", "", *properties, f"- CPU time of other processes: {_others(cells)}"]
    # Cells that compare other things, such as clients, get a table of their own.
    for kinds in dict.fromkeys(cell.kinds for cell in cells):
        lines += ["", *_table([cell for cell in cells if cell.kinds == kinds])]
    return "\n".join(lines)


def write_readme(text: str, readme: Path = README) -> None:
    """Replace the text between the markers in README.md.

    Raises:
        ValueError: the markers are missing.
    """
    head, begin, rest = readme.read_text().partition(BEGIN)
    _, end, tail = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"{readme} has no {BEGIN} … {END}")
    readme.write_text(f"{head}{BEGIN}\n{text}\n{END}{tail}")


def _others(cells: list[Cell]) -> str:
    shares = [share for cell in cells for share in cell.others]
    if not shares:
        return "not measured"
    repeated = sum(cell.repeated for cell in cells)
    again = f"; {repeated} disturbed runs were repeated" if repeated else ""
    return f"{statistics.median(shares):.0%} in the median run, {max(shares):.0%} in the worst{again}"


def _table(cells: list[Cell]) -> Iterable[str]:
    first, *others = cells[0].kinds
    ratios = (f"{kind} ÷ {first}" for kind in others)
    head = ["members", "TLS", "work", "load", first, *ratios, "CPU µs", "p50 ms", "p99 ms"]
    yield "Ratios above 1 are better for rates, and ratios below 1 for times and memory."
    yield f"The last three columns show {' / '.join(cells[0].kinds)}.\n"
    yield f"| {' | '.join(head)} |"
    yield "|---" * len(head) + "|"
    for cell in cells:
        row = [str(cell.members), "on" if cell.tls else "off", cell.title, cell.load, *_results(cell)]
        yield f"| {' | '.join(row)} |" + " |" * (len(head) - len(row))


def _results(cell: Cell) -> Iterable[str]:
    if cell.failure is not None:
        yield "FAILED: " + " ".join(cell.failure.split())[:120].replace("|", "¦")
        return
    first = cell.kinds[0]
    unit = "/s" if cell.unit == "/s" else f" {cell.unit}"
    yield f"{_number(cell.median(first))}{unit}{_remarks(cell, first)}"
    for kind, ratio in cell.ratios.items():
        yield f"**{ratio:.2f}**{_remarks(cell, kind)}"
    yield _medians(cell.cpu.values())
    for percentile in (0, 1):
        yield _medians([run[percentile] for run in runs] for runs in cell.latency_ms.values())


def _remarks(cell: Cell, kind: str) -> str:
    """Return half the range of an engine's results, relative to their median, and what may have distorted them."""
    figures = cell.figures[kind]
    text = f" ±{(max(figures) - min(figures)) / 2 / cell.median(kind):.0%}" if len(figures) > 1 else ""
    if cell.elections.get(kind):
        text += f" ({cell.elections[kind]} elections)"
    if cell.saturated[kind]:
        text += f" (generator busy or late in {cell.saturated[kind]} runs)"
    return text


def _medians(series: Iterable[list[float]]) -> str:
    return " / ".join(_number(statistics.median(values)) for values in series if values)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"
