"""The chart on real nodes, through the tasks of its guide and with the guide's commands, while a client writes.

Guarantees: safe-rollouts.
"""

import contextlib
import json
import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv.testing import until
from tests.packaging.deploy.chart import GUIDE
from tests.support.certificates import Authority
from tests.support.nodes.cluster import SECONDS, Cluster, Namespace
from tests.support.nodes.writer import Writer
from tests.support.paths import ROOT

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

UPGRADE = "helm upgrade raftkv deploy/helm/raftkv --values my-values.yaml"
INSTALL = UPGRADE.replace("upgrade", "install")
ROLLOUT = f"kubectl rollout status statefulset/raftkv --timeout={SECONDS}s"
OUTAGE_SECONDS = 5.0
"""Time without an acknowledged write that counts as an outage. It is the default timeout of etcdctl."""


def commands(heading: str, index: int = 0, page: Path = GUIDE) -> str:
    """Return a block of shell commands from a section of a page."""
    section = re.split(r"^#+ ", page.read_text().partition(f"# {heading}\n")[2], flags=re.MULTILINE)[0]
    block: str = re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)[index]
    return block


class Release:
    """An operator's shell, with the chart and `my-values.yaml` where the guide expects them."""

    def __init__(self, space: Namespace, directory: Path) -> None:
        self.space = space
        self.directory = directory
        # There are only three nodes, which share the processors of one machine.
        resources = {"requests": {"cpu": "200m", "memory": "64Mi"}}
        self.values: dict[str, Any] = {**space.required_values, "spreading": "preferred", "resources": resources}
        self.outages: list[str] = []
        self._began = time.monotonic()
        (directory / "deploy").symlink_to(ROOT / "deploy")

    def _execute(self, script: str) -> tuple[int, str]:
        (self.directory / "my-values.yaml").write_text(json.dumps(self.values))
        done = self.space.execute("sh", "-ec", f"exec 2>&1\n{script}", cwd=self.directory)
        return done.returncode, done.stdout

    def run(self, *scripts: str) -> str:
        """Run commands that must succeed, and return their output."""
        status, output = self._execute("\n".join(scripts))
        assert status == 0, f"{scripts}: {output}"
        return output

    def refuses(self, script: str, reason: str) -> None:
        """Run a command that must fail with a reason, and must change neither the StatefulSet nor the record."""
        state = """kubectl get statefulsets,configmaps --output=jsonpath='{range .items[*]}{.spec}{.data}{end}'"""
        before = self.run(state)
        status, output = self._execute(script)
        assert status != 0, output
        assert reason in output
        assert self.run(state) == before

    def raftctl(self, *arguments: str) -> str:
        """Run raftctl through the Service, and return its output."""
        flags = f"--endpoints={self.space.host('raftkv')}:2379", "--command-timeout=120s"
        return self.space.run("raftctl", *flags, *arguments)

    def members(self) -> list[Any]:
        """Return the member list."""
        found: list[Any] = json.loads(self.raftctl("member", "list", "--write-out=json"))["members"]
        return found

    def id_of(self, ordinal: int) -> str:
        """Return the hexadecimal ID of a pod's member."""
        (found,) = (one["ID"] for one in self.members() if one.get("name") == f"raftkv-{ordinal}")
        return f"{found:x}"

    def check_voters(self, count: int) -> None:
        """Assert that the members are the first pods, and that all of them vote."""
        found = sorted((one.get("name", ""), one.get("isLearner", False)) for one in self.members())
        assert found == [(f"raftkv-{ordinal}", False) for ordinal in range(count)]

    def processes(self) -> list[str]:
        """Return the IDs of the containers of the first three pods."""
        pods = self.space.get("pods", "raftkv-0", "raftkv-1", "raftkv-2")["items"]
        return [pod["status"]["containerStatuses"][0]["containerID"] for pod in pods]

    def wait_for_budget(self, evictions: int) -> None:
        """Wait until the disruption budget allows this many evictions."""
        condition = f"--for=jsonpath={{.status.disruptionsAllowed}}={evictions}"
        self.space.kubectl("wait", "poddisruptionbudget/raftkv", condition, "--timeout=100s")

    def note(self, text: str) -> None:
        """Print a finished step with its duration."""
        print(f"{time.monotonic() - self._began:4.0f} s  {text}", flush=True)
        self._began = time.monotonic()

    def served(self, writer: Writer, step: str) -> None:
        """Assert that no write is lost. An outage since the writer's last report fails the test at its end."""
        report = writer.check()
        self.note(f"{step}: {report} {report.errors or ''}")
        if report.longest_gap >= OUTAGE_SECONDS:
            self.outages.append(f"{step}: {report}")


