"""What the Helm chart renders and rejects, and what a real API server says about it.

Guarantees: safe-rollouts.
"""

import json
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv import __version__
from raftkv.server.config import Config
from raftkv.server.config.flags import parse
from raftkv.testing import until
from tests.packaging.deploy.chart import (
    CHART,
    EVERYTHING,
    GUIDE,
    HELM,
    MONITORING,
    NAMESPACE,
    TLS,
    helm,
    needs_helm,
    render,
    the,
)
from tests.support.folders import prepare
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.go_programs import module
from tests.support.programs.processes import START_SECONDS
from tests.support.programs.servers import serve

pytestmark = needs_helm


def settings(objects: list[Any]) -> Config:
    (container,) = the("StatefulSet", objects)["spec"]["template"]["spec"]["containers"]
    assert container["command"] == ["raftkv"]
    (record,) = (one["data"] for one in objects if one["metadata"]["name"] == "raftkv-members")
    variables = {"RAFTKV_INITIAL_CLUSTER": record["initialCluster"]}
    return parse([re.sub(r"\$\((POD_NAME|TLS_POD)\)", "raftkv-0", one) for one in container["args"]], variables)


def test_the_defaults_keep_a_quorum() -> None:
    objects = render()
    spec = the("StatefulSet", objects)["spec"]
    pod, selector = spec["template"]["spec"], spec["selector"]
    assert (spec["replicas"], spec["podManagementPolicy"]) == (3, "Parallel")
    assert "initContainers" not in pod
    services = {one["metadata"]["name"]: one["spec"] for one in objects if one["kind"] == "Service"}
    assert [service["selector"] for service in services.values()] == [selector["matchLabels"]] * 2
    peers = services[spec["serviceName"]]
    assert (peers["clusterIP"], peers["publishNotReadyAddresses"]) == ("None", True)
    assert "publishNotReadyAddresses" not in services["raftkv"]
    assert the("PodDisruptionBudget", objects)["spec"] == {"maxUnavailable": 1, "selector": selector}
    apart = [{"topologyKey": "kubernetes.io/hostname", "labelSelector": selector}]
    assert pod["affinity"]["podAntiAffinity"] == {"requiredDuringSchedulingIgnoredDuringExecution": apart}


def test_compaction_and_rejoining_are_on_by_default() -> None:
    config = settings(render())
    assert config.auto_rejoin
    assert (config.auto_compaction_mode, config.auto_compaction_retention) == ("periodic", "1h")


def test_a_resize_restarts_no_pod() -> None:
    three, five = (the("StatefulSet", render(members=count))["spec"] for count in (3, 5))
    assert five == three | {"replicas": 5}


def test_the_default_tag_is_the_version_of_raftkv() -> None:
    (container,) = the("StatefulSet", render())["spec"]["template"]["spec"]["containers"]
    assert container["image"] == f"registry.example.com/raftkv:{__version__}"


def test_values_reach_the_flags() -> None:
    """Helm reads numbers as floats, and would print large ones with an exponent."""
    config = settings(render(**EVERYTHING))
    assert config.initial_cluster[4] == ("raftkv-4", ("https://raftkv-4.raftkv-peers.store.svc.example.internal:2380",))
    assert config.initial_cluster_token == "a: token"
    assert (config.quota_backend_bytes, config.auto_compaction_retention) == (8 << 30, "5000000")
    assert (config.backup_url, config.backup_recipient) == ("s3://backups/a", ("age1a", "age1b"))
    assert (config.client_cert_auth, config.peer_client_cert_auth, config.log_format) == (True, True, "json")


