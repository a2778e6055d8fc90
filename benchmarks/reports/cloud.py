"""The results of the cloud benchmark as a Markdown table."""

from collections.abc import Iterator, Sequence
from statistics import median

from benchmarks.reports.table import number
from benchmarks.scenarios.cloud import INCIDENTS, SCENARIOS, Target
from tests.support.load.go_client import Figures

HEADER = "| scenario | figure | etcd | raftkv | raftkv ÷ etcd | target |\n|---|---|---|---|---|---|"


def rows(scenario: str, etcd: Sequence[Figures], raftkv: Sequence[Figures]) -> Iterator[str]:
    """Yield a row with the medians of each figure, and one with the totals of each kind of incident that occurred."""
    for name, target in SCENARIOS[scenario].items():
        theirs, ours = (median(run[name] for run in runs) for runs in (etcd, raftkv))
        ratio = f"{ours / theirs:.2f}" if theirs else ""
        yield _row(scenario, name, number(theirs), number(ours), ratio, _verdict(target, theirs, ours))
    for name in INCIDENTS:
        theirs, ours = (sum(run.get(name, 0) for run in runs) for runs in (etcd, raftkv))
        if theirs or ours:
            yield _row(scenario, f"{name}, total", f"{theirs:g}", f"{ours:g}", "", _verdict(Target(1), theirs, ours))


def _verdict(target: Target | None, etcd: float, raftkv: float) -> str:
    if target is None:
        return ""
    return str(target) if target.is_met(etcd, raftkv) else f"**{target}, missed**"


def _row(scenario: str, *cells: str) -> str:
    return f"| `{scenario}` | {' | '.join(cells)} |"
