"""Shortens a workload's report for benchmarks/README.md. It keeps each loss, each failure and a few chosen rows."""

import itertools
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple


class Choice(NamedTuple):
    """What the page shows of a table."""

    labels: int
    """Number of leading columns that name a row. They become one."""
    wins: str
    """Pattern for the names of the rows that are shown even if raftkv wins them."""
    omitted: tuple[str, ...] = ("etcd",)
    """Columns that are left out, by their name up to a colon."""


CHOICES = {
    "kubernetes": Choice(3, "^CPU time.*follower"),
    "kubernetes-reads": Choice(3, "LIST.*1.34, reads, follower"),
    "kubernetes-kubectl": Choice(3, "apply|Deployments"),
    "kubernetes-nodes": Choice(3, "^CPU time"),
    "storage": Choice(2, "^sustained|^(anonymous|time to restart|random gets).*1 member"),
    "fleet": Choice(1, "^CPU time (per agent|for an agent|at rest|per event)|^anonymous"),
    "pairs": Choice(2, "^`pages`", ("etcd", "longest iteration", "elections")),
    "requests": Choice(3, "^3 members, (Put|Range).*10×10", ("CPU µs", "p50 ms", "p99 ms")),
    "cloud": Choice(2, "regions`, get at a f|slow-leader`, put|history, until|10/s, KB|total$"),
}


def shorten(workload: str, lines: Iterable[str]) -> Iterator[str]:
    """Yield the lines of a report, with each of its tables cut down to the workload's choice, if it has one."""
    for is_table, group in itertools.groupby(lines, lambda line: line.startswith("|")):
        block = list(group)
        yield from _table(block, CHOICES[workload]) if is_table and workload in CHOICES else block


def _table(lines: list[str], choice: Choice) -> Iterator[str]:
    head, _, *rows = ([cell.strip() for cell in line[1:-1].split("|")] for line in lines)
    shown = [name for name in head[choice.labels :] if name.partition(":")[0] not in choice.omitted]
    yield f"| measurement | {' | '.join(shown)} |"
    yield "|---" * (1 + len(shown)) + "|"
    for row in rows:
        label, cells = ", ".join(filter(None, row[: choice.labels])), dict(zip(head, row, strict=False))
        if not all(cells[name] for name in head if "÷" in name):
            # A failure or an incident has no ratio, and its text may be in any column.
            yield f"| {label} | {' / '.join(filter(None, row[choice.labels :]))} |"
        elif re.search(choice.wins, label) or not _is_win(cells):
            # The column `ahead`, or the range of a ratio, says whether the runs overlap.
            yield f"| {label} | {' | '.join(re.sub(r' ±[0-9]+%', '', cells[name]) for name in shown)} |"


def _is_win(cells: Mapping[str, str]) -> bool:
    """Return whether a row has ratios, and raftkv is at least level in each."""
    ratios = [float(cell.split()[0]) for name, cell in cells.items() if "÷" in name]
    is_rate = any(re.search(r"^[0-9,.]+/s|MB/s$", cell) for cell in cells.values())
    return bool(ratios) and cells.get("ahead") != "etcd" and (min(ratios) >= 1 if is_rate else max(ratios) <= 1)