@pytest.fixture
def new_release(kubernetes: Cluster, tmp_path: Path) -> contextlib.AbstractContextManager[Release]:
    """A release that is not installed yet. As a context manager, it describes its namespace after a failure."""

    @contextlib.contextmanager
    def provide() -> Iterator[Release]:
        with kubernetes.namespace() as space:
            release = Release(space, tmp_path)
            yield release
        assert not release.outages

    return provide()


def test_a_secure_installation(new_release: contextlib.AbstractContextManager[Release]) -> None:
    with new_release as release:
        values = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL)[0])
        release.values |= {"tls": values["tls"], "allowPlaintext": False}
        release.run(commands("Install", 1).replace("=default.", f"={release.space.name}."), commands("Install", 2))
        release.run(
            "export PASSWORD=secret RAFTCTL_COMMAND_TIMEOUT=120s",
            "trap 'kill $!' EXIT",
            commands("Authentication"),
            commands("Authentication", 1),
            "raftctl --credentials raftkv-cluster/users/shop --endpoints localhost:2379 put /shop/a 1",
        )
        release.run("helm test raftkv")

        processes = release.processes()
        # A change of a pod makes its kubelet update the files at once.
        store = "for folder" + commands("Install", 1).partition("for folder")[2]
        release.run("raftctl cluster renew", store, "kubectl annotate pods --all renewed=yes")
        for pod in ("raftkv-0", "raftkv-1", "raftkv-2"):
            folder, inside = release.directory / "raftkv-cluster/members" / pod, f"kubectl exec {pod} --"
            renewed, read = (folder / "client/tls.crt").read_text(), f"{inside} cat /tls/client/{pod}/tls.crt"
            until(lambda read=read, renewed=renewed: release.run(read) == renewed, "it is renewed", SECONDS, pause=2)
            assert release.run(f"{inside} cat /keys/peer") == (folder / "peer/tls.key").read_text()
            assert release.run(f"{inside} grep -rl PRIVATE /tls /keys | sort").split() == ["/keys/client", "/keys/peer"]
            release.run(f"{inside} raftctl auth status --command-timeout=120s")
            assert "reloaded the TLS files" in release.run(f"kubectl logs {pod}")
        release.run(UPGRADE)
        assert release.processes() == processes


def test_resizing(new_release: contextlib.AbstractContextManager[Release]) -> None:
    with new_release as release:
        space, upgrade = release.space, commands("Change values or the image")
        release.values["networkPolicy"] = {"enabled": True}
        release.run(commands("Install", 2))
        processes = release.processes()
        with space.writer("raftkv") as writer:
            release.note("installed")

            # One of the new pods gets no volume, so the resize stops halfway. Then its Job is lost.
            release.values["members"] = 5
            release.run("kubectl create quota claims --hard=persistentvolumeclaims=4", UPGRADE)
            until(lambda: len(release.members()) > 3, "a learner is added", SECONDS, pause=2)
            release.wait_for_budget(0)
            release.run("kubectl delete jobs --all --cascade=foreground", UPGRADE)
            # Any change ends the controller's backoff.
            release.run("kubectl delete quota claims", "kubectl annotate statefulset/raftkv retry=now", ROLLOUT)
            release.check_voters(5)
            release.wait_for_budget(1)
            release.served(writer, "3 to 5, interrupted")

            # Only a hook that runs before the pods stop may remove members.
            release.values["members"] = 3
            endpoints = ",".join(one["clientURLs"][0] for one in release.members())
            space.run("raftctl", f"--endpoints={endpoints}", "--command-timeout=120s", "move-leader", release.id_of(4))
            release.run(upgrade)
            release.check_voters(3)
            release.run("kubectl wait --for=delete pod/raftkv-3 pod/raftkv-4 --timeout=100s")
            release.wait_for_budget(1)
            release.served(writer, "5 to 3, removing the leader")

            release.values["members"] = 5
            release.run(
                "kubectl scale statefulset/raftkv --replicas=4", "kubectl scale statefulset/raftkv --replicas=3"
            )
            release.run(f"{UPGRADE} --wait --force-conflicts", "helm test raftkv")
            release.check_voters(5)
            release.served(writer, "3 to 5 on kept claims, with --wait")

            release.run(commands("Roll back"))
            release.check_voters(3)
            release.run(commands("Resize"))
            release.served(writer, "rollback to 3")
            assert release.processes() == processes

            release.values["members"] = 3
            release.raftctl("member", "remove", release.id_of(1))
            release.run("kubectl wait --for=condition=Ready=false pod/raftkv-1 --timeout=100s")
            release.run(f"{UPGRADE} --set skipHealthCheck=true", ROLLOUT)
            release.check_voters(3)
            release.served(writer, "a member removed by hand")


