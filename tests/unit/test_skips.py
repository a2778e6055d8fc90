"""In CI, a missing program is a failure. Elsewhere, the tests that need it are skipped."""

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.support.paths import ROOT

TESTS = """
import pytest
from tests.support.go_programs import program

@pytest.mark.skipif(True, reason="etcdctl is not installed")
def test_marker(): ...

@pytest.mark.etcd
def test_etcd(): ...

def test_go():
    program("example.com/none", "v1.0.0")

def test_fault():
    pytest.skip("slow-disk: not permitted here: no strace")

def test_build():
    pytest.skip("etcd cannot be built: open /var/cache/go: operation not permitted")

def test_permission():
    pytest.skip("slow-disk: not permitted here: strace: Operation not permitted")
"""


def run_without_programs(directory: Path, ci: str, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "CI": ci, "PATH": str(directory), "TEST_ETCD_BIN": str(directory)}
    command = [sys.executable, "-m", *map(str, arguments)]
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=300, check=False)


@pytest.mark.parametrize("ci", ["", "true"])
def test_a_test_without_its_program(tmp_path: Path, ci: str) -> None:
    (tmp_path / "test_programs.py").write_text(TESTS)
    (tmp_path / "test_module.py").write_text("import pytest\npytest.importorskip('not_installed')")
    report = tmp_path / "report.xml"
    flags = ("-p", "tests.conftest", "--continue-on-collection-errors", "--basetemp", tmp_path / "temp")
    done = run_without_programs(tmp_path, ci, "pytest", *flags, "--junit-xml", report, tmp_path)
    cases = list(ElementTree.parse(report).iter("testcase"))
    skipped = [case.get("name") for case in cases if case.find("skipped") is not None]
    assert (len(cases), done.returncode) == (7, 1 if ci else 0), done.stdout
    assert skipped == (["test_permission"] if ci else [case.get("name") for case in cases])


@pytest.mark.parametrize("ci", ["", "true"])
def test_the_check_of_generated_types_without_go(tmp_path: Path, ci: str) -> None:
    done = run_without_programs(tmp_path, ci, "scripts.kubernetes.generate", "--check")
    assert done.returncode == (1 if ci else 0)
    assert "Go is not installed" in done.stdout + done.stderr
