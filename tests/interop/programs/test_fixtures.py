"""Both pytest fixtures serve Dynamo, which keeps the interpreter lock while it waits for etcd."""

from pathlib import Path

import pytest

from tests.interop.programs.harness import install, run_isolated

pytestmark = pytest.mark.soak

TEST = """
import asyncio
from dynamo.runtime import DistributedRuntime

def test_runtime(FIXTURE):
    async def connect():
        runtime = DistributedRuntime(asyncio.get_running_loop(), "etcd", "tcp")
        return runtime.endpoint("tests.backend.generate").connection_id()

    assert asyncio.run(connect()) in FIXTURE.client().lease_ids()
"""
"""A user's test. Dynamo finds the members in $ETCD_ENDPOINTS, which the fixtures set."""


def test_dynamo_runs_in_the_process_of_the_test(pure_wheel: Path, tmp_path: Path) -> None:
    installation = install(tmp_path / "environment", "dynamo")
    installation.add(pure_wheel, "pytest")
    for fixture in ("raftkv", "raftkv_cluster"):
        (tmp_path / f"test_{fixture}.py").write_text(TEST.replace("FIXTURE", fixture))
        # Dynamo keeps one connection for the whole process, so each test needs a run of its own.
        command = f"{installation.directory}/bin/pytest --basetemp {fixture} test_{fixture}.py"
        assert "1 passed" in run_isolated(command, tmp_path)
