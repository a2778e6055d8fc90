"""Runs the fleet workload on raftkv, for the tests."""

import contextlib
import dataclasses
import json
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from raftkv.supervision.program import RAFTKV
from raftkv.system.build_info import COMPILED
from raftkv.testing import MemberGroup, Program
from tests.support.load import fleet, go_client
from tests.support.load.fleet import Fleet, Result, Workload
from tests.support.load.machine import describe
from tests.support.paths import ROOT
from tests.support.programs.processes import Process

OUTPUT = Path(os.environ.get("TEST_SOAK_OUTPUT", ROOT / "build" / "soak"))
PAUSE_MS_MAX = 1000
"""Longest time for which a storm may stop the writes of another client."""


class _ForkedGroup(MemberGroup):
    member_class = Process


def serving(
    workload: Workload, directory: Path, *flags: str, measured: bool = False, program: Program = RAFTKV
) -> contextlib.AbstractContextManager[Fleet]:
    """Run a cluster and its clients, or skip the test. `measured` members are new interpreters, not forks."""
    if reason := go_client.missing(fleet.SOURCES):
        pytest.skip(reason)
    return fleet.running(workload, directory, program, flags, group_class=MemberGroup if measured else _ForkedGroup)


def passed(running: Fleet, step: str) -> Result:
    """Run a step, and assert that it passes the workload's checks."""
    result = running.run(step)
    assert not result.problems, result
    return result


def save(name: str, running: Fleet, results: Sequence[Result]) -> None:
    """Write the results of a soak test to a file in `OUTPUT`."""
    document = {
        "machine": describe(running.group.directory, {"raftkv": "compiled" if COMPILED else "plain Python"}),
        "workload": dataclasses.asdict(running.workload),
        "results": [dataclasses.asdict(result) for result in results],
    }
    OUTPUT.mkdir(parents=True, exist_ok=True)
    (OUTPUT / f"{name}.json").write_text(json.dumps(document, indent=1) + "\n")
