"""The cluster that the tests of this folder share."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.machines import host_state
from tests.support.nodes.cluster import Cluster, running_cluster


@pytest.fixture(scope="package")
def kubernetes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A new cluster that must leave the host unchanged, or the running one in the directory $TEST_CLUSTER."""
    if directory := os.environ.get("TEST_CLUSTER"):
        yield Cluster(Path(directory))
        return
    before = host_state()
    with running_cluster(tmp_path_factory.mktemp("kubernetes")) as cluster:
        yield cluster
        cluster.store.raftctl("doctor", "--objects", "/registry/")
    assert host_state() == before