def test_client_certificates_can_be_optional() -> None:
    config = settings(render(tls={"client": {"secretName": "a", "requireCertificates": False}}))
    assert config.cert_file
    assert not config.trusted_ca_file
    assert not config.client_cert_auth


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        *(({"members": number}, "members.*3, 5") for number in (0, 1, 2, 4, 6)),
        ({"replicas": 5}, "replicas"),
        ({"image": {}}, "no image is published"),
        ({"compaction": {"retention": 0}}, "retention"),
        ({"compaction": {"retention": "0h"}}, "retention"),
        ({"compaction": {"mode": "revision"}}, "give a number of revisions"),
        ({"backup": {"url": "file:///tmp/backup"}}, "url"),
        ({"backup": {"url": "file:///backup"}}, "backup.claimName is empty"),
        ({"restore": {"from": "/data/snapshot.db"}}, "restore.startRevision"),
        ({"allowPlaintext": False}, "a port has no TLS"),
        ({"allowPlaintext": False, "tls": {"peer": {"secretName": "a"}}}, "a port has no TLS"),
        ({"allowPlaintext": False, "tls": {"client": {"secretName": "a"}}}, "a port has no TLS"),
        ({"tls": {"client": {"secretName": "a"}, "peer": {"secretName": "a"}}}, "have the same CA"),
        ({"tls": {"client": TLS["peer"], "peer": TLS["peer"]}}, "have the same CA"),
        ({"tls": {"peer": {"prepareOnly": True}}}, "tls.peer.secretName is empty"),
        ({"tls": {"client": TLS["client"] | {"requireCertificates": False}}}, "revoked client would still be served"),
        ({"extraArgs": ["--force-new-cluster"]}, "separate clusters"),
        ({"extraArgs": ["--auto-rejoin=false"]}, "the chart sets this flag"),
    ],
    ids=str,
)
def test_unsafe_values_are_rejected(values: dict[str, Any], reason: str) -> None:
    done = helm("template", "raftkv", values=values)
    assert done.returncode == 1
    assert re.search(reason, done.stderr), done.stderr


def test_the_notes_warn_while_the_health_check_is_off() -> None:
    for skip in (False, True):
        done = helm("install", "raftkv", "--dry-run=client", values={"skipHealthCheck": skip})
        assert done.returncode == 0, done.stderr
        assert ("Warning: skipHealthCheck" in done.stdout) == skip


def test_only_a_new_installation_must_allow_plaintext() -> None:
    assert yaml.safe_load((CHART / "values.yaml").read_text())["allowPlaintext"] is False
    assert helm("template", "raftkv", "--is-upgrade", values={"allowPlaintext": False}).returncode == 0


def test_secrets_from_elsewhere_need_no_revocation_list() -> None:
    config = settings(render(allowPlaintext=False, tls={"client": {"secretName": "a"}, "peer": {"secretName": "b"}}))
    assert (config.client_crl_file, config.peer_crl_file, config.fail_closed) == ("", "", False)
    assert (config.key_file, config.peer_cert_file) == ("/tls/client/tls.key", "/tls/peer/tls.crt")
    assert settings(render(tls={"client": {"secretName": "a", "perPod": True}})).fail_closed
    config = settings(render(tls=TLS))
    assert config.fail_closed
    assert config.client_crl_file == "/tls/client/raftkv-0/crl.pem"
    assert config.peer_crl_file == "/tls/peer/raftkv-0/crl.pem"


