"""The command lines and probes of the Helm chart, as real processes, through restarts and lost volumes.

Guarantees: safe-rollouts.
"""

import re
import signal
from collections.abc import Sequence
from pathlib import Path

import pyrage
import pytest

from raftkv.client import Client
from raftkv.client._core.credentials import read_credentials
from raftkv.client._core.tls import ClientTls
from raftkv.testing import until
from tests.packaging.deploy.chart import GUIDE, TLS, needs_helm
from tests.packaging.deploy.pods import Pod, Pods, installed
from tests.support.builders.lost_cluster import archive_of_a_lost_cluster
from tests.support.folders import manage, prepare
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS

pytestmark = needs_helm


def connect(pod: Pod, tls: ClientTls | None = None) -> Client:
    return Client([pod.address(2379)], timeout=CALL_SECONDS, tls=tls)


def put(pod: Pod, key: str, tls: ClientTls | None = None) -> None:
    with connect(pod, tls) as client:
        until(lambda: client.put(f"/{key}", ""), f"{key} is written", START_SECONDS)


def keys(pod: Pod, tls: ClientTls | None = None) -> set[str]:
    with connect(pod, tls) as client:
        return {str(one.key)[1:] for one in client.range(prefix="/").items}


def voters(pod: Pod, tls: ClientTls | None = None) -> dict[str, int]:
    with connect(pod, tls) as client:
        return {one.name: one.id for one in client.admin.members() if not one.is_learner}


def wait_log(pod: Pod, pattern: str) -> None:
    """Wait for a log line of a pod that must not create any data meanwhile."""

    def logged() -> bool:
        assert not pod.has_data(), f"{pod.name} has founded or joined a cluster"
        return re.search(pattern, pod.log()) is not None

    until(logged, f"{pod.name} logs {pattern!r}", START_SECONDS, pause=0.2)


def check_waiting(pods: Sequence[Pod]) -> None:
    """Check that Kubernetes would neither restart these pods nor send clients to them."""
    for pod in pods:
        pod.wait_for("startup")
        assert pod.passes("liveness")
        assert not pod.passes("readiness")


def create_secrets(directory: Path) -> ClientTls:
    """Create each pod's Secrets from its folder, and return root's credentials."""
    folders = prepare(directory / "folders", ",".join(f"raftkv-{ordinal}=127.0.0.1" for ordinal in range(3)))
    for port in ("client", "peer"):
        for ordinal in range(3):
            (directory / f"{port}-secret-{ordinal}").symlink_to(folders / f"members/raftkv-{ordinal}" / port)
    return read_credentials(folders / "users/root")[1]


def test_a_rolling_restart_and_one_lost_volume_with_tls_and_backup(tmp_path: Path) -> None:
    tls = create_secrets(tmp_path)
    values = {"tls": TLS, "backup": {"url": "file:///backup", "claimName": "archive"}}
    with installed(tmp_path, **values) as pods:
        pods.start()
        pods.run_hooks()
        pods.run_test()
        first, second, third = pods.all
        first.execute("raftctl put /hello world")
        until(lambda: len(voters(first, tls)) == 3 and "" not in voters(first, tls), "all members have names")
        before = voters(first, tls)

        assert manage(tmp_path / "folders", "renew").status == 0
        for pod in pods.all:
            folder = tmp_path / "folders/members" / pod.name
            assert pod.private_keys() == {key.read_bytes() for key in folder.rglob("tls.key")}
            put(pod, "hello", tls)
            until(lambda pod=pod: "reloaded the TLS files" in pod.log(), "the renewal needs no restart")

        # The runbook's steps for a stolen key restart only its pod.
        assert manage(tmp_path / "folders", "revoke", third.name, "--replace").status == 0
        closed = re.compile(r"peer\S*/crl.pem, which closes [1-9]")
        until(lambda: any(closed.search(pod.log()) for pod in pods.all), "the old key is refused", START_SECONDS)
        put(first, "hello", tls)
        third.kill()
        third.start()
        third.wait_for("readiness")
        for pod in pods.all:
            put(pod, "hello", tls)

        pods.upgrade(**values, extraArgs=["--log-format=json"])
        for pod, other in ((third, first), (second, third), (first, second)):
            pod.stop()
            put(other, pod.name, tls)
            pod.start()
            pod.wait_for("startup")
            pod.wait_for("readiness")
            assert '"msg"' in pod.log()
        assert voters(first, tls) == before

        first.lose_volume()
        first.start()
        put(second, "meanwhile", tls)
        first.wait_for("readiness")
        after = voters(first, tls)
        assert {name: after[name] == before[name] for name in after} == {pod.name: pod is not first for pod in pods.all}
        # The readiness probe has promised that the next pod may stop.
        third.stop()
        assert keys(first, tls) == {"hello", "meanwhile", *before}
        until(lambda: "base backup" in first.execute("raftctl backup list file:///backup || true"), "a backup", pause=1)


