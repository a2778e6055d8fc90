"""Records the API server's requests during the workload, and replays them without Kubernetes.

Each line of a recording is a JSON object: a request (`entry` in generators/traffic/record.go), or the times of a phase.
"""

import contextlib
import json
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.control_plane import traffic, workload
from benchmarks.control_plane.members import Figures, Members

CATCH_UP_SECONDS = 1.0
"""Pause after rushed writes, in which the members serve their watchers and commit."""


def record(file: Path, members: Members, directory: Path, scale: float) -> None:
    """Run all phases through a proxy, and write the requests to a new file."""
    partial = file.with_name(f"{file.name}.partial")
    partial.parent.mkdir(parents=True, exist_ok=True)
    partial.write_text("")
    phases = []

    @contextlib.contextmanager
    def noting(phase: str) -> Iterator[Figures]:
        begin = time.time()
        yield {}
        phases.append({"phase": phase, "from": begin, "until": time.time()})

    with (
        traffic.running(members.endpoints) as proxy,
        workload.running(members, proxy("record", partial), directory, scale) as kubernetes,
    ):
        kubernetes.run(workload.PHASES, noting)
    with partial.open("a") as lines:
        lines.writelines(f"{json.dumps(phase)}\n" for phase in phases)
    partial.rename(file)


def replay(file: Path, members: Members, phases: tuple[str, ...], measuring: workload.Measuring) -> None:
    """Measure these phases at their recorded pace. The writes before each are sent as fast as possible."""
    with file.open() as lines, traffic.running(members.endpoints) as player:
        player("load", file)
        for line in map(json.loads, lines):
            if line.get("phase") in phases:
                player("rush", line["from"])
                time.sleep(CATCH_UP_SECONDS)
                with measuring(line["phase"]) as figures:
                    figures["latency_ms"] = player("play", line["until"])
