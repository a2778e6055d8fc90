"""An interrupted run of the scenarios leaves no mount, namespace or bridge on the machine."""

import os
import re
import signal
import subprocess
import sys

import pytest

from raftkv.testing.namespaces import Namespaces
from tests.integration.partition.disks import remove_leftovers
from tests.support.paths import PYTHONPATH
from tests.support.programs.processes import START_SECONDS

RUN = """
import os, pathlib, sys, tempfile
from tests.support.faults.syncs import NotPermitted
from tests.integration.partition.cluster import faulty_cluster
from tests.integration.partition.disks import PREFIX
from tests.integration.partition.scenarios import small_disk

with tempfile.TemporaryDirectory(prefix=f"{PREFIX}{os.getpid()}-") as directory:
    try:
        with faulty_cluster(pathlib.Path(directory), 1, small_disk) as cluster:
            print(cluster.network, flush=True)
            sys.stdin.read()
    except NotPermitted:
        print("no mount")
"""


def traces(pid: int) -> list[bool]:
    """Return whether a process has left a mount, a namespace and a bridge."""
    commands = (("cat", "/proc/mounts"), ("ip", "netns", "list"), ("ip", "-o", "link", "show", "type", "bridge"))
    listings = (subprocess.check_output(command, text=True, timeout=START_SECONDS) for command in commands)
    return [re.search(rf"(partition-|rkv){pid}-", listing) is not None for listing in listings]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["by itself", "by the next run"])
def test_everything_is_removed(number: int) -> None:
    """SIGTERM raises the same exception as Ctrl-C."""
    pipe, env = subprocess.PIPE, os.environ | {"PYTHONPATH": PYTHONPATH}
    with subprocess.Popen([sys.executable, "-c", RUN], stdin=pipe, stdout=pipe, env=env, text=True) as run:
        assert run.stdout is not None
        if (network := run.stdout.readline().strip()) in ("proxies", "no mount"):
            pytest.skip(f"not permitted here: the run reports {network!r}")
        assert (network, traces(run.pid)) == ("namespaces", [True] * 3)
        run.send_signal(number)
        run.wait(START_SECONDS)
    if number == signal.SIGKILL:
        remove_leftovers()
        Namespaces().close()
    assert traces(run.pid) == [False] * 3