def test_upgrades_rollbacks_and_a_second_installation(new_release: contextlib.AbstractContextManager[Release]) -> None:
    with new_release as release:
        space = release.space
        release.run(INSTALL, ROLLOUT)
        with space.writer("raftkv") as writer:
            release.note("installed")
            release.refuses(f"{UPGRADE} --set 'extraArgs={{--log-levle=debug}}'", "did you mean --log-level?")

            release.values["extraArgs"] = ["--log-format=json"]
            before = release.processes()
            release.run(UPGRADE)
            release.refuses(f"{UPGRADE} --set quotaBytes=1000000000", "the last rollout has not finished")
            release.run(ROLLOUT)
            assert not {*release.processes()} & {*before}
            release.served(writer, "rolling upgrade")

            data = space.volume("data-raftkv-0") / "raftkv"
            data.chmod(0)
            release.run("kubectl delete pod raftkv-0")
            release.refuses(f"{UPGRADE} --set quotaBytes=1000000000", "first repair http://raftkv-0.")
            # This is the rollback that Helm makes by itself with --rollback-on-failure.
            release.run("helm rollback raftkv")
            release.refuses("helm rollback raftkv 1", "first repair http://raftkv-0.")
            release.run(commands("Roll back", 1))
            data.chmod(0o700)
            release.run("kubectl delete pod raftkv-0")
            space.wait_ready("raftkv-0")
            release.served(writer, "refusals beside a broken member")

            # No node has room for the new pod, which no check can foresee.
            release.run(f"{UPGRADE} --set resources.requests.cpu=1000")
            until(lambda: "Pending" in release.run("kubectl get pods"), "raftkv-2 is pending", SECONDS, pause=1)
            release.run(commands("Roll back"))
            release.served(writer, "rollback of a stuck upgrade")

            release.run("helm uninstall raftkv")
            release.refuses(f"{INSTALL} --set members=5", "the kept volumes have members=3")
            release.refuses(f"{INSTALL} --set tls.peer.secretName=peers", "peer TLS off")
            release.run("kubectl wait --for=delete pod/raftkv-0 pod/raftkv-1 pod/raftkv-2 --timeout=100s")
            release.run(INSTALL, ROLLOUT)
            release.note(f"second installation: {writer.check()}")


def test_peer_tls_and_larger_volumes(new_release: contextlib.AbstractContextManager[Release], tmp_path: Path) -> None:
    with new_release as release:
        space, authority = release.space, Authority(tmp_path)
        certificate, key = authority.issue("member", hosts=[space.host("*.raftkv-peers")])
        files = (
            f"--from-file=tls.crt={certificate}",
            f"--from-file=tls.key={key}",
            f"--from-file=ca.crt={authority.file}",
        )
        space.kubectl("create", "secret", "generic", "peers", *files)
        release.run(INSTALL, ROLLOUT)
        with space.writer("raftkv") as writer:
            release.note("installed")
            release.values["tls"] = {"peer": {"secretName": "peers"}}
            release.refuses(UPGRADE, "tls.peer.prepareOnly=true")
            identities = {one["ID"] for one in release.members()}
            release.run(commands("Turn on peer TLS later"))
            assert {one["ID"] for one in release.members() if one["peerURLs"][0].startswith("https:")} == identities
            release.refuses("helm rollback raftkv", "a rollback cannot go from [https")
            release.run(commands("Roll back", 1))
            release.served(writer, "peer TLS")

            release.values["storage"] = {"size": "20Gi"}
            release.refuses(UPGRADE, "Grow the volumes")
            processes = release.processes()
            release.run(commands("Grow the volumes", 0), commands("Grow the volumes", 1), ROLLOUT)
            assert release.processes() == processes
            release.run(commands("Grow the volumes", 2))
            release.check_voters(3)
            claims = space.get("persistentvolumeclaims")["items"]
            assert [one["status"]["capacity"]["storage"] for one in claims] == ["20Gi", "20Gi", "9Gi"]
            release.served(writer, "larger volumes")


