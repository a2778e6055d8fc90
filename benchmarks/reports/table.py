"""The results as a Markdown table."""

import statistics
from collections.abc import Iterable

from benchmarks.runner.cell import Cell
from tests.support.paths import ROOT

README = ROOT / "benchmarks" / "README.md"


def markdown(cells: list[Cell], machine: dict[str, str], command: str) -> str:
    """Return the command, the properties of the machine, and a table of the results."""
    lines = [*_heading(machine, command), f"- CPU time of other processes: {_others(cells)}"]
    # Cells that compare other things, such as clients, get a table of their own.
    for kinds in dict.fromkeys(cell.kinds for cell in cells):
        lines += ["", *_table([cell for cell in cells if cell.kinds == kinds])]
    return "\n".join(lines)


def storage_markdown(cells: list[Cell], machine: dict[str, str], command: str) -> str:
    """Return the command, the properties of the machine, and a workload's results."""
    kinds = cells[0].kinds
    head = ["measurement", "cluster", *kinds]
    if len(kinds) > 1:
        head += [f"{kinds[1]} ÷ {kinds[0]}"]
    lines = [*_heading(machine, command), "", f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
    for cell in cells:
        row = [cell.title, f"{cell.cluster}, {cell.load}", *_figures_and_ratio(cell)]
        lines.append(f"| {' | '.join(row)} |" + " |" * (len(head) - len(row)))
    return "\n".join(lines)


def write_readme(work: str, text: str) -> None:
    """Replace the table of a workload in README.md, which is between two marker comments.

    Raises:
        ValueError: the markers are missing.
    """
    markers = f"<!-- {work}: begin -->", f"<!-- {work}: end -->"
    head, begin, rest = README.read_text().partition(markers[0])
    _, end, tail = rest.partition(markers[1])
    if not begin or not end:
        raise ValueError(f"{README} has no {' … '.join(markers)}")
    README.write_text(f"{head}{begin}\n{text}\n{end}{tail}")


def _heading(machine: dict[str, str], command: str) -> list[str]:
    return [f"`{command}`", "", *(f"- {name}: {value}" for name, value in machine.items())]


def _figures_and_ratio(cell: Cell) -> Iterable[str]:
    if cell.failure is not None:
        yield _failed(cell.failure)
        return
    yield from (_figure(cell, kind) for kind in cell.kinds)
    for ratio in cell.ratios.values():
        yield f"**{ratio:.2f}**"


def _failed(reason: str) -> str:
    return "FAILED: " + " ".join(reason.split())[:120].replace("|", "¦")


def _figure(cell: Cell, kind: str) -> str:
    unit = "/s" if cell.unit == "/s" else f" {cell.unit}"
    return f"{number(cell.median(kind))}{unit}{_remarks(cell, kind)}"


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
    yield "Microbenchmarks. Ratios above 1 are better for rates, and ratios below 1 for times and memory."
    yield f"The last three columns show {' / '.join(cells[0].kinds)}.\n"
    yield f"| {' | '.join(head)} |"
    yield "|---" * len(head) + "|"
    for cell in cells:
        row = [str(cell.members), "on" if cell.tls else "off", cell.title, cell.load, *_results(cell)]
        yield f"| {' | '.join(row)} |" + " |" * (len(head) - len(row))


def _results(cell: Cell) -> Iterable[str]:
    if cell.failure is not None:
        yield _failed(cell.failure)
        return
    yield _figure(cell, cell.kinds[0])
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
    return " / ".join(number(statistics.median(values)) for values in series if values)


def number(value: float) -> str:
    """Return a figure with about three significant digits."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"
