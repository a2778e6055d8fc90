"""The machines on which the chart and the unit are tested are isolated from the host, and leave nothing behind."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.testing import until
from tests.support.machines import Namespaces, host_state, private_network
from tests.support.paths import ROOT

# Other tests mount file systems and add interfaces, so the host's state can be compared only while none of them runs.
pytestmark = pytest.mark.soak

_OWNER = """
import pathlib, sys, time
from tests.support.machines import private_network

with private_network(pathlib.Path(sys.argv[1])) as network:
    machine = network.machine("one")
    machine.boot()
    machine.run("sh", "-c", "setsid sleep infinity >/dev/null 2>&1 &")
    print(flush=True)
    time.sleep(600)
"""


def test_machines_reach_each_other_but_not_the_host(tmp_path: Path) -> None:
    before = host_state()
    with private_network(tmp_path) as network:
        one = network.machine("one", shared=[ROOT], sysctls={"kernel/panic": 77})
        two = network.machine("two", unified=True)
        one.boot()
        two.boot()
        assert one.run("cat", "/proc/sys/kernel/panic") == "77\n"
        assert two.run("stat", "--file-system", "--format=%T", "/sys/fs/cgroup") == "cgroup2fs\n"
        assert one.run("cat", ROOT / "LICENSE") == (ROOT / "LICENSE").read_text()
        for path in (ROOT / "LICENSE", "/proc/sys/vm/swappiness"):
            assert "Read-only" in one.attempt("sh", "-c", f": >>{path}").stderr
        one.run("sh", "-c", "echo 77 >/proc/sys/net/ipv4/ip_default_ttl; touch /usr/kept; mount -t tmpfs tmpfs /opt")
        assert not Path("/usr/kept").exists()

        (one.disk / "link").symlink_to(tmp_path)
        with pytest.raises(AssertionError, match="symbolic link"):
            one.write("/link/file", "")

        one.power_off()
        one.boot()
        one.run("test", "-e", "/usr/kept")
        for source in (network, two):
            assert "Connection refused" in source.attempt("bash", "-c", f": </dev/tcp/{one.address}/1").stderr
        assert host_state() != before
    assert host_state() == before
    assert not one.disk.exists()


def test_existing_disks_and_unrelated_processes_are_refused(tmp_path: Path) -> None:
    (tmp_path / "disks").mkdir()
    with pytest.raises(FileExistsError), private_network(tmp_path):
        pass
    with pytest.raises(AssertionError, match="no longer belongs"):
        Namespaces(os.getpid()).command("true")


def test_nothing_remains_after_the_test_process_is_killed(tmp_path: Path) -> None:
    before = host_state()
    command = [sys.executable, "-c", _OWNER, str(tmp_path)]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, start_new_session=True) as owner:
        try:
            assert owner.stdout is not None
            assert owner.stdout.readline()
            assert host_state(owner.pid)["processes"]
        finally:
            os.killpg(owner.pid, signal.SIGKILL)
    until(lambda: host_state(owner.pid) == before, "the host is as before", pause=0.5)
    assert not (tmp_path / "disks").exists()
