"""The pytest plugin, as a project that has installed raftkv sees it, and the examples in the documentation."""

import os
import re
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from raftkv.testing import HostedMember, InProcessMember, until
from tests.support.folders import sole_member
from tests.support.paths import ROOT

ASYNC_RUNNER = """
import asyncio, inspect

def pytest_pyfunc_call(pyfuncitem):
    test = pyfuncitem.obj
    if inspect.iscoroutinefunction(test):
        asyncio.run(test(*(pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters)))
        return True
"""


def run_pytest(directory: Path, code: str, *wrapper: str) -> str:
    """Run tests in a project of their own, in which every warning is an error, and return the output."""
    (directory / "conftest.py").write_text(ASYNC_RUNNER)
    (directory / "test_project.py").write_text(code)
    command = [*wrapper, sys.executable, "-m", "pytest", "-q", "--strict-markers", "-W", "error"]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=600)
    assert done.returncode == ("1 failed" in done.stdout), done.stdout + done.stderr
    return done.stdout


def test_the_examples_pass(tmp_path: Path) -> None:
    blocks = re.findall(r"^```python\n(.*?)^```$", (ROOT / "docs/testing.md").read_text(), re.MULTILINE | re.DOTALL)
    output = run_pytest(tmp_path, "\n".join(blocks))
    assert "\n4 passed in" in output, output


def test_markers_redirected_clients_damage_and_patched_clocks(tmp_path: Path) -> None:
    output = run_pytest(tmp_path, Path(__file__).with_name("project.txt").read_text())
    assert "\n9 passed in" in output, output


def test_no_fault_needs_root_and_other_programs_find_the_cluster(tmp_path: Path) -> None:
    """Root cannot mount, trace or change the network without its capabilities. Another user may be unable to read this
    installation."""
    code = """
import os, pathlib, pytest
from raftkv.client import ClientError
from raftkv.testing import until

def test_faults(raftkv_cluster):
    assert "CapEff:\\t0000000000000000" in pathlib.Path("/proc/self/status").read_text()
    cluster, (a, b, c) = raftkv_cluster, raftkv_cluster.members
    assert os.environ["ETCD_ENDPOINTS"].split(",") == [member.client_url for member in cluster.members]
    for cut_off in (lambda: cluster.partition({a}, {b, c}), lambda: cluster.pause(a), cluster.lose_messages):
        with cut_off(), a.client(timeout=0.3) as client, pytest.raises(ClientError):
            client.get("key")
    client = cluster.client()
    with cluster.delay(0.01), cluster.reorder_messages(), cluster.slow_disk(a, 0.01):
        until(lambda: client.put("key", "value"))
    with cluster.full_disk(a):
        assert until(client.admin.alarms)
"""
    wrapper = ("setpriv", "--bounding-set=-all", "--inh-caps=-all") if os.geteuid() == 0 else ()
    if wrapper and not shutil.which("setpriv"):
        pytest.skip("setpriv is not installed")
    output = run_pytest(tmp_path, code, *wrapper)
    assert "\n1 passed" in output, output


def test_a_project_that_uses_no_fixture_imports_only_the_plugin(tmp_path: Path) -> None:
    code = """
import pytest, sys

def test_modules():
    loaded = {name for name in sys.modules if name.startswith(("raftkv", "grpc"))}
    assert loaded == {"raftkv", "raftkv.pytest_plugin"}

def test_no_rewriting():
    # As pytest does itself, unless the installation is editable.
    pytest.register_assert_rewrite("raftkv.protocol.status")
    import raftkv.protocol.status
    assert "@pytest_ar" not in vars(raftkv.protocol.status)
"""
    assert "\n2 passed" in run_pytest(tmp_path, code)


