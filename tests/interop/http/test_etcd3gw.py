"""etcd3gw, OpenStack's client of etcd's JSON gateway: all its own integration tests pass with a member.

They put, get, delete, and compare and swap keys, watch keys and prefixes (with responses of several hundred kilobytes),
and use leases and locks. Most of their time is spent sleeping.
"""

import re
import subprocess
import sys
from pathlib import Path

from tests.support.programs.servers import serve

SUITE = Path(__file__).with_name("etcd3gw_suite.py")
TESTS = 23
"""Number of tests in etcd3gw 2.7.0."""


def test_the_tests_of_etcd3gw_pass(tmp_path: Path) -> None:
    with serve("raftkv", tmp_path / "raftkv") as endpoint:
        # Isolated from this repository: only installed packages can be imported.
        command = [sys.executable, "-I", str(SUITE), endpoint.rpartition(":")[2]]
        done = subprocess.run(command, capture_output=True, text=True, timeout=400, check=False)
    assert done.returncode == 0, done.stderr
    [ran] = re.findall(r"^Ran (\d+) tests", done.stderr, re.MULTILINE)
    assert int(ran) >= TESTS
