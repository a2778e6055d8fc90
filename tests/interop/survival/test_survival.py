"""A watch or lease that survives a fault on etcd survives it on raftkv, and all clients can write afterwards.

The full form measures both servers, and prints their rows of the table in the docs. The short form holds raftkv to that
table.
"""

from collections import Counter
from pathlib import Path

import pytest

from raftkv.supervision.program import RAFTKV, Program
from tests.interop.survival.faults import FAULTS, LOST_QUORUM, MEMORY, RESTART
from tests.interop.survival.trial import CLIENTS, GO_CLIENTS, GO_SURVIVOR, WATCH, trial
from tests.support.load import go_client
from tests.support.load.outage import DEFAULT_TIMEOUTS
from tests.support.paths import ROOT
from tests.support.programs.etcd_programs import ETCD, required

PAGE = ROOT / "docs/reference/compatibility.md"
RUNS = 3
FAULT_SECONDS = 10.0
LEASES = {"L": 30, "S": 8}
"""The TTLs (seconds) of a lease that is longer than a fault, and of one that is shorter."""

Row = dict[str, set[str]]
"""What each client has kept."""


@pytest.fixture(autouse=True)
def _go_client() -> None:
    if reason := go_client.missing(GO_SURVIVOR):
        pytest.skip(reason)


def documented(fault: str) -> Row:
    """Return what survives according to the docs."""
    line = next(line for line in PAGE.read_text().splitlines() if line.startswith(f"| {fault} |"))
    cells = line.strip("| ").split(" | ")[1:]
    return {name: set(cell) for name, cell in zip(CLIENTS, cells, strict=True)}


def missing(expected: Row, found: Row) -> Row:
    return {name: lost for name in CLIENTS if (lost := expected[name] - found[name])}


def measure(program: Program, directory: Path, fault: str) -> tuple[Row, Counter[str]]:
    """Return what each client has kept in all runs, and how many of its puts failed."""
    rows, failed = [], Counter[str]()
    for run in range(RUNS):
        with trial(program, directory / str(run), LEASES, limited=fault == MEMORY, flags=DEFAULT_TIMEOUTS) as running:
            rows.append(running.run(fault, FAULT_SECONDS))
            failed.update(running.failed_puts())
    kept = {name: set.intersection(*(row[name] for row in rows)) for name in CLIENTS}
    cells = ["".join(one for one in (WATCH, *LEASES) if one in kept[name]) for name in CLIENTS]
    print(f"{directory.name}: | {fault} | {' | '.join(cells)} |, failed puts: {[*failed.values()]}")
    return kept, failed


@required
@pytest.mark.soak
@pytest.mark.parametrize("fault", FAULTS)
def test_what_survives_on_etcd_survives_on_raftkv(fault: str, tmp_path: Path) -> None:
    kept_on_etcd, failed_on_etcd = measure(ETCD, tmp_path / "etcd", fault)
    kept, failed = measure(RAFTKV, tmp_path / "raftkv", fault)
    assert not missing(kept_on_etcd, kept)
    # etcd may have been killed for its memory.
    assert not missing(documented(fault), kept)
    if fault == LOST_QUORUM:
        assert sum(failed[name] for name in GO_CLIENTS) <= sum(failed_on_etcd[name] for name in GO_CLIENTS)


@pytest.mark.parametrize("limited", [False, pytest.param(True, marks=pytest.mark.soak)])
def test_watches_and_long_leases_survive_as_documented(limited: bool, tmp_path: Path) -> None:
    """The faults share a cluster. The short lease is left out, because a busy machine alone can end it."""
    with trial(RAFTKV, tmp_path, {"L": LEASES["L"]}, limited=limited) as running:
        for fault in FAULTS:
            if (fault == MEMORY) == limited:
                # On a busy machine, a start may outlast the long lease too.
                checked = {WATCH} if fault == RESTART else {WATCH, "L"}
                expected = {name: kept & checked for name, kept in documented(fault).items()}
                assert not missing(expected, running.run(fault, 1.0 if limited else 4.0)), fault