def test_a_client_that_was_created_at_import_uses_the_fixture_of_each_test(tmp_path: Path) -> None:
    code = """
import pytest
from raftkv.client import AsyncClient, Client, codecs

client, asynchronous, explicit = Client(timeout=60), AsyncClient(timeout=60), Client("127.0.0.1:1")
visits = client.namespace("visits/", codec=codecs.INTEGER)

@pytest.mark.parametrize("run", [1, 2])
async def test_application(raftkv, run):
    assert (client.endpoints, explicit.endpoints) == ((raftkv.endpoints,), ("127.0.0.1:1",))
    with visits.lock("lock"):
        assert visits.update("home", lambda count: count + 1, default=0) == 1
    assert (await asynchronous.get("visits/home")).value == raftkv.client().get("visits/home").value == b"1"
"""
    output = run_pytest(tmp_path, code)
    assert "\n2 passed" in output, output


def test_a_folder_of_credentials_leads_to_the_fixture(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code = """
import subprocess, sys
from raftkv.client import AsyncClient, Client

FOLDER = "real/users/root"
early, explicit = Client(credentials=FOLDER, timeout=60), Client("127.0.0.1:1", credentials=FOLDER)

async def test_application(raftkv):
    early.put("early", "")
    with Client(credentials=FOLDER, timeout=60) as late, Client(timeout=60) as plain:
        late.put("late", "")
        plain.put("plain", "")
    async with AsyncClient(credentials=FOLDER, timeout=60) as asynchronous:
        await asynchronous.put("asynchronous", "")
    for key, flags in (("child", []), ("flag", ["--credentials", FOLDER])):
        subprocess.run([sys.executable, "-m", "raftctl", "--command-timeout=60s", *flags, "put", key, ""], check=True)
    assert raftkv.client(timeout=60).count() == 6
    assert explicit.endpoints == ("https://127.0.0.1:1",)
"""
    with sole_member(tmp_path / "real") as real:
        monkeypatch.setenv("RAFTCTL_CREDENTIALS", f"{tmp_path}/real/users/root")
        output = run_pytest(tmp_path, code)
        assert real.count() == 0
    assert "\n1 passed" in output, output


def test_a_failure_is_reported_with_faults_and_logs(tmp_path: Path) -> None:
    code = """
import pytest

@pytest.mark.raftkv_cluster(members=1)
def test_fails(raftkv_cluster, raftkv):
    raftkv_cluster.kill_leader()
    assert False
"""
    output = run_pytest(tmp_path, code)
    assert "0.000 s  kill m0" in output
    assert "member m0 (" in output
    assert "ready to serve client requests" in output.partition("Captured raftkv call")[2].partition("Captured")[0]


@pytest.mark.parametrize("run", [1, 2])
def test_each_test_has_an_empty_member_that_other_programs_find(raftkv: HostedMember, run: int) -> None:
    client = raftkv.client(timeout=60)
    assert client.range("key").revision == 1
    subprocess.run([sys.executable, "-m", "raftctl", "--command-timeout=60s", "put", "key", "value"], check=True)
    assert client.get("key").value == b"value"
    assert client.admin.members()[0].client_urls == [os.environ["ETCD_ENDPOINTS"]]


def test_each_worker_of_xdist_has_one_host_that_ends_with_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code = """
import pathlib, pytest
from raftkv.testing import host

@pytest.mark.parametrize("run", range(6))
def test_put(raftkv, run):
    assert raftkv.client(timeout=60).put("key", "value") == 2
    pathlib.Path(f"host-{host._running_host().process.pid}").touch()
"""
    monkeypatch.setenv("PYTEST_ADDOPTS", f"{os.environ.get('PYTEST_ADDOPTS', '')} -n 2")
    assert "\n6 passed" in run_pytest(tmp_path, code)
    hosts = [path.name.removeprefix("host-") for path in tmp_path.glob("host-*")]
    assert len(hosts) == 2
    until(lambda: not any(Path(f"/proc/{host}/exe").exists() for host in hosts), "the hosts have ended")


def test_an_in_process_member_leaves_no_thread_behind() -> None:
    before = set(threading.enumerate())
    with InProcessMember():
        started = set(threading.enumerate()) - before
    assert started
    for thread in started:
        thread.join(60)
        assert not thread.is_alive()
