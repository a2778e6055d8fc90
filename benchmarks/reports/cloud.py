"""The results of the cloud benchmark: the rows of its table, and the targets that were missed."""

from collections.abc import Iterator, Sequence
from statistics import median

from benchmarks.reports import page
from benchmarks.scenarios.cloud import INCIDENTS, SCENARIOS
from tests.support.load.go_client import Figures

COLUMNS = ("scenario", "figure", *page.COMPARISON)


def rows(scenario: str, etcd: Sequence[Figures], raftkv: Sequence[Figures]) -> Iterator[list[str]]:
    """Yield a row with the medians of each figure, and one with the totals of each kind of incident that occurred."""
    for name, target in SCENARIOS[scenario].items():
        theirs, ours = ([run[name] for run in runs] for runs in (etcd, raftkv))
        yield [f"`{scenario}`", name, *page.compared(theirs, ours, more_is_better=bool(target and target.is_minimum))]
    for name in INCIDENTS:
        totals = [sum(run.get(name, 0) for run in runs) for runs in (etcd, raftkv)]
        if any(totals):
            yield [f"`{scenario}`", f"{name}, total", *(f"{total:g}" for total in totals)]


def misses(scenario: str, etcd: Sequence[Figures], raftkv: Sequence[Figures]) -> Iterator[str]:
    """Describe each figure whose median misses its target."""
    for name, target in SCENARIOS[scenario].items():
        theirs, ours = (median(run[name] for run in runs) for runs in (etcd, raftkv))
        if target is not None and not target.is_met(theirs, ours):
            yield f"{name} is not {target} of etcd's"
