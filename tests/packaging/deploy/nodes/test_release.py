"""A release of the chart on real nodes."""

from collections.abc import Iterator

import pytest

from tests.packaging.deploy.chart import CHART
from tests.support.nodes.cluster import SECONDS, Cluster, Namespace

pytestmark = pytest.mark.soak


@pytest.fixture(scope="module")
def release(kubernetes: Cluster) -> Iterator[Namespace]:
    """A namespace with the release `raftkv`, whose only values name the image."""
    with kubernetes.namespace() as space:
        done = space.helm("install", "raftkv", CHART, "--wait", f"--timeout={SECONDS}s")
        assert done.returncode == 0, done.stderr
        yield space


def test_the_defaults_run_under_the_restricted_standard(release: Namespace) -> None:
    pods = release.get("pods", "--selector=app.kubernetes.io/name=raftkv")["items"]
    assert len({pod["spec"]["nodeName"] for pod in pods}) == 3
    assert [pod["status"]["containerStatuses"][0]["restartCount"] for pod in pods] == [0, 0, 0]
    assert release.kubectl("exec", "raftkv-0", "--", "id", "-u") == "2379\n"
    release.kubectl("exec", "raftkv-0", "--", "raftctl", "put", "hello", "world")
    assert release.run("raftctl", f"--endpoints={release.host('raftkv')}:2379", "get", "hello") == "hello\nworld\n"
    assert "violates PodSecurity" in release.attempt("run", "root", f"--image={release.image}").stderr


def test_helm_test_fails_while_a_member_is_down(release: Namespace) -> None:
    assert release.run("helm", "test", "raftkv", "--logs").count(" is healthy") == 4
    data = release.volume("data-raftkv-2") / "raftkv"
    data.chmod(0)
    release.kubectl("delete", "pod", "raftkv-2")
    done = release.execute("helm", "test", "raftkv", "--logs")
    data.chmod(0o700)
    release.kubectl("delete", "pod", "raftkv-2")
    release.wait_ready("raftkv-2")
    assert done.returncode == 1
    assert f"{release.host('raftkv-2.raftkv-peers')}:2379 is unhealthy" in done.stdout


def test_a_member_whose_claim_is_lost_rejoins(release: Namespace) -> None:
    old = release.volume("data-raftkv-1")
    with release.writer("raftkv") as writer:
        release.kubectl("delete", "pvc", "data-raftkv-1", "--wait=false")
        release.kubectl("delete", "pod", "raftkv-1")
        release.wait_ready("raftkv-1")
        assert release.volume("data-raftkv-1") != old
        # The others have a quorum only if the new member votes.
        release.kubectl("delete", "pod", "raftkv-0")
        release.wait_ready("raftkv-0")
        report = writer.check()
    print(f"\na lost claim: {report}")
