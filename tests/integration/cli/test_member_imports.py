"""What a member imports until it serves. Imports take most of the CPU time of a start."""

import re
import sys
from pathlib import Path

from raftkv.testing import Program
from tests.support.processes import Cluster

MAX_OWN_MODULES = 390
LIBRARIES = {
    "bcrypt",
    "google",
    "google_crc32c",
    "h11",
    "hpack",
    "prometheus_client",
    "sortedcontainers",
    "uvloop",
    "wsproto",
}
OPTIONAL = {"raftkv.backup.archive", "raftkv.backup.archiver", "raftkv.client", "raftkv.testing", "raftkv.tools"}
LIST_MODULES = """
import sys
before = set(sys.modules)
from raftkv.__main__ import main
main()
print("imported:", *set(sys.modules) - before, file=sys.stderr)
"""


def test_a_member_imports_no_feature_that_it_does_not_use(tmp_path: Path) -> None:
    with Cluster(tmp_path, 1) as cluster:
        (member,) = cluster.members
        member.start(Program([sys.executable, "-P", "-c", LIST_MODULES], {}))
        cluster.wait_ready()
        member.stop()
        loaded = set(re.findall(r"imported: (.*)", member.log())[0].split())
    assert not loaded & OPTIONAL
    assert len([name for name in loaded if name.startswith("raftkv.")]) <= MAX_OWN_MODULES
    # The modules that Cython and mypyc create have no submodules.
    packages = {name.partition(".")[0] for name in loaded if "." in name} - sys.stdlib_module_names
    assert packages <= {"raftkv", *LIBRARIES}
