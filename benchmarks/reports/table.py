"""The results as a Markdown table."""

import statistics
from collections.abc import Iterable

from benchmarks.reports import page
from benchmarks.runner.cell import Cell
from benchmarks.servers.contenders import ETCD


def requests_tables(cells: list[Cell]) -> list[str]:
    """Return the lines of the tables of the microbenchmarks."""
    lines = [f"CPU time of other processes: {_others(cells)}"]
    # Cells that compare other things, such as clients, get a table of their own.
    for kinds in dict.fromkeys(cell.kinds for cell in cells):
        lines += ["", *_table([cell for cell in cells if cell.kinds == kinds])]
    return lines


def storage_table(cells: list[Cell]) -> list[str]:
    """Return the lines of a table of the storage workload, or of that with an archive."""
    first, *others = kinds = cells[0].kinds
    beside_etcd = first == ETCD.name and others
    columns = page.COMPARISON if beside_etcd else (*kinds, *(f"{kind} ÷ {first}" for kind in others))

    def results(cell: Cell) -> list[str]:
        if cell.failure is not None:
            return [_failed(cell.failure)]
        if beside_etcd:
            return page.compared(cell.figures[first], cell.figures[kinds[1]], cell.unit, more_is_better=cell.is_rate)
        return [*(_figure(cell, kind) for kind in kinds), *(f"{ratio:.2f}" for ratio in cell.ratios.values())]

    rows = ([cell.title, f"{cell.cluster}, {cell.load}", *results(cell)] for cell in cells)
    return page.table(["measurement", "cluster", *columns], rows)


def _failed(reason: str) -> str:
    return "FAILED: " + " ".join(reason.split())[:120].replace("|", "¦")


def _figure(cell: Cell, kind: str) -> str:
    return page.median(cell.figures[kind], cell.unit) + _remarks(cell, kind)


def _others(cells: list[Cell]) -> str:
    shares = [share for cell in cells for share in cell.others]
    if not shares:
        return "not measured"
    repeated = sum(cell.repeated for cell in cells)
    again = f"; {repeated} disturbed runs were repeated" if repeated else ""
    return f"{statistics.median(shares):.0%} in the median run, {max(shares):.0%} in the worst{again}"


def _table(cells: list[Cell]) -> list[str]:
    first, *others = kinds = cells[0].kinds
    head = ["cluster", "work", "load", first, *(f"{kind} ÷ {first}" for kind in others), "ahead"]
    rows = [[cell.cluster, cell.title, cell.load, *_results(cell)] for cell in cells]
    if all(len(row) <= len(head) for row in rows):
        return page.table(head, rows)
    details = (f"{name}: {' / '.join(kinds)}" for name in ("CPU µs", "p50 ms", "p99 ms"))
    return page.table([*head, *details], rows)


def _results(cell: Cell) -> Iterable[str]:
    if cell.failure is not None:
        yield _failed(cell.failure)
        return
    yield _figure(cell, cell.kinds[0])
    for kind, ratio in cell.ratios.items():
        yield f"{ratio:.2f}{page.spread(cell.figures[kind])}{_remarks(cell, kind)}"
    yield page.ahead(cell.figures, more_is_better=cell.is_rate)
    if any(cell.cpu.values()):
        yield _medians(cell.cpu.values())
        for percentile in (0, 1):
            yield _medians([run[percentile] for run in runs] for runs in cell.latency_ms.values())


def _remarks(cell: Cell, kind: str) -> str:
    """Return what may have distorted an engine's results."""
    text = ""
    if cell.elections.get(kind):
        text += f" ({cell.elections[kind]} elections)"
    if cell.saturated[kind]:
        text += f" (generator busy or late in {cell.saturated[kind]} runs)"
    return text


def _medians(series: Iterable[list[float]]) -> str:
    return " / ".join(page.number(statistics.median(values)) for values in series if values)
