"""A test that hangs ends `make test`, which names it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import PYTHONPATH, ROOT

pytestmark = pytest.mark.slow

HANGS = """
import asyncio, itertools, threading
import pytest

def test_sync():
    while True:
        try:
            while True:
                pass
        except BaseException:
            pass

def test_native_code():
    sum(itertools.repeat(0))

@pytest.mark.loop("uvloop")
async def test_task():
    async def spin():
        while True:
            pass
    await asyncio.wait([asyncio.create_task(spin()) for _ in range(2)])

@pytest.mark.loop("virtual")
async def test_virtual_time():
    while True:
        await asyncio.sleep(1)

@pytest.fixture
def stuck():
    yield
    threading.Event().wait()

def test_teardown_after_a_failure(stuck):
    assert False
"""


def fast_options(arguments: str) -> list[str]:
    """Return the words of the command that `make test` would run with these ARGS."""
    command = ["make", "--dry-run", "--no-print-directory", "test", "SUITE=fast", "COMPILED=", f"ARGS={arguments}"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()


def test_real_processes_keep_their_own_limits() -> None:
    assert "faulthandler_timeout=90" in fast_options("tests/unit")
    assert "faulthandler_timeout=90" not in fast_options("tests/integration/cli")


@pytest.mark.parametrize("name", ["sync", "native_code", "task", "virtual_time", "teardown_after_a_failure"])
def test_a_hang_ends_the_run_and_is_named(name: str, tmp_path: Path) -> None:
    (tmp_path / "test_hangs.py").write_text(HANGS)
    words = fast_options("")
    watchdog = words[words.index("faulthandler_timeout=90") - 1 :]
    test = f"test_hangs.py::test_{name}"
    options = ["-p", "tests.conftest", "-n", "1", "--dist", "loadfile", *watchdog, "-o", "faulthandler_timeout=2"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options, test],
        cwd=tmp_path,
        env={key: os.environ[key] for key in os.environ if "XDIST" not in key} | {"PYTHONPATH": PYTHONPATH},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert f"crashed while running '{test}'" in done.stdout
    assert f"FAILED {test} (???)" in done.stdout, "it is named before the other workers have finished"
    assert "Timeout (0:00:02)!" in done.stderr
