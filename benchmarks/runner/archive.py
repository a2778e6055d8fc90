"""Runs the same sustained updates with and without an archive, one after the other, and then exports the archive."""

import contextlib
import statistics
import tempfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks.runner.cell import Cell
from benchmarks.runner.plan import Plan
from benchmarks.runner.rounds import say
from benchmarks.scenarios import archive
from benchmarks.scenarios.storage import Workload
from benchmarks.servers.contenders import ETCD, Contender
from benchmarks.servers.engines import Engine, running, settle
from tests.support.load.errors import CheckFailed
from tests.support.load.go_client import FLAGS, Figures, GoClient

ARCHIVE = "archive"
"""The name of the workload for `--work`."""
BASELINE, RATE = "baseline", "rate"
TITLES = ("sustained updates with an archive", "updates that `export` replays")
KEYS_DIVISOR = 25
"""The store has this fraction of the keys of the storage workload, because a base backup is due later in a larger
one."""
ROUNDS = 2
"""Minimum number of rounds of updates, which together last for the workload's duration."""
UPDATE_SECONDS_MAX = 160.0
"""Duration of updates after which a run without a base backup fails."""


def measure_archive(plan: Plan, workload: Workload, directory: Path, *, until_base_backup: bool) -> list[Cell]:
    """Return a cell for each of `TITLES`, or none if the plan has no raftkv.

    The last form of raftkv is measured, in a cluster of the first size and without TLS. With `until_base_backup`, the
    updates continue until a base backup has been taken during them.

    Raises:
        EngineError: a cluster did not start, or lost a member.
    """
    contender, size, keys = plan.contenders[-1], plan.members[0], max(1, workload.keys // KEYS_DIVISOR)
    if contender is ETCD:
        return []
    kinds, load = (BASELINE, RATE), f"{keys:,} keys, {contender.name}"
    cells = [Cell(kinds=kinds, members=size, work=ARCHIVE, title=title, load=load, unit="/s") for title in TITLES]
    try:
        for _ in range(workload.runs):
            run = _Run(contender, size, keys, workload.seconds / ROUNDS, directory)
            rounds, *results = run.with_archive(until_base_backup=until_base_backup)
            baseline = run.without_archive(rounds)
            for cell, result in zip(cells, results, strict=True):
                cell.add_figure(BASELINE, baseline)
                cell.add_figure(RATE, result)
    except CheckFailed as error:
        say(f"  FAILED: {error}")
        for cell in cells:
            cell.fail(str(error))
    return cells


class _Run:
    def __init__(self, contender: Contender, size: int, keys: int, round_seconds: float, directory: Path) -> None:
        self._contender = contender
        self._size = size
        self._keys = keys
        self._round_seconds = round_seconds
        self._directory = directory

    def with_archive(self, *, until_base_backup: bool) -> tuple[int, float, float]:
        """Return the number of rounds, and the updates per second that were served and that were replayed."""
        say(f"{self._contender.name}: updates of {self._keys:,} keys with an archive")
        with tempfile.TemporaryDirectory(dir=self._directory) as place:
            Path(place, "archive").mkdir()
            url = Path(place, "archive").as_uri()
            with self._filled(f"--backup-url={url}") as (engine, client):
                archive.await_archive(engine)
                if until_base_backup:
                    archive.await_verification(engine)
                first, before = _revision(engine), archive.metric(engine, "base_backups_total")
                rates: list[float] = []
                base_backups = 0.0
                while len(rates) < ROUNDS or (until_base_backup and not base_backups):
                    if len(rates) >= ROUNDS and len(rates) * self._round_seconds >= UPDATE_SECONDS_MAX:
                        raise CheckFailed(f"no base backup was taken in {UPDATE_SECONDS_MAX:g} s of updates")
                    rates.append(self._round(engine, client))
                    base_backups = archive.metric(engine, "base_backups_total") - before
                say(f"  {base_backups:g} base backups; {archive.metric(engine, 'age_seconds'):.1f} s not archived yet")
                archive.await_archive(engine)
                # The newest revision may be right after a base backup, with little to replay.
                middle = (first + _revision(engine)) // 2
            exported = archive.export(self._contender, url, middle, self._keys, Path(place, "snapshot"))
        _show("export", exported)
        return len(rates), statistics.mean(rates), exported["revisions"] / exported["replay_seconds"]

    def without_archive(self, rounds: int) -> float:
        """Return the updates per second."""
        say(f"{self._contender.name}: the same without an archive")
        with self._filled() as (engine, client):
            return statistics.mean(self._round(engine, client) for _ in range(rounds))

    @contextlib.contextmanager
    def _filled(self, *flags: str) -> Iterator[tuple[Engine, GoClient]]:
        with (
            tempfile.TemporaryDirectory(dir=self._directory) as data,
            running(self._contender, self._size, Path(data), flags=(*FLAGS, *flags)) as engine,
        ):
            client = GoClient(directory=Path(data), keys=self._keys)
            client.run(engine.leader().endpoint, "fill")
            settle(engine)
            yield engine, client

    def _round(self, engine: Engine, client: GoClient) -> float:
        figures = archive.update(engine, client, self._round_seconds)
        _show("update", figures)
        return figures["per_second"]


def _revision(engine: Engine) -> int:
    return int(engine.leader().channel.status().header.revision)


def _show(step: str, figures: Figures) -> None:
    say(f"  {step}: " + ", ".join(f"{name} {value:,.2f}" for name, value in figures.items()))
