"""Kubernetes' own tests of its storage layer and its watch cache, with raftkv in place of an embedded etcd.

Guarantees: runs-kubernetes.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from scripts.go import BUILD_FLAGS, go
from tests.support.programs.go_programs import module
from tests.support.programs.kubernetes import VERSION

SERVER = Path(__file__).with_name("testserver.go")
DIFFERENCES = (
    # Expects that a watch from the compacted revision fails; see docs/etcd.md#watches-and-leases.
    "^TestWatch$/^WatchFromZero$",
    # Expects that the cache stays at the revision of the last consistent read. Progress notifications move it on.
    "^TestLists$/^ListFromCacheSnapshot=/^ConsistentList$/^Non-consistent_request_after_consistent_read$",
)


@pytest.mark.soak
@pytest.mark.timeout(3600)
def test_the_storage_tests_of_kubernetes_pass(tmp_path: Path) -> None:
    # Go replaces no file of a downloaded module, but a copy can be changed.
    copy = tmp_path / "apiserver"
    subprocess.run(["cp", "-r", "--no-preserve=mode", module("k8s.io/apiserver", VERSION), copy], check=True)
    embedded = copy / "pkg/storage/etcd3/testserver"
    (embedded / "test_server.go").write_bytes(SERVER.read_bytes())
    # This tests how the replaced file starts etcd.
    (embedded / "test_server_test.go").unlink()
    packages = ("./pkg/storage/etcd3/...", "./pkg/storage/cacher/...")
    # Without -count, Go would reuse an earlier result, because it cannot know that raftkv has changed.
    flags = (*BUILD_FLAGS, "-vet=off", "-count=1", "-p", "1", "-timeout", "50m", "-skip", "|".join(DIFFERENCES))
    print(go("test", *flags, *packages, cwd=copy, RAFTKV_PYTHON=sys.executable))
