"""Every failpoint is documented, and a test uses it to kill a process."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.system.failpoints import parse
from tests.support.paths import ROOT

CALL = re.compile(r"\bfailpoint\(\"([a-z-]+)\"\)")
NAMES = sorted({name for file in (ROOT / "raftkv").rglob("*.py") for name in CALL.findall(file.read_text())})


@pytest.mark.slow
@pytest.mark.parametrize("name", NAMES)
def test_every_failpoint_is_documented_and_tested(name: str) -> None:
    assert f"`{name}`" in (ROOT / "docs" / "formats.md").read_text()
    tests = [file for file in (ROOT / "tests/integration").rglob("*.py") if re.search(f'"{name}["=]', file.read_text())]
    assert tests, f"no test in tests/integration uses the failpoint {name}"


def test_failpoints_are_activated_by_name() -> None:
    assert len(NAMES) >= 9
    assert parse("a=exit,b-c=delay(0.5)\nd=enospc\n") == [("a", "exit"), ("b-c", "delay(0.5)"), ("d", "enospc")]
    assert parse("") == []
    with pytest.raises(ValueError, match="not of the form"):
        parse("a=panic")


@pytest.mark.slow
@pytest.mark.parametrize("item", ["a=delay(-1)", "a=delay", "=exit"])
def test_a_member_refuses_a_malformed_failpoint(item: str, tmp_path: Path) -> None:
    env = {**os.environ, "RAFTKV_FAILPOINTS": item}
    command = [sys.executable, "-m", "raftkv"]
    done = subprocess.run(command, env=env, cwd=tmp_path, capture_output=True, text=True, timeout=90)
    assert done.returncode == 1
    assert done.stderr.startswith(f"raftkv: RAFTKV_FAILPOINTS: '{item}' is not of the form")