def restore(pods: Pods, survivor: Pod) -> None:
    """Restore the survivor's data, as the guide does without a quorum and without a shared claim."""
    _, salvage = re.findall(r"kubectl exec raftkv-2 -- (.*)", GUIDE.read_text())
    # In maintenance, the pod runs no member.
    survivor.stop()
    survivor.execute(salvage)
    snapshot = survivor.path("/tmp/snapshot.db").read_bytes()
    for pod in pods.all:
        pod.lose_volume()
        pod.path("/data").mkdir()
        pod.path("/data/snapshot.db").write_bytes(snapshot)
    pods.upgrade(members=len(pods.all), restore={"from": "/data/snapshot.db", "startRevision": 17_000_000_000_000})
    pods.config_maps["raftkv-founded"] = {"initial-cluster-state": "existing"}
    pods.start()


@pytest.mark.parametrize(
    ("members", "hangs"),
    [(3, False), pytest.param(3, True, marks=pytest.mark.soak), pytest.param(5, False, marks=pytest.mark.soak)],
)
def test_empty_volumes_found_no_cluster_while_the_last_member_is_unreachable(
    tmp_path: Path, members: int, hangs: bool
) -> None:
    """This holds even before the hooks have recorded that the cluster exists."""
    with installed(tmp_path, members=members) as pods:
        pods.start()
        *lost, survivor = pods.all
        put(survivor, "acknowledged")
        if hangs:
            survivor.signal(signal.SIGSTOP)
        else:
            survivor.stop()
        for pod in lost:
            pod.lose_volume()
        for pod in lost:
            pod.start()
        for pod in lost:
            # All the others have answered that they are empty.
            wait_log(pod, rf"needs all initial members: no answer at http://{survivor.address(2380)}: [^;\n]*\n")
        check_waiting(lost)

        if hangs:
            survivor.signal(signal.SIGCONT)
        else:
            survivor.start()
        for pod in lost:
            wait_log(pod, "Nothing has been deleted")
        check_waiting(lost)
        survivor.wait_for("liveness")

        restore(pods, survivor)
        assert [keys(pod) for pod in pods.all] == [{"acknowledged"}] * members
        if members == 5:
            # The IDs of a restored cluster still allow a rejoin, also of two members at once.
            for pod in lost[:2]:
                pod.lose_volume()
            for pod in lost[:2]:
                pod.start()
            for pod in lost[:2]:
                pod.wait_for("readiness")
                assert keys(pod) == {"acknowledged"}


def test_after_the_loss_of_all_volumes_no_cluster_is_founded(tmp_path: Path) -> None:
    with installed(tmp_path) as pods:
        pods.start()
        pods.run_hooks()
        put(pods.all[0], "acknowledged")
        for pod in pods.all:
            pod.lose_volume()
        # One at a time, so that the last one asks members that already run.
        for pod in pods.all:
            pod.start()
            wait_log(pod, "no member responds")
        check_waiting(pods.all)

        # Without the ConfigMap, it is a new installation.
        del pods.config_maps["raftkv-founded"]
        for pod in pods.all:
            pod.stop()
        pods.start()
        assert keys(pods.all[0]) == set()


@pytest.mark.soak
def test_the_hooks_of_a_rollback_log_in_and_refuse_an_unready_member(tmp_path: Path) -> None:
    with installed(tmp_path) as pods:
        pods.start()
        pods.all[0].execute("raftctl user add root:secret; raftctl user grant-role root root; raftctl auth enable")
        with pytest.raises(AssertionError, match="user name is empty"):
            pods.run_hooks("post-rollback")
        (tmp_path / "raftkv-root").mkdir()
        (tmp_path / "raftkv-root/user").write_text("root:secret")
        pods.config_maps["raftkv-members"]["podTemplate"] = "that of a later revision"
        pods.all[2].stop()
        pods.run_hooks("pre-rollback")
        pods.all[2].start()
        pods.all[2].wait_for("readiness")
        pods.all[1].stop()
        with pytest.raises(AssertionError, match=f"first repair http://{pods.all[1].address(2381)}"):
            pods.run_hooks("pre-rollback")


def test_empty_volumes_are_restored_from_an_encrypted_archive(tmp_path: Path) -> None:
    identity = pyrage.x25519.Identity.generate()
    recipient = str(identity.to_public())
    archive_of_a_lost_cluster(tmp_path / "old", f"file://{tmp_path}/archive", "--backup-recipient", recipient)
    (tmp_path / "key").mkdir()
    (tmp_path / "key/identity").write_text(str(identity))
    backup = {"url": "file:///backup", "claimName": "archive", "recipients": [recipient]}
    with installed(tmp_path, backup=backup, restore={"from": "file:///backup", "identitySecretName": "key"}) as pods:
        pods.config_maps["raftkv-founded"] = {"initial-cluster-state": "existing"}
        pods.start()
        assert keys(pods.all[0]) == {"key"}
