"""Follows docs/kubernetes.md#repair-from-the-store on a store with two tenants, after an upgrade and a key rotation.

After each task, the API server is started anew, because a running one hides unreadable values behind its caches.

Guarantees: runs-kubernetes.
"""

import contextlib
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftctl.kubernetes.encryption import label, read_keyring
from raftkv.client import Client
from raftkv.testing import until
from tests.interop.kubernetes.kms_plugin import Plugin
from tests.interop.kubernetes.repair_guide import BLOCKS, SAVE, WIDGETS, Namespace
from tests.support.builders.registry import check_objects, provider, write_configuration
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS
from tests.support.programs.servers import KINDS, serve

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

OLD_RELEASE = "1.24.3"
TENANTS = ("shop", "stage")
PLAIN = provider("identity")
LOGIN, PORTS = "/registry/secrets/shop/login", "/registry/ranges/servicenodeports"
DOCTOR, REVERT_DAMAGED = BLOCKS["Find the value that stops the API server"]
WAIT, REVERT_NAMESPACE, *_ = BLOCKS["Bring back a deleted namespace"]
TENANT = """
{apiVersion: v1, kind: Namespace, metadata: {name: NAME}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {tenant: NAME}}
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {minAvailable: 1}}
---
{apiVersion: example.com/v1, kind: Widget, metadata: {name: custom}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: of-NAME}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  nfs: {server: nfs, path: /NAME}
  claimRef: {namespace: NAME, name: data}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
"""
OWNERS = {
    "uninstalled": {"apiVersion": "example.org/v1", "kind": "Gadget"},
    "unserved": {"apiVersion": "example.com/v2", "kind": "Widget"},
    "retired": {"apiVersion": "extensions/v1beta1", "kind": "Deployment"},
}
"""Owners that the garbage collector cannot look up, by the name of their ConfigMap."""


class Aged:
    """A store, its control plane, and the shell of the tenant shop."""

    def __init__(self, directory: Path, endpoint: str, client: Client) -> None:
        self.endpoint, self.client = endpoint, client
        self.plane = ControlPlane(directory / "kubernetes", endpoint)
        self.shop = Namespace(self.plane, "shop", directory, endpoint)
        self.shell = self.shop.shell
        self.configure(PLAIN, resource="secrets")
        with self.plane.api_server(version=OLD_RELEASE):
            self.kubectl("create --validate=false -f -", WIDGETS)
            self.wait_for_widgets()
            for name in TENANTS:
                self.kubectl(f"-n {name} create --validate=false -f -", TENANT.replace("NAME", name))
                self.kubectl(f"-n {name} create deployment web --image=web --replicas=2")
            for name, owner in OWNERS.items():
                metadata = {"name": name, "ownerReferences": [owner | {"name": "gone", "uid": name}]}
                owned = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata}
                self.kubectl("create --validate=false -f -", json.dumps(owned))

    def kubectl(self, line: str, stdin: str = "") -> str:
        return self.shop.kubectl(*line.split(), stdin=stdin)

    def configure(self, *providers: dict[str, Any], resource: str = "*.*") -> None:
        write_configuration(self.plane.encryption, *providers, resource=resource)

    def revision(self) -> str:
        return str(self.client.range("none").revision)

    def wait_for_widgets(self) -> None:
        until(lambda: self.plane.attempt("get", "widgets").returncode == 0, "it is served", START_SECONDS, pause=1)

    def wait_for_volumes(self) -> None:
        """Check that each tenant's claim gets its own volume."""
        for name in TENANTS:
            self.kubectl(f"-n {name} wait pvc/data --for=jsonpath={{.status.phase}}=Bound --timeout={START_SECONDS}s")
            assert self.kubectl(f"-n {name} get pvc/data -o jsonpath={{.spec.volumeName}}") == f"of-{name}"

    def upgrade(self, *providers: dict[str, Any]) -> None:
        """Encrypt everything from now on, bind the volumes, and add what needs encryption or a new kubectl."""
        self.configure(*providers)
        with self.restarted(), self.plane.controller_manager():
            self.wait_for_volumes()
            for name in TENANTS:
                self.kubectl(f"-n {name} create secret generic login --from-literal=user={name}")
                self.kubectl(f"-n {name} create configmap latin --from-literal=drink=caf\udce9")

    def check(self) -> None:
        check_objects("--endpoints", self.endpoint, "--encryption-config", str(self.plane.encryption))

    @contextlib.contextmanager
    def restarted(self, *, doctor: bool = True) -> Iterator[None]:
        """Start an API server, and check that it lists every resource and allocates a node port."""
        if doctor:
            self.check()
        with self.plane.api_server("--endpoint-reconciler-type=lease"):
            self.wait_for_widgets()
            self.kubectl("get --all-namespaces -o name " + ",".join(self.resources()))
            self.kubectl("-n default create service nodeport probe --tcp=80")
            self.kubectl("-n default delete service probe")
            yield

    def resources(self) -> list[str]:
        return sorted(set(self.kubectl("api-resources --verbs=list -o name").split()) - {"componentstatuses"})

    def rewrite(self, old: str) -> None:
        """Write every object again, so that no value keeps the encryption with the label `old`."""
        items = self.plane.get(",".join(self.resources()), "--all-namespaces")["items"]
        # Some objects refuse the update, such as Events in their newer API.
        self.plane.attempt("replace", "--validate=false", "-f", "-", stdin="".join(map(json.dumps, items)))
        assert [one.key for one in self.client.scan(prefix="/registry/") if label(one.value) == old] == []

    def delete_shop(self) -> set[str]:
        """Delete the namespace, and return the keys that it had, except for those of Events."""
        with self.plane.controller_manager():
            until(lambda: len(self.shop.pods()) >= 2, "there are pods", START_SECONDS, pause=1)
            keys = self.keys_of_shop()
            assert keys > {f"/registry/configmaps/shop/{name}" for name in OWNERS}
            self.kubectl("delete namespace shop --wait=false")
            self.shell(WAIT + SAVE)
        assert self.keys_of_shop() == set()
        return keys

    def keys_of_shop(self) -> set[str]:
        return {one.key for one in self.client.scan(prefix="/registry/") if "/shop/" in one.key and not one.lease}


