"""The workflows in .github are valid, publish nothing, and call only commands of this project."""

import re
import shutil
import sys
from pathlib import Path

import pytest
import yaml

from benchmarks.servers.etcd_build import CACHE
from tests.support.installation import run
from tests.support.paths import ROOT

ACTIONLINT = shutil.which("actionlint", path=CACHE / "actionlint-1.7.12/bin") or shutil.which("actionlint")
WORKFLOWS = sorted((ROOT / ".github/workflows").glob("*.yml"))
TARGETS = "|".join(re.findall(r'@echo "make ([\w-]+) ', (ROOT / "Makefile").read_text()))
OWN_COMMAND = rf"\.ci/run|(\.ci/run )?make ({TARGETS})( [^;&|\n]+)?|python -m (pip install \.|tests\.[\w.]+)"
SETUP = r"(actions/(checkout|setup-\w+|upload-artifact)|mamba-org/setup-micromamba)@\w+"


@pytest.mark.skipif(ACTIONLINT is None, reason="actionlint is not installed")
def test_actionlint_accepts_the_workflows() -> None:
    assert WORKFLOWS
    run(ACTIONLINT, *WORKFLOWS, cwd=ROOT)


@pytest.mark.parametrize("path", WORKFLOWS, ids=lambda path: path.name)
def test_a_workflow_only_calls_own_commands_and_cannot_publish(path: Path) -> None:
    workflow = yaml.safe_load(path.read_text())
    assert workflow["permissions"] == {"contents": "read"}
    assert "secrets" not in path.read_text()
    for job in workflow["jobs"].values():
        assert "permissions" not in job
        for step in job["steps"]:
            assert re.fullmatch(OWN_COMMAND, step["run"]) if "run" in step else re.fullmatch(SETUP, step["uses"])
    assert [name for name in re.findall(r"tests/[\w/.]+", path.read_text()) if not (ROOT / name).exists()] == []


@pytest.mark.etcd
def test_the_program_for_windows_works_on_linux() -> None:
    assert run(sys.executable, "-m", "tests.packaging.platforms.native_client", cwd=ROOT) == "OK\n"


@pytest.mark.soak
@pytest.mark.parametrize("platform", ["linux", "macos"])
def test_cibuildwheel_builds_one_wheel_for_each_supported_python(platform: str) -> None:
    run("make", ".venv/cibuildwheel/ready", cwd=ROOT)
    tool = ROOT / ".venv/cibuildwheel/bin/cibuildwheel"
    builds = run(tool, "--print-build-identifiers", "--platform", platform, cwd=ROOT).split()
    supported = re.findall(r"Python :: 3\.(\d+)", (ROOT / "pyproject.toml").read_text())
    assert [build.partition("-")[0] for build in builds] == [f"cp3{minor}" for minor in supported]
