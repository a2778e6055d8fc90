"""etcdctl from Debian changes the members of a cluster, and shows etcd's error messages.

Guarantees: safe-membership.
"""

import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from raftkv.client import rpcs
from raftkv.pb import rpc_pb2
from raftkv.testing import until
from tests.support.membership import FAST
from tests.support.programs.processes import START_SECONDS, Cluster, Process, cluster
from tests.support.programs.raftctl import LONG_TIMEOUTS

pytestmark = pytest.mark.skipif(shutil.which("etcdctl") is None, reason="etcdctl is not installed")


def etcdctl(running: Cluster, *arguments: str) -> tuple[int, str, str]:
    """Run etcdctl, and return its exit status, its output and the last line of stderr."""
    done = subprocess.run(
        ["etcdctl", f"--endpoints={running.members[0].endpoint}", *LONG_TIMEOUTS, *arguments],
        env={**os.environ, "ETCDCTL_API": "3"},
        capture_output=True,
        text=True,
        timeout=180,
    )
    return done.returncode, done.stdout, done.stderr.strip().rpartition("\n")[2]


def run_when_in_sync(running: Cluster, *arguments: str) -> str:
    """Return the output of a command that is refused until the learner has caught up. Other errors fail the test."""
    deadline = time.monotonic() + START_SECONDS
    while True:
        status, output, error = etcdctl(running, *arguments)
        if not status:
            return output
        assert "in sync with leader" in error, error
        assert time.monotonic() < deadline, error
        time.sleep(0.2)


def settings(printed: str) -> dict[str, str]:
    lines = (line.split("=", 1) for line in printed.splitlines() if line.startswith("ETCD_"))
    return {name: value.strip('"') for name, value in lines}


def test_etcdctl_adds_promotes_updates_and_removes_a_member(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, *FAST) as running:
        joining: Process = running.new_member("m1")
        status, output, error = etcdctl(running, "member", "add", "m1", f"--peer-urls={joining.peer_url}", "--learner")
        assert status == 0, error
        with running.members[0].client() as client:
            listed = client.call(rpcs.MEMBER_LIST, rpc_pb2.MemberListRequest())
        added = next(member.ID for member in listed.members if member.isLearner)
        own = next(member.ID for member in listed.members if not member.isLearner)
        cluster_id = listed.header.cluster_id
        assert output.splitlines()[0] == f"Member {added:16x} added to cluster {cluster_id:16x}"
        variables = settings(output)
        assert variables["ETCD_INITIAL_CLUSTER_STATE"] == "existing"
        assert variables["ETCD_INITIAL_ADVERTISE_PEER_URLS"] == joining.peer_url
        joining.set_flag("--initial-cluster", variables["ETCD_INITIAL_CLUSTER"])
        for arguments, message in (
            (("add", "m2", "--peer-urls=http://127.0.0.1:9", "--learner"), "too many learner members in cluster"),
            (("add", "m2", f"--peer-urls={joining.peer_url}"), "Peer URLs already exists"),
            (("promote", f"{added:x}"), "can only promote a learner member which is in sync with leader"),
            (("promote", f"{own:x}"), "can only promote a learner member"),
            (("promote", "1234"), "member not found"),
            (("remove", "1234"), "member not found"),
            (("update", "1234", "--peer-urls=http://127.0.0.1:9"), "member not found"),
            (("remove", f"{own:x}"), "re-configuration failed due to not enough started members"),
        ):
            status, _, error = etcdctl(running, "member", *arguments)
            assert (status, error) == (1, f"Error: etcdserver: {message}"), arguments
        joining.start()
        promoted = run_when_in_sync(running, "member", "promote", f"{added:x}")
        assert promoted == f"Member {added:16x} promoted in cluster {cluster_id:16x}\n"
        running.wait_ready(joining)
        _, output, _ = etcdctl(running, "member", "update", f"{added:x}", f"--peer-urls={joining.peer_url}")
        assert output == f"Member {added:16x} updated in cluster {cluster_id:16x}\n"
        until(lambda: "started, m1" in etcdctl(running, "member", "list")[1], "m1 publishes its name")
        _, output, _ = etcdctl(running, "member", "remove", f"{added:x}")
        assert output == f"Member {added:16x} removed from cluster {cluster_id:16x}\n"
        assert joining.wait() == 0
        _, output, _ = etcdctl(running, "member", "list")
        assert output.count("\n") == 1
        assert output.startswith(f"{own:x}, started, m0, ")


def test_updating_a_learner_does_not_promote_it(tmp_path: Path) -> None:
    """etcd 3.4 makes a learner a voter when its peer URLs are updated. In raftkv it remains a learner.

    Known bug (etcd #21737): updating the peer URLs of a learner promoted it.
    """
    with cluster(tmp_path, 1, *FAST) as running:
        etcdctl(running, "member", "add", "m1", "--peer-urls=http://127.0.0.1:9", "--learner")
        with running.members[0].client() as client:
            (learner,) = [member.id for member in client.admin.members() if member.is_learner]
            etcdctl(running, "member", "update", f"{learner:x}", "--peer-urls=http://127.0.0.1:19")
            (member,) = [member for member in client.admin.members() if learner == member.id]
            assert member.is_learner
            assert member.peer_urls == ["http://127.0.0.1:19"]
            client.put("key", "the only voter still has a quorum")