def test_the_chart_passes_lint_with_the_values_of_the_guide() -> None:
    blocks = re.findall(r"^```yaml\n(.*?)^```$", GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    values = yaml.safe_load("".join(blocks))
    assert {"image", "tls", "backup", "extraEnv"} <= set(values)
    done = helm("lint", "--strict", "--kube-version=1.34.3", values=values)
    assert done.returncode == 0, done.stdout


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """An API server whose namespace for the chart enforces the restricted Pod Security Standard."""
    with serve("raftkv", tmp_path_factory.mktemp("store"), flags=STORE_FLAGS) as endpoints:
        plane = ControlPlane(tmp_path_factory.mktemp("plane"), endpoints)
        with plane.api_server():
            labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
            namespace = {"kind": "Namespace", "metadata": {"name": NAMESPACE, "labels": labels}}
            account = {"kind": "ServiceAccount", "metadata": {"name": "default", "namespace": NAMESPACE}}
            objects = [{"apiVersion": "v1", **one} for one in (namespace, account)]
            plane.kubectl("create", "--filename=-", stdin=yaml.safe_dump_all(objects))
            yield plane


def refusal(plane: ControlPlane, *objects: Any) -> str:
    """Return the errors and warnings of a dry run on the server."""
    flags = ("--dry-run=server", "--validate=strict", "--filename=-")
    done = plane.attempt("create", *flags, stdin="\n".join(map(json.dumps, objects)))
    assert done.returncode == 0 or done.stderr
    return done.stderr


def first_pod(objects: list[Any]) -> Any:
    """Return a pod like those of the StatefulSet. Pod Security is enforced only on pods."""
    template = the("StatefulSet", objects)["spec"]["template"]
    volumes = [*template["spec"]["volumes"], {"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    metadata = {**template["metadata"], "name": "first", "namespace": NAMESPACE}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {**template["spec"], "volumes": volumes}}


@pytest.mark.parametrize(
    ("release", "values"),
    [("default", {}), ("n" * 53, EVERYTHING), ("true", {"maintenance": True})],
    ids=["defaults", "everything", "maintenance"],
)
def test_the_api_server_accepts_all_objects(plane: ControlPlane, release: str, values: dict[str, Any]) -> None:
    objects = render(release, **values)
    # For the pod of the Job, a violation of Pod Security would be a warning.
    assert refusal(plane, *objects, first_pod(objects)) == ""


def test_the_api_server_would_refuse_a_misspelled_field_and_root(plane: ControlPlane) -> None:
    objects = render("wrong")
    pod = first_pod(objects)
    pod["spec"]["securityContext"]["runAsUser"] = 0
    the("PodDisruptionBudget", objects)["spec"]["maxUnavailible"] = 1
    errors = refusal(plane, *objects, pod)
    assert 'unknown field "spec.maxUnavailible"' in errors
    assert 'violates PodSecurity "restricted' in errors


def test_the_operators_definitions_accept_the_monitoring_objects(plane: ControlPlane) -> None:
    source = module("github.com/prometheus-operator/prometheus-operator", "v0.85.0") / "example/prometheus-operator-crd"
    files = [
        f"--filename={source}/monitoring.coreos.com_{kind}.yaml" for kind in ("servicemonitors", "prometheusrules")
    ]
    plane.kubectl("create", *files)
    objects = [one for one in render("watched", monitoring=MONITORING) if "coreos.com" in one["apiVersion"]]
    assert len(objects) == 2
    until(lambda: "no matches for kind" not in refusal(plane, *objects), "the kinds are served", START_SECONDS, pause=1)
    assert refusal(plane, *objects) == ""
    the("PrometheusRule", objects)["spec"]["groups"][0]["rules"][0]["for"] = "a minute"
    assert "rules[0].for" in refusal(plane, *objects)


UNCHECKED = "--disable-openapi-validation"
"""Helm would parse the server's whole schema in each call. `refusal` validates the objects."""


class Kept:
    """A release whose hooks never run, and whose status the test sets in place of a controller."""

    def __init__(self, plane: ControlPlane, release: str) -> None:
        self._plane, self._release = plane, release

    def attempt(self, *command: str, **values: Any) -> str:
        """Install or upgrade, and return the error."""
        done = helm(*command, self._release, "--no-hooks", UNCHECKED, values=values, variables=self._plane.variables)
        return done.stderr if done.returncode else ""

    def hooks(self, **values: Any) -> dict[str, str]:
        """Return the commands that would run before an upgrade, by the last word of their Job's name."""
        flags = "--dry-run=server", "--output=json", UNCHECKED
        done = helm("upgrade", self._release, *flags, values=values, variables=self._plane.variables)
        assert done.returncode == 0, done.stderr
        jobs = [
            yaml.safe_load(one["manifest"])
            for one in json.loads(done.stdout)["hooks"]
            if "pre-upgrade" in one["events"]
        ]
        commands = [" ".join(job["spec"]["template"]["spec"]["containers"][0]["command"]) for job in jobs]
        return {job["metadata"]["name"].rpartition("-")[2]: one for job, one in zip(jobs, commands, strict=True)}

    def set_status(self, replicas: int, updated: int) -> None:
        """Report that all pods are ready, and how many have the current template."""
        status = {"status": {"replicas": replicas, "readyReplicas": replicas, "updatedReplicas": updated}}
        flags = (f"--namespace={NAMESPACE}", "--subresource=status", "--type=merge", f"--patch={json.dumps(status)}")
        self._plane.kubectl("patch", f"statefulset/{self._release}-raftkv", *flags)

    def uninstall(self) -> None:
        """Run `helm uninstall`."""
        command = [str(HELM), "uninstall", self._release, f"--namespace={NAMESPACE}"]
        subprocess.run(command, env=self._plane.variables, capture_output=True, timeout=START_SECONDS, check=True)


def test_changes_that_the_volumes_cannot_follow_are_refused_also_after_an_uninstall(plane: ControlPlane) -> None:
    kept, tls = Kept(plane, "kept"), {"peer": {"secretName": "a"}}
    prepared = {"peer": {"secretName": "a", "prepareOnly": True}}
    assert kept.attempt("install") == ""
    assert "only a running cluster" in kept.attempt("upgrade", members=5)
    kept.set_status(3, updated=2)
    assert "the last rollout has not finished" in kept.attempt("upgrade")
    kept.set_status(3, updated=3)
    assert "prepareOnly=true" in kept.attempt("upgrade", tls=tls)
    assert "one at a time" in kept.attempt("upgrade", members=5, tls=prepared)
    assert "Grow the volumes" in kept.attempt("upgrade", storage={"size": "20Gi"})
    assert "clusterDomain=cluster.local" in kept.attempt("upgrade", clusterDomain="example.internal")
    assert kept.attempt("upgrade", members=5) == ""

    kept.uninstall()
    assert "the kept volumes have members=5" in kept.attempt("install")
    assert "peer TLS off" in kept.attempt("install", members=5, tls=tls)
    assert kept.attempt("install", members=5) == ""


def test_secrets_with_a_ca_in_common_are_refused(plane: ControlPlane, tmp_path: Path) -> None:
    folder = prepare(tmp_path, "a=localhost") / "members/a"
    client, peer = ((folder / port / "ca.crt").read_text() for port in ("client", "peer"))
    for name, bundle in {"clients": client, "peers": peer, "both": peer + client}.items():
        plane.kubectl(
            "create", "secret", "generic", name, f"--namespace={NAMESPACE}", f"--from-literal=ca.crt={bundle}"
        )
    kept, tls = Kept(plane, "one-ca"), {"client": {"secretName": "clients"}}
    assert "have the same CA" in kept.attempt("install", tls=tls | {"peer": {"secretName": "both"}})
    assert kept.attempt("install", tls=tls | {"peer": {"secretName": "peers"}}) == ""


def test_the_override_skips_the_health_check_but_never_a_removal(plane: ControlPlane) -> None:
    kept = Kept(plane, "gated")
    assert kept.attempt("install", members=5) == ""
    assert set(kept.hooks(members=5)) == {"settings"}
    kept.set_status(5, updated=5)
    hooks = kept.hooks(members=3)
    assert set(hooks) == {"settings", "health", "remove"}
    assert re.findall(r"raftkv-(\d)\.", hooks["health"]) == ["2", "1", "0"]
    assert "--allow-unready=0" in hooks["health"]
    assert set(kept.hooks(members=5, skipHealthCheck=True)) == {"settings"}
    assert set(kept.hooks(members=3, skipHealthCheck=True)) == {"settings", "remove"}


def test_helm_records_the_cluster_after_the_job_and_keeps_the_record(plane: ControlPlane) -> None:
    def exists(name: str) -> bool:
        return bool(plane.kubectl("get", name, f"--namespace={NAMESPACE}", "--ignore-not-found"))

    job, record = "job/hooked-raftkv-wait", "configmap/hooked-raftkv-founded"
    with ThreadPoolExecutor(1) as pool:
        installing = pool.submit(helm, "install", "hooked", values={}, variables=plane.variables)
        until(lambda: installing.done() or exists(job), "the Job exists", START_SECONDS, pause=0.3)
        assert not installing.done(), installing.result().stderr
        assert not exists(record)
        # No controller runs here.
        now = "2026-01-01T00:00:00Z"
        conditions = [{"type": one, "status": "True"} for one in ("SuccessCriteriaMet", "Complete")]
        status = {"status": {"startTime": now, "completionTime": now, "succeeded": 1, "conditions": conditions}}
        flags = (f"--namespace={NAMESPACE}", "--subresource=status", "--type=merge", f"--patch={json.dumps(status)}")
        plane.kubectl("patch", job, *flags)
        assert installing.result().returncode == 0, installing.result().stderr
    assert exists(record)

    Kept(plane, "hooked").uninstall()
    assert exists(record)
    again = helm("install", "hooked", "--dry-run=server", UNCHECKED, values={}, variables=plane.variables)
    assert "continues an earlier cluster" in again.stdout
    assert "continues an earlier cluster" not in installing.result().stdout


@pytest.mark.soak
def test_the_controller_creates_all_pods_at_once_and_replaces_deleted_ones(plane: ControlPlane) -> None:
    """No pod ever becomes ready here, as in a cluster that has lost its quorum."""
    selected = (
        "pods",
        f"--namespace={NAMESPACE}",
        "--selector=app.kubernetes.io/name=raftkv,app.kubernetes.io/instance=raftkv",
    )

    def wait_for(*command: str) -> None:
        def commands() -> list[list[str]]:
            return [pod["spec"]["containers"][0]["command"] for pod in plane.get(*selected)["items"]]

        until(lambda: commands() == [list(command)] * 3, f"three pods run {command}", START_SECONDS, pause=1)

    with plane.controller_manager():
        assert helm("install", "raftkv", "--no-hooks", values={}, variables=plane.variables).returncode == 0
        wait_for("raftkv")
        for maintenance, command in ((True, ("sleep", "infinity")), (False, ("raftkv",))):
            done = helm(
                "upgrade", "raftkv", "--no-hooks", values={"maintenance": maintenance}, variables=plane.variables
            )
            assert done.returncode == 0, done.stderr
            plane.kubectl("delete", *selected)
            wait_for(*command)