def test_restoring_again_and_again(new_release: contextlib.AbstractContextManager[Release]) -> None:
    with new_release as release:
        space, remove = release.space, commands("Restore", 2)
        claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        space.apply(
            {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "archive"}, "spec": claim}
        )
        release.values["backup"] = {"url": "file:///backup", "claimName": "archive"}
        release.run(INSTALL, ROLLOUT)
        with space.writer("raftkv") as writer:
            until(lambda: writer.check().acknowledged, "there are writes")
        revisions: list[int] = []

        def write() -> None:
            revisions.append(json.loads(release.raftctl("put", "last", "", "--write-out=json"))["header"]["revision"])

        def wait_until_archived() -> None:
            export = f"raftctl backup export file:///backup /tmp/export.db --rev={revisions[-1]}".split()
            until(lambda: space.attempt("exec", "raftkv-0", "--", *export).returncode == 0, "it is archived", SECONDS)

        def check(step: str, members: int) -> None:
            release.check_voters(members)
            assert release.raftctl("get", "--prefix", "/writer/") == written
            write()
            assert revisions[-1] > revisions[-2] + 1
            release.note(f"{step}: revision {revisions[-1]}")

        def allowed(install: str) -> str:
            """Run an installation that repeats a restore, and return it with the token that the members ask for."""

            def token() -> list[str]:
                return re.findall(r"member --restore-token (\S+)", space.attempt("logs", "raftkv-0").stdout)

            first, _, rest = install.partition("kubectl")
            release.run(remove, first)
            found = until(token, "the restore is refused", SECONDS, pause=1)
            return f"helm uninstall raftkv\n{first.rstrip()} --set restore.token={found[0]}\nkubectl{rest}"

        write()
        wait_until_archived()
        written = release.raftctl("get", "--prefix", "/writer/")
        release.run(commands("Restore", 0), "kubectl cp snapshot.db raftkv-0:/backup/snapshot.db")
        release.note("installed")

        release.values["members"] = 5
        release.run(remove, commands("From the archive"))
        check("the archive, with five members", 5)
        wait_until_archived()
        release.values["members"] = 3
        release.run(allowed(commands("From the archive")))
        check("the archive again", 3)
        release.run(remove, commands("From a snapshot file", 0))
        check("a file in the shared claim", 3)
        release.values["backup"] = {}
        release.run(remove, commands("From a snapshot file", 1))
        check("the same file in each volume", 3)


def test_the_runbook_returns_to_a_superseded_side(new_release: contextlib.AbstractContextManager[Release]) -> None:
    with new_release as release:
        space, maintenance = release.space, commands("Maintenance")
        release.run(INSTALL, ROLLOUT)
        release.raftctl("put", "old-side", "")
        force = """raftkv --data-dir /data/raftkv --force-new-cluster &
            until raftctl --endpoints localhost:2379 put forced-side ""; do sleep 1; done; kill $!; wait"""
        release.run(maintenance, f"kubectl exec raftkv-0 -- sh -c '{force}'")
        # The rollout would never finish, because superseded members are not ready.
        release.run(*maintenance.replace(" --set maintenance=true", "").splitlines()[:2])
        for pod in ("raftkv-1", "raftkv-2"):
            until(lambda pod=pod: "is superseded" in space.attempt("logs", pod).stdout, pod, SECONDS, pause=1)
        space.wait_ready("raftkv-0")

        release.run(commands("Return to a superseded side", 2, ROOT / "docs/runbook.md"))
        release.check_voters(3)
        assert release.raftctl("get", "", "--prefix", "--keys-only").split() == ["old-side"]
        assert b"forced-side" in (release.directory / "other.db").read_bytes()