@pytest.fixture(params=KINDS)
def aged(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Aged]:
    with (
        serve(request.param, tmp_path, flags=STORE_FLAGS) as endpoint,
        Client(endpoint, timeout=CALL_SECONDS) as client,
    ):
        yield Aged(tmp_path, endpoint, client)


def test_the_guide_with_local_keys(aged: Aged, tmp_path: Path) -> None:
    shell, kubectl, client = aged.shell, aged.kubectl, aged.client
    assert not any("does not know" in line for line in shell("raftctl get /registry/ --prefix -w yaml"))
    shell(*BLOCKS["Edit an object"])
    shell("raftctl get /registry/poddisruptionbudgets/shop/web -w manifest > old.yaml")
    assert "may not serve policy/v1beta1: pass this object through `kubectl convert -f -`" in aged.shop.errors
    aged.upgrade(provider("aescbc", "old"), PLAIN)
    aged.configure(provider("aescbc", "new", "old"), PLAIN)

    with aged.restarted():
        assert kubectl("get deployment web -o jsonpath={.spec.replicas}") == "3"
        assert "  drink: caf\ufffd" in shell("raftctl get /registry/configmaps/shop/latin -w yaml")
        shell("raftctl get /registry/configmaps/shop/latin -w yaml | raftctl put -f - --force", status=1)
        assert "not UTF-8" in aged.shop.errors
        kubectl("delete secret login")
        shell(*BLOCKS["Bring back a deleted object"])

    with aged.restarted():
        assert kubectl("get secret login -o jsonpath={.data.user}") == "c2hvcA=="
        kubectl("create namespace copy")
        shell("kubectl apply -n default -f old.yaml", status=1)
        shell("kubectl convert -f - < old.yaml | kubectl apply -n default -f -")
        shell(BLOCKS["Copy objects"][1])
        assert (
            len(kubectl("-n copy get deploy/web pdb/web cm/settings secret/login widget/custom -o name").split()) == 5
        )
        kubectl("-n copy delete pvc/data --wait=false")

    with aged.restarted():
        shell(SAVE)
        with aged.plane.controller_manager():
            for name in TENANTS:
                kubectl(f"-n {name} delete cm/settings pvc/data pv/of-{name}")
            selected = "--match '*/s*/settings' --match '*/s*/data' --match '*/of-*'"
            shell(f"raftctl get /registry/ --prefix {selected} --from history.db -w manifest | kubectl apply -f -")
            aged.wait_for_volumes()
        for name in TENANTS:
            assert kubectl(f"-n {name} get cm/settings -o jsonpath={{.data.tenant}}") == name

    with aged.restarted():
        keys = aged.delete_shop()
        shell(REVERT_NAMESPACE)
        assert aged.keys_of_shop() >= keys

    with aged.restarted():
        with aged.plane.controller_manager():
            aged.wait_for_volumes()
        kubectl("delete crd widgets.example.com")
        shell("raftctl revert /registry/example.com/widgets/ --prefix --deleted", status=128)
        assert "replace --deleted with --rev" in aged.shop.errors
        definition, objects = BLOCKS["Bring back a deleted definition"]
        deletions = re.findall(r"(\d+) +/registry/example.com/widgets/stage/custom", "\n".join(shell(definition)))
        # The objects of copy and shop were deleted just before.
        shell(objects, REV=str(int(deletions[-1]) - 3))

    with aged.restarted():
        kubectl("delete pv of-shop --wait=false")
        client.admin.compact(client.put("other", ""))
        shell("raftctl revert /registry/persistentvolumes/of-shop --deleted", status=1)
        shell(re.search("run `(.*)`", aged.shop.errors)[1])

    with aged.restarted():
        edit = "raftctl get /registry/example.com/widgets/shop/custom -w yaml | sed '1s/v./{}/' | raftctl put -f -"
        shell(edit.format("v0") + " --force")
        shell(DOCTOR, status=7)
        shell(edit.format("v1"), status=1)
        assert "put -f FILE --force" in aged.shop.errors
        shell(edit.format("v1") + " --force")

    with aged.restarted():
        assert len(kubectl("get widgets --all-namespaces -o name").split()) == 3
        assert "deletionTimestamp" not in kubectl("get pv of-shop -o json")

    # The old key and `identity` are retired too early.
    (tmp_path / "both.yaml").write_bytes(aged.plane.encryption.read_bytes())
    aged.configure(provider("aescbc", "new"))
    assert any("/registry/secrets/stage/login: " in line for line in shell(DOCTOR, status=7))
    (rotate,) = BLOCKS["Encrypt what a key rotation left behind"]
    shell(rotate)
    assert not any("/registry/secrets/" in line for line in shell(DOCTOR, status=7))
    shell(rotate.replace("/registry/secrets/", "/registry/"))
    with aged.restarted():
        pass

    shell("raftctl export /registry/ > all.jsonl; raftctl del /registry/ --prefix; raftctl import all.jsonl")
    with aged.restarted():
        assert kubectl("-n stage get secret login -o jsonpath={.data.user}") == "c3RhZ2U="

    intact, (cipher,) = client.get(PORTS), read_keyring(aged.plane.encryption).providers("secrets", "")
    client.put(PORTS, cipher.encrypt(PORTS.encode(), intact.value))
    assert any(f"{PORTS}: it is encrypted" in line for line in shell(DOCTOR, status=7))
    shell(REVERT_DAMAGED.replace("/registry/configmaps/shop/settings", PORTS), REV=str(intact.revision))
    with aged.restarted():
        assert client.get(PORTS).value.startswith(b"k8s\0")


