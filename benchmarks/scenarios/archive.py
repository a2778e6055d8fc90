"""Continuous backup: sustained updates with a directory as the archive, and the replay of these updates."""

import json
import sys
import time
import urllib.request
from pathlib import Path

from benchmarks.servers.contenders import Contender
from benchmarks.servers.engines import Engine
from tests.support.load.errors import CheckFailed
from tests.support.load.go_client import Figures, GoClient
from tests.support.paths import ROOT

COMPACT_SECONDS = 2.5
"""Time between compactions. A short history keeps the store small, so that a base backup is due soon."""
CATCH_UP_SECONDS = 30.0
"""Maximum time that the archive may need to cover all writes after they have ended."""
VERIFICATION_SECONDS = 180.0
"""Maximum time until an idle member has verified its first base backup: three rounds of maintenance."""
REPLAY = ROOT / "benchmarks" / "generators" / "replay.py"


def update(engine: Engine, client: GoClient, seconds: float) -> Figures:
    """Run sustained updates on the leader.

    Raises:
        CheckFailed: a response or an event was missing or wrong, or there was an election.
        EngineError: a member has exited.
    """
    term, used = engine.term(), engine.cpu_seconds()
    figures = client.run(engine.leader().endpoint, "update", seconds, COMPACT_SECONDS)
    figures["server_cpu_seconds"] = engine.cpu_seconds() - used
    if elections := engine.term() - term:
        raise CheckFailed(f"update: {elections} elections")
    return figures


def metric(engine: Engine, name: str) -> float:
    """Return the leader's value of the metric `raftkv_backup_NAME`.

    Raises:
        CheckFailed: the leader does not have it.
    """
    with urllib.request.urlopen(f"{engine.leader().endpoint}/metrics", timeout=CATCH_UP_SECONDS) as response:
        for line in response.read().decode().splitlines():
            if line.startswith(f"raftkv_backup_{name} "):
                return float(line.split()[1])
    raise CheckFailed(f"the leader has no metric raftkv_backup_{name}")


def await_archive(engine: Engine) -> None:
    """Wait until every write can be restored.

    Raises:
        CheckFailed: that takes too long, an upload has failed, or the archive has a gap.
    """
    deadline = time.monotonic() + CATCH_UP_SECONDS
    while metric(engine, "age_seconds") or not metric(engine, "base_backups_total"):
        if time.monotonic() > deadline:
            raise CheckFailed(f"the archive has not caught up within {CATCH_UP_SECONDS:g} s")
        time.sleep(0.1)
    for name in ("gaps_total", "failures_total"):
        if count := metric(engine, name):
            raise CheckFailed(f"raftkv_backup_{name} is {count:g}")


def await_verification(engine: Engine) -> None:
    """Wait until the first base backup is verified. The next one waits for that, which takes minutes under load.

    Raises:
        CheckFailed: that takes too long.
    """
    deadline = time.monotonic() + VERIFICATION_SECONDS
    while not metric(engine, "verified_revision"):
        if time.monotonic() > deadline:
            raise CheckFailed(f"the archive was not verified within {VERIFICATION_SECONDS:g} s")
        time.sleep(1)


def export(contender: Contender, url: str, revision: int, keys: int, path: Path) -> Figures:
    """Export a revision that has this number of keys to a file.

    Raises:
        CheckFailed: the export failed, replayed nothing, or has another revision or number of keys.
    """
    done = contender.run([sys.executable, "-P", str(REPLAY), url, str(revision), str(path)])
    if done.returncode != 0:
        raise CheckFailed(f"export: {done.stderr.decode().strip().splitlines()[-1:]}")
    figures: Figures = json.loads(done.stdout)
    if (figures["revision"], figures["keys"]) != (revision, keys) or not figures["revisions"]:
        raise CheckFailed(f"export of revision {revision} with {keys} keys: {figures}")
    return figures
