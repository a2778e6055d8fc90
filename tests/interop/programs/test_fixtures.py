"""Both pytest fixtures serve Dynamo and Mooncake, which keep the interpreter lock while they wait for etcd."""

from pathlib import Path

import pytest

from tests.interop.programs.harness import install, run_isolated

pytestmark = pytest.mark.soak

TESTS = {
    "dynamo": """
import asyncio
from dynamo.runtime import DistributedRuntime

def test_runtime(FIXTURE):
    async def connect():
        runtime = DistributedRuntime(asyncio.get_running_loop(), "etcd", "tcp")
        return runtime.endpoint("tests.backend.generate").connection_id()

    assert asyncio.run(connect()) in FIXTURE.client().lease_ids()
""",
    "mooncake": """
from mooncake.engine import TransferEngine

def test_engine(FIXTURE):
    engine = TransferEngine()
    assert engine.initialize("127.0.0.1:25401", "etcd://" + FIXTURE.endpoints, "tcp", "") == 0
    assert FIXTURE.client().count("mooncake/")
""",
}
"""A user's test of each program. Dynamo finds the members in $ETCD_ENDPOINTS, which the fixtures set."""


@pytest.mark.parametrize("program", TESTS)
def test_a_program_runs_in_the_process_of_the_test(program: str, pure_wheel: Path, tmp_path: Path) -> None:
    installation = install(tmp_path / "environment", program)
    installation.add(pure_wheel, "pytest")
    for fixture in ("raftkv", "raftkv_cluster"):
        (tmp_path / f"test_{fixture}.py").write_text(TESTS[program].replace("FIXTURE", fixture))
        # Both programs keep one connection for the whole process, so each test needs a run of its own.
        command = f"{installation.directory}/bin/pytest --basetemp {fixture} test_{fixture}.py"
        assert "1 passed" in run_isolated(command, tmp_path)