def test_the_guide_with_kms(aged: Aged, tmp_path: Path) -> None:
    shell, kubectl, plugin = aged.shell, aged.kubectl, Plugin()
    plugin.rotate(b"first")
    with plugin.serving() as kms:
        aged.upgrade(provider("aescbc", "old"), PLAIN)
        shell("raftctl snapshot save local.db")
        write_configuration(tmp_path / "both.yaml", kms, provider("aescbc", "old"), PLAIN, resource="*.*")
        aged.configure(kms, provider("aescbc", "old"), PLAIN)
        with aged.restarted():
            aged.rewrite("aescbc v1 old")
            kubectl("delete secret login")
            aged.configure(kms, PLAIN)
            shell(f"RAFTCTL_ENCRYPTION_CONFIG=both.yaml raftctl revert {LOGIN} --from local.db", status=1)
            assert "aescbc v1 old, but no current value" in aged.shop.errors
            kubectl("create secret generic login --from-literal=user=shop")
            kubectl("delete secret login")
            shell(*BLOCKS["Bring back a deleted object"])

        with aged.restarted():
            before, keys = int(aged.revision()), aged.delete_shop()
            shell(REVERT_NAMESPACE, status=1)
            assert "replace --deleted with --match '/registry/*/shop/*' --rev" in aged.shop.errors
            history, revert = BLOCKS["Repair a cluster that uses KMS"]
            changes = re.findall(r"^\+\+\+ \S+\trevision (\d+)", "\n".join(shell(history)), re.MULTILINE)
            shell(revert, REV=str(min(one for one in map(int, changes) if one > before) - 1))
            assert aged.keys_of_shop() >= keys

        with aged.restarted():
            assert aged.plane.get("namespace", "shop")["status"]["phase"] == "Active"
            shell("raftctl snapshot save old.db")
            kubectl("delete secret login")

        plugin.rotate(b"second")
        with aged.restarted():
            assert any("kms v2 vault first" in line for line in shell(DOCTOR, status=6))
            aged.rewrite("kms v2 vault first")
        del plugin.keys[b"first"]

        with aged.restarted():
            revert = f"raftctl revert {LOGIN} --deleted --from old.db"
            for command in (revert, f"RAFTCTL_ENCRYPTION_CONFIG= {revert}"):
                shell(command, status=1)
                assert "kms v2 vault first, but no current value" in aged.shop.errors
            shell(f"{revert} --force")
            assert f"  - {LOGIN}: kms v2 vault first encrypts 1 value, including this one" in shell(DOCTOR, status=6)
            assert aged.plane.attempt("-n", "shop", "get", "secret", "login").returncode != 0
