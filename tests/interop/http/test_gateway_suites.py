"""The test suites of tooz and etcd3-py, two users of the JSON gateway that were written for etcd 3.4 or earlier.

Each suite is installed from PyPI into its own environment, because etcd3-py has the same import name as python-etcd3.
"""

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.support.programs import etcd_programs
from tests.support.programs.installation import environment
from tests.support.programs.servers import serve

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1200)]


def install(directory: Path, *packages: str) -> Path:
    """Create an environment with pytest and some packages, and return its interpreter."""
    subprocess.run([sys.executable, "-m", "venv", directory], check=True)
    python = directory / "bin" / "python"
    subprocess.run([python, "-m", "pip", "install", "-q", "pytest", "pytest-timeout", *packages], check=True)
    return python


def run_suite(python: Path, directory: Path, *arguments: str, **variables: str) -> tuple[set[str], set[str]]:
    """Run pytest, and return the names of the tests that passed and of those that failed."""
    report = directory / "report.xml"
    report.unlink(missing_ok=True)
    options = ["-q", "--tb=short", "--show-capture=no", "--disable-warnings", "--timeout=120", f"--junitxml={report}"]
    command = [str(python), "-m", "pytest", "-c", os.devnull, "--rootdir=.", *options, *arguments]
    subprocess.run(command, cwd=directory, env=environment(**variables), check=False)
    outcomes = {
        f"{case.get('classname')}.{case.get('name')}": {child.tag for child in case}
        for case in ElementTree.parse(report).iter("testcase")
    }
    passed = {name for name, tags in outcomes.items() if not tags}
    return passed, {name for name, tags in outcomes.items() if tags & {"failure", "error"}}


def test_the_tests_of_tooz_pass(tmp_path: Path) -> None:
    python = install(tmp_path / "venv", "tooz[ipc,memcached,redis]==9.2.0", "etcd3gw==2.8.0", "testtools", "fixtures")
    modules = "tooz.tests.test_coordination", "tooz.tests.test_partitioner"
    with serve("raftkv", tmp_path / "raftkv") as endpoint:
        passed, failed = run_suite(python, tmp_path, "--pyargs", *modules, TOOZ_TEST_URL=f"etcd3+http://{endpoint}")
    assert not failed
    assert len(passed) >= 80


@etcd_programs.required
def test_the_tests_of_etcd3_py_that_pass_with_etcd_pass(tmp_path: Path) -> None:
    package = "etcd3-py==0.1.6"
    python = install(tmp_path / "venv", package, "mock", "pytest-asyncio")
    # Only the source archive has the tests. pip unpacks it, and then fails to run its outdated setup.py.
    download = [str(python), "-m", "pip", "download", "--no-clean", "--no-deps", "--no-binary=etcd3-py", package]
    subprocess.run(download, cwd=tmp_path, env=environment(TMPDIR=str(tmp_path)), capture_output=True, check=False)
    (sources,) = tmp_path.glob("pip-download-*/etcd3*")
    # Without Docker in PATH, the tests use a running server, but assume the default port.
    helper = sources / "tests" / "docker_cli.py"
    helper.write_text(helper.read_text().replace("None, 2379, None", "None, int(os.environ['PORT']), None"))
    passed = {}
    for kind in ("etcd", "raftkv"):
        with serve(kind, tmp_path / kind) as endpoint:
            passed[kind], _ = run_suite(
                python,
                sources,
                "--asyncio-mode=auto",
                "tests",
                PATH=os.path.dirname(etcd_programs.find("etcdctl")),
                PORT=endpoint.rpartition(":")[2],
                ETCD_ENDPOINT=f"http://{endpoint}",
            )
    # Three tests are incompatible with today's asyncio and aiohttp. One expects that the permissions of the role root
    # can be narrowed, which etcd 3.7 does not show either.
    assert passed["etcd"] <= passed["raftkv"]
    assert len(passed["raftkv"]) >= 35
