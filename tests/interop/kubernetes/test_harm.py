"""What raftctl refuses to write does harm if it is forced, and what it writes or prints suits a real API server.

Guarantees: runs-kubernetes.
"""

import contextlib
import json
import re
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from raftctl.kubernetes.encryption import label
from raftkv.client import Client
from raftkv.testing import until
from tests.support.builders.registry import check_objects, provider, write_configuration
from tests.support.programs import zygote
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, Result
from tests.support.programs.servers import KINDS, serve

pytestmark = [pytest.mark.soak, pytest.mark.timeout(900)]

DEFINITION = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: NAMEs.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: NAMEs, kind: NAME}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    additionalPrinterColumns: [{name: Size, type: integer, jsonPath: .size}]
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
"""
CLAIM = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""
VOLUME = """
apiVersion: v1
kind: PersistentVolume
metadata: {name: NAME}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}}
"""


class Cluster:
    """A control plane, and raftctl for its store."""

    def __init__(self, endpoint: str, client: Client, plane: ControlPlane) -> None:
        self.endpoint, self.client, self.plane = endpoint, client, plane
        self.namespace = "default"

    def kubectl(self, line: str, stdin: str = "") -> str:
        return self.plane.kubectl("-n", self.namespace, *line.split(), stdin=stdin)

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        return self.plane.attempt("-n", self.namespace, *line.split())

    def use(self, namespace: str) -> None:
        self.plane.kubectl("create", "namespace", namespace)
        self.namespace = namespace

    def define(self, name: str) -> None:
        self.kubectl("create -f -", DEFINITION.replace("NAME", name))
        until(lambda: self.attempt(f"get {name}s").returncode == 0, "it is served", START_SECONDS, pause=1)
        metadata = {"name": "a", "labels": {"app": "web", "tier": "one"}}
        self.kubectl("create -f -", json.dumps({"apiVersion": "example.com/v1", "kind": name, "metadata": metadata}))

    def raftctl(self, line: str, stdin: bytes = b"") -> Result:
        return zygote.raftctl("--endpoints", self.endpoint, *LONG_TIMEOUTS, *line.split(), stdin=stdin)

    def output(self, line: str, stdin: bytes = b"") -> bytes:
        done = self.raftctl(line, stdin)
        assert done.status == 0, done.stderr
        return done.stdout

    def force(self, line: str, reason: str, stdin: bytes = b"") -> str:
        """Check that a command is refused for a reason, and then force it. Return the refusal."""
        refused = self.raftctl(line, stdin)
        assert (refused.status, reason in refused.stderr) == (1, True), refused.stderr
        self.output(f"{line} --force", stdin)
        return refused.stderr

    def revision(self) -> int:
        return self.client.range("none").revision

    def names(self, resource: str) -> set[str]:
        return set(self.kubectl(f"get {resource} -o name").split())

    def wait_until_gone(self, name: str) -> None:
        self.kubectl(f"wait --for=delete {name} --timeout={START_SECONDS}s")

    def wait_until_lists_fail(self, resource: str, error: str) -> None:
        def fails() -> bool:
            return bool(re.search(error, self.attempt(f"get {resource} --request-timeout=10s").stderr))

        until(fails, "lists fail", START_SECONDS, pause=1)


@contextlib.contextmanager
def stored_in(kind: str, directory: Path) -> Iterator[Cluster]:
    with serve(kind, directory, flags=STORE_FLAGS) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        yield Cluster(endpoint, client, ControlPlane(directory / "kubernetes", endpoint))


@pytest.fixture(scope="module", params=KINDS)
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with stored_in(request.param, tmp_path_factory.mktemp("cluster")) as made, made.plane.api_server():
        made.define("widget")
        with made.plane.controller_manager():
            yield made


@pytest.fixture
def cluster(running: Cluster) -> Cluster:
    """The cluster, with a namespace for this test."""
    running.use(f"test{running.revision()}")
    return running


def test_deleting_a_copy_deletes_the_dependents_of_the_original(cluster: Cluster) -> None:
    original = cluster.namespace
    cluster.kubectl("create deployment web --image=web --replicas=3")
    until(lambda: len(cluster.names("pods")) == 3, "there are pods", START_SECONDS, pause=1)
    pods, export = cluster.names("pods"), cluster.output(f"export /registry/deployments/{original}/")
    cluster.use(f"{original}-copy")
    cluster.force(f"import --dest-prefix /registry/deployments/{cluster.namespace}/", "must end in", export)
    cluster.kubectl("delete deployment web --wait=false")
    cluster.namespace = original
    until(lambda: not pods & cluster.names("pods"), "the pods are gone", START_SECONDS, pause=1)


def test_a_label_of_a_wrong_type_drops_all_labels(cluster: Cluster) -> None:
    cluster.define("label")
    text = cluster.output(f"get /registry/example.com/labels/{cluster.namespace}/a -w yaml")
    cluster.force("put -f -", "is not a string", text.replace(b"tier: one", b"tier: 2"))
    assert "labels" not in json.loads(cluster.kubectl("get labels.example.com a -o json"))["metadata"]


@pytest.mark.parametrize(("resource", "damage"), [("role", lambda value: value[:-20]), ("quota", lambda _: b"text")])
def test_a_damaged_value_stops_lists(cluster: Cluster, resource: str, damage: Callable[[bytes], bytes]) -> None:
    cluster.kubectl(f"create {resource} a" + " --verb=get --resource=pods" * (resource == "role"))
    key = f"/registry/{'roles' if resource == 'role' else 'resourcequotas'}/{cluster.namespace}/a"
    intact = cluster.client.get(key).value
    then = cluster.client.put(key, damage(intact))
    cluster.client.put(key, intact)
    cluster.force(f"revert {key} --rev {then} -y", "it is ")
    cluster.wait_until_lists_fail(resource, "Error from server")
    cluster.client.delete(key)


def test_a_version_that_the_definition_lacks_stops_lists(cluster: Cluster) -> None:
    cluster.define("version")
    key = f"/registry/example.com/versions/{cluster.namespace}/a"
    lines = cluster.output(f"export {key}").replace(b"example.com/v1", b"example.com/v0")
    cluster.force("import --overwrite", "has no version v0", re.sub(rb',"sha256":"\w+"', b"", lines))
    cluster.wait_until_lists_fail("versions.example.com", "Error from server")
    cluster.client.delete(key)


def test_a_terminating_object_vanishes_again(cluster: Cluster) -> None:
    key = f"/registry/persistentvolumeclaims/{cluster.namespace}/data"
    cluster.kubectl("create -f -", CLAIM)
    cluster.kubectl("delete pvc data")
    deleted = json.loads(cluster.output(f"history {key} --summary -w json"))["deleted_at"]
    cluster.force(f"revert {key} --rev {deleted - 1} -y", "has a deletionTimestamp")
    cluster.wait_until_gone("pvc/data")
    cluster.output(f"revert {key} --deleted -y")
    assert "deletionTimestamp" not in cluster.kubectl("get pvc data -o json")
    # It would take a volume of a later test.
    cluster.kubectl("delete pvc data")


def test_an_object_without_its_owner_vanishes_again(cluster: Cluster) -> None:
    owner = json.loads(cluster.kubectl("create configmap owner -o json"))["metadata"]
    owners = [{"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner["uid"]}]
    owned = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "owned", "ownerReferences": owners}}
    cluster.kubectl("create -f -", json.dumps(owned))
    cluster.kubectl("delete configmap owner")
    cluster.wait_until_gone("configmap/owned")
    cluster.force(f"revert /registry/configmaps/{cluster.namespace}/owned --deleted -y", "its owner is gone")
    cluster.wait_until_gone("configmap/owned")


def test_an_object_without_its_namespace_cannot_be_changed(cluster: Cluster) -> None:
    cluster.kubectl("create configmap a")
    cluster.kubectl(f"delete namespace {cluster.namespace}")
    cluster.force(f"revert /registry/configmaps/{cluster.namespace}/a --deleted -y", "does not exist")
    assert f'namespaces "{cluster.namespace}" not found' in cluster.attempt("label configmap a b=c").stderr


@pytest.mark.parametrize("resource", ["configmap", "namespace"])
def test_without_its_last_finalizer_an_object_stays_until_the_printed_command(cluster: Cluster, resource: str) -> None:
    metadata = {"name": "a", "finalizers": ["example.com/hold"]}
    cluster.kubectl("create -f -", json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}))
    name = "a" if resource == "configmap" else cluster.namespace
    key = f"/registry/{resource}s/{cluster.namespace}" + "/a" * (resource == "configmap")
    cluster.kubectl(f"delete {resource} {name} --wait=false")
    if resource == "namespace":
        cluster.kubectl(f"wait namespace/{name} --for=condition=NamespaceFinalizersRemaining --timeout=60s")
    text = cluster.output(f"get {key} -w yaml")
    edited = re.sub(rb"  finalizers:\n  - .*\n", b"", text)
    if resource == "configmap":
        refusal = cluster.force("put -f -", "last finalizer", edited)
        assert cluster.attempt(f"wait --for=delete {resource}/{name} --timeout=10s").returncode != 0
        cluster.output(
            "put -f -",
            re.sub(rb"(?m)^  name: a$", b"  name: a\n  finalizers: [a/b]", cluster.output(f"get {key} -w yaml")),
        )
    else:
        refusal = cluster.raftctl("put -f -", edited).stderr
    subprocess.run(re.search("Run: (.*)", refusal)[1], shell=True, env=cluster.plane.variables, check=True, timeout=60)
    cluster.wait_until_gone(f"{resource}/{name}")


@pytest.mark.parametrize("side", ["", "--server-side"])
def test_manifests_can_be_applied_in_another_namespace(cluster: Cluster, side: str) -> None:
    original, config = cluster.namespace, f"--encryption-config {cluster.plane.encryption}"
    for line in (
        "deployment web --image=web",
        "service nodeport web --tcp=80",
        "service clusterip headless --clusterip=None",
        "job once --image=web",
        "cronjob daily --image=web --schedule=@daily",
        "secret generic login --from-literal=user=ann",
        "configmap settings --from-literal=a=b",
    ):
        cluster.kubectl(f"create {line}")
    cluster.kubectl("create -f -", VOLUME.replace("NAME", original) + "---" + VOLUME.replace("NAME", f"{original}-2"))
    cluster.kubectl(
        "apply -f -", CLAIM + '---\n{"apiVersion": "example.com/v1", "kind": "widget", "metadata": {"name": "a"}}'
    )
    cluster.kubectl("wait pvc/data --for=jsonpath={.status.phase}=Bound")
    until(lambda: len(cluster.names("pods")) == 2, "there are pods", START_SECONDS, pause=1)
    cluster.kubectl("run alone --image=web")
    keys = [item.key for item in cluster.client.scan(prefix="/registry/") if f"/{original}/" in item.key]
    folders = sorted({key.rpartition("/")[0] for key in keys})
    printed = [cluster.raftctl(f"get {folder}/ --prefix -w manifest {config}") for folder in folders]
    skipped = "".join(done.stderr for done in printed)
    assert ("controlled by the Deployment web" in skipped, "this Event" in skipped) == (True, True)
    resources = "deployments,services,jobs,cronjobs,secrets,configmaps,pvc,widgets"
    names = cluster.names(resources)
    cluster.use(f"{original}-copy")
    cluster.kubectl(f"apply {side} -f -", "".join(done.stdout.decode() for done in printed))
    until(lambda: cluster.names(resources) == names, "all objects exist", START_SECONDS, pause=1)
    cluster.kubectl("wait pvc/data --for=jsonpath={.status.phase}=Bound")
    until(lambda: len(cluster.names("pods")) == 3, "the copies have pods", START_SECONDS, pause=1)
    assert cluster.kubectl("get secret login -o jsonpath={.data.user}") == "YW5u"


def test_the_manifest_of_a_definition_creates_the_same_definition(cluster: Cluster) -> None:
    cluster.define("moved")
    before = json.loads(cluster.kubectl("get crd moveds.example.com -o json"))["spec"]
    text = cluster.output("get /registry/apiextensions.k8s.io/customresourcedefinitions/moveds.example.com -w manifest")
    cluster.kubectl("delete crd moveds.example.com")
    assert json.loads(cluster.kubectl("apply --server-side -o json -f -", text.decode()))["spec"] == before


@pytest.mark.parametrize(
    ("kind", "cipher"), [("raftkv", "aescbc"), ("raftkv", "secretbox"), ("raftkv", "aesgcm"), ("etcd", "aesgcm")]
)
def test_a_secret_with_a_retired_key_stops_lists_unless_it_is_encrypted_anew(
    tmp_path: Path, kind: str, cipher: str
) -> None:
    with stored_in(kind, tmp_path) as cluster:
        plane, key = cluster.plane, "/registry/secrets/default/login"
        write_configuration(plane.encryption, provider(cipher, "old"))
        with plane.api_server():
            cluster.kubectl("create secret generic login --from-literal=user=ann")
            cluster.output(f"snapshot save {tmp_path}/saved.db")
            cluster.kubectl("delete secret login")
        write_configuration(plane.encryption, provider(cipher, "new"))
        both = f"--encryption-config {write_configuration(tmp_path / 'both', provider(cipher, 'new', 'old'))}"
        with plane.api_server():
            cluster.kubectl("create secret generic other")
            revert = f"revert {key} --from {tmp_path}/saved.db -y"
            cluster.output(f"{revert} {both}")
            assert cluster.kubectl("get secret login -o jsonpath={.data.user}") == "YW5u"
            cluster.output(f"put -f - {both}", cluster.output(f"get {key} -w yaml {both}").replace(b"YW5u", b"Ym9i"))
            assert cluster.kubectl("get secret login -o jsonpath={.data.user}") == "Ym9i"
            assert label(cluster.client.get(key).value) == f"{cipher} v1 new"
            check_objects("--endpoints", cluster.endpoint, "--encryption-config", str(plane.encryption))
            export = cluster.output("export /registry/")

            cluster.force(revert, f"encrypted with {cipher} v1 old")
            cluster.wait_until_lists_fail("secrets", "Error from server")
        if cipher == "aesgcm":
            cluster.force("import --dest-prefix /forced/", "must be encrypted anew", export)
            cluster.output(f"import --dest-prefix /moved/ {both}", export)
            with plane.api_server("--etcd-prefix=/moved"):
                assert cluster.kubectl("get secret login -o jsonpath={.data.user}") == "Ym9i"
                cluster.client.put(
                    "/moved/secrets/default/login", cluster.client.get("/forced/secrets/default/login").value
                )
                assert "authentication failed" in cluster.attempt("get secret login").stderr
