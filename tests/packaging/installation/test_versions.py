"""The wheel runs with the lowest versions that it declares, and on the oldest and the newest Python.

Guarantees: installs.
"""

import json
import subprocess
import urllib.request
from pathlib import Path

import pytest

from tests.packaging.platforms.site import emulating
from tests.support import client_guide
from tests.support.paths import ROOT
from tests.support.programs.installation import Installation, environment, install, interpreter, pins, run
from tests.support.programs.processes import CALL_SECONDS
from tests.support.programs.servers import serve

OLDEST_PYTHON = "3.11"
NEWEST_PYTHON = "3.15"
"""`.ci/install` installs these two."""
IMPORT_EVERYTHING = """
import importlib, pkgutil, raftctl, raftkv
for package in (raftctl, raftkv):
    for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
        if not module.name.endswith(("__main__", "pytest_plugin")):
            importlib.import_module(module.name)
"""
TESTS_OF_LIBRARIES = (
    "integration/backup/test_aws_settings.py",
    "integration/cli/program/test_discovery.py",
    "integration/cli/security/test_encrypted_key.py",
    "integration/cli/etcdctl/test_parsing.py",
    "integration/cli/reading/test_printers.py",
    "integration/cli/program/test_progress.py",
    "unit/backup/archive/test_s3.py",
    "unit/backup/archive/test_block_codec.py",
    "unit/store/auth/test_tokens.py",
    "unit/store/auth/test_store.py",
    "unit/server/config",
    "unit/server/gateway",
    "unit/server/monitoring",
    "unit/transport/http/test_http1.py",
    "unit/transport/http/test_tls.py",
    "unit/transport/http/test_websocket.py",
    "unit/raftctl/kubernetes",
    "unit/store/engine",
    "unit/pb/test_proto.py",
)
"""Tests of the code that calls the libraries which a plain cluster leaves unused, or uses only in part."""
EXAMPLES = {
    ("config_cache.py",): "Hello, Ada!",
    ("periodic_task.py", "me"): "recorded",
    ("service_registry.py", "web", "a:80"): "instances: {'web': 'a:80'}",
}
"""The commands of the examples that need only raftkv, and the beginning of a line that each prints."""


@pytest.fixture(scope="module")
def lowest(pure_wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Installation:
    return install(tmp_path_factory.mktemp("lowest"), pure_wheel, python=interpreter(OLDEST_PYTHON), lock="lowest")


def check_examples(installation: Installation, endpoints: str) -> None:
    """Run the programs that mypy checks. Valid types can still fail when they run, in only some versions of Python."""
    typed = Path(__file__).with_name("typed_client.py")
    assert installation.run("python", "-I", "-W", "error", typed, ETCD_ENDPOINTS=endpoints) == "OK\n"
    for (name, *arguments), line in EXAMPLES.items():
        command = [installation.directory / "bin" / "python", "-I", ROOT / "examples" / name, *arguments]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, env=environment(ETCD_ENDPOINTS=endpoints), text=True, **pipes) as example:
            try:
                print("Ada", file=example.stdin, flush=True)
                assert any(printed.startswith(line) for printed in example.stdout), name
            finally:
                example.kill()


def check_guide(installation: Installation, directory: Path) -> None:
    """Run the examples of the client's guide, which expect a single member."""
    client_guide.write_certificates(installation.directory)
    for name, program in (("page", "\n".join(client_guide.EXAMPLES)), ("further", client_guide.FURTHER_CALLS)):
        with serve("raftkv", directory / name) as endpoint:
            output = installation.run("python", "-I", "-c", program, ETCD_ENDPOINTS=endpoint)
        assert output.splitlines() == client_guide.printed(program)


def check(installation: Installation, directory: Path) -> None:
    """Import every module, use three members with both clients and raftctl, and run the examples."""
    installation.run("python", "-W", "error", "-c", IMPORT_EVERYTHING)
    check_guide(installation, directory / "guide")
    with installation.cluster(directory) as running:
        check_examples(installation, running.endpoints)
        program = Path(__file__).with_name("use_client.py")
        assert installation.run("python", "-I", "-W", "error", program, running.endpoints) == "OK\n"
        first, _, last = (member.endpoint for member in running.members)
        assert installation.raftctl(first, "put", "hello", "world") == "OK\n"
        assert json.loads(installation.raftctl(last, "get", "hello", "-w", "json"))["kvs"][0]["value"] == "d29ybGQ="
        with urllib.request.urlopen(f"http://{first}/metrics", timeout=CALL_SECONDS) as metrics:
            assert b"\nprocess_cpu_seconds_total " in metrics.read()
        running.stop()
        for member in running.members:
            assert member.wait() == 0, member.log()
            assert "Warning" not in member.log()
            assert "Traceback" not in member.log()


def test_the_lowest_versions_run_a_cluster(lowest: Installation, tmp_path: Path) -> None:
    check(lowest, tmp_path)


@pytest.mark.soak
def test_the_lowest_versions_pass_the_tests_of_their_callers(lowest: Installation, tmp_path: Path) -> None:
    tools = [pin for pin in pins("dev") if pin.startswith(("pytest==", "pytest-timeout==", "hypothesis=="))]
    # Later versions of h2 may require a later hpack.
    lowest.add(*tools, "h2==4.2.0", "botocore", "obstore", "pyrage", lock="lowest")
    tests = (ROOT / "tests" / name for name in TESTS_OF_LIBRARIES)
    lowest.run("pytest", "-q", "-p", "no:cacheprovider", "--basetemp", tmp_path / "tests", *tests)


@pytest.mark.soak
@pytest.mark.parametrize("version", [OLDEST_PYTHON, NEWEST_PYTHON])
def test_a_version_of_python_runs_a_cluster(version: str, pure_wheel: Path, tmp_path: Path) -> None:
    """In CI, the test of the lowest versions uses the oldest Python, and those of the wheels the newest."""
    check(install(tmp_path / "venv", pure_wheel, python=interpreter(version)), tmp_path)


def test_the_emulated_mac_has_thread_pools_on_the_newest_python(tmp_path: Path) -> None:
    program = "import asyncio; asyncio.run(asyncio.to_thread(print, 'OK'))"
    assert run(interpreter(NEWEST_PYTHON), "-c", program, cwd=tmp_path, **emulating("darwin")) == "OK\n"
