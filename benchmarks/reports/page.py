"""What the tables of all workloads share: medians with their spread, and their place in benchmarks/README.md."""

import argparse
import statistics
from collections.abc import Iterable, Mapping, Sequence

from benchmarks.reports import excerpt
from tests.support.paths import ROOT

README = ROOT / "benchmarks" / "README.md"
COMPARISON = ("etcd", "raftkv", "raftkv ÷ etcd", "ahead")
"""The names of the columns that `compared` fills."""


def number(value: float) -> str:
    """Return a figure with about three significant digits."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.1f}" if value >= 10 else f"{value:.2f}"


def spread(runs: Sequence[float]) -> str:
    """Return half the range of the runs, relative to their median, such as ` ±4%`. One run has none."""
    middle = statistics.median(runs)
    return f" ±{(max(runs) - min(runs)) / 2 / middle:.0%}" if len(runs) > 1 and middle else ""


def median(runs: Sequence[float], unit: str = "") -> str:
    """Return the median of the runs, with its unit and their spread."""
    suffix = unit if unit in ("", "/s") else f" {unit}"
    return f"{number(statistics.median(runs))}{suffix}{spread(runs)}"


def ahead(runs: Mapping[str, Sequence[float]], *, more_is_better: bool = False) -> str:
    """Return the name whose runs are all better than all other runs, or "neither"."""
    for name, own in runs.items():
        others = [run for other in runs if other != name for run in runs[other]]
        if others and (min(own) > max(others) if more_is_better else max(own) < min(others)):
            return name
    return "neither"


def compared(
    etcd: Sequence[float], raftkv: Sequence[float], unit: str = "", *, more_is_better: bool = False
) -> list[str]:
    """Return the cells of `COMPARISON`."""
    better = ahead({"etcd": etcd, "raftkv": raftkv}, more_is_better=more_is_better)
    theirs, ours = statistics.median(etcd), statistics.median(raftkv)
    return [median(etcd, unit), median(raftkv, unit), f"{ours / theirs:.2f}" if theirs else "", better]


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> list[str]:
    """Return the lines of a Markdown table. Short rows are filled with empty cells."""
    lines = [f"| {' | '.join(row)} |" + " |" * (len(head) - len(row)) for row in (head, *rows)]
    return [lines[0], "|---" * len(head) + "|", *lines[1:]]


def heading(machine: Mapping[str, str], command: str) -> list[str]:
    """Return the lines that say how and where a table was measured."""
    return [f"`{command}`", "", "; ".join(f"{name}: {value}" for name, value in machine.items()), ""]


def section(workload: str, lines: Iterable[str], machine: Mapping[str, str], command: str) -> str:
    """Return what README.md shows of a report: its origin, and an excerpt."""
    etcd = [f"etcd {machine['etcd'].split()[-1]}"] if "etcd" in machine else []
    origin = [f"Commit {machine['commit']}", *etcd, f"Python {machine['Python']}", machine["machine"]]
    return "\n".join([f"`{command}`", "", "; ".join(origin), "", *excerpt.shorten(workload, lines)]).rstrip()


def add_write_flag(parser: argparse.ArgumentParser) -> None:
    """Add the flag that `publish` reads."""
    parser.add_argument("--write", action="store_true", help="replace the workload's table in benchmarks/README.md")


def publish(workload: str, lines: Iterable[str], machine: Mapping[str, str], options: argparse.Namespace) -> None:
    """Print a workload's table. With `--write`, also put its `section` between its marker comments in README.md.

    Raises:
        ValueError: the markers are missing.
    """
    lines = list(lines)
    print(*heading(machine, options.command_line), *lines, sep="\n", flush=True)
    if options.write:
        text = section(workload, lines, machine, options.command_line)
        markers = f"<!-- {workload}: begin -->", f"<!-- {workload}: end -->"
        head, begin, rest = README.read_text().partition(markers[0])
        _, end, tail = rest.partition(markers[1])
        if not begin or not end:
            raise ValueError(f"{README} has no {' … '.join(markers)}")
        README.write_text(f"{head}{begin}\n{text}\n{end}{tail}")
