"""Follows docs/guides/repair.md under a control plane, and checks each result through the API."""

import json
import pty
import re
import subprocess
import sys
import time
from pathlib import Path

import pytest

from raftkv.backup.archive import format_time
from raftkv.client import Client
from raftkv.testing import until
from tests.support.builders.registry import check_objects
from tests.support.builders.sample_registry import create_application
from tests.support.paths import ROOT
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS
from tests.support.programs.raftctl import BOUND_SECONDS, environment
from tests.support.programs.servers import KINDS, serve

pytestmark = pytest.mark.soak

BLOCKS = {
    section.partition("\n")[0]: re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    for section in (ROOT / "docs" / "guides" / "repair.md").read_text().split("\n## ")
}
"""The commands of each section."""
(SAVE,) = BLOCKS["# Repair a Kubernetes cluster from its store"]
RESOURCES = "deployments,replicasets,pods,services,configmaps,secrets,serviceaccounts,persistentvolumeclaims,widgets"
OWNED = 140
"""Number of ConfigMaps that the Deployment owns. They need more than one transaction."""
PORT_REPAIR_SECONDS = 180
WIDGETS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"""
STORAGE = """
apiVersion: v1
kind: PersistentVolume
metadata: {name: NAME}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Retain
  hostPath: {path: /data}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {volumeName: NAME, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: custom}
"""


class Namespace:
    """A namespace with an application, and the shell of its administrator."""

    def __init__(self, plane: ControlPlane, name: str, directory: Path, endpoint: str) -> None:
        self.plane, self.name, self._directory, self._endpoint = plane, name, directory, endpoint

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        return self.plane.kubectl("--namespace", self.name, *arguments, stdin=stdin)

    def fill(self, port: int) -> None:
        self.plane.kubectl("create", "namespace", self.name)
        self.kubectl("create", "deployment", "web", "--image=web", "--replicas=2")
        self.kubectl("create", "service", "nodeport", "web", "--tcp=80", f"--node-port={port}")
        self.kubectl("create", "secret", "generic", "login", "--from-literal=user=ann")
        self.kubectl("create", "--filename=-", stdin=STORAGE.replace("NAME", self.name))
        self.own(self.plane.get("-n", self.name, "deployment/web")["metadata"]["uid"], *map(str, range(OWNED)))
        until(
            lambda: self.volume() == "Bound" and len(self.pods()) == 2,
            "the application is complete",
            START_SECONDS,
            pause=1,
        )

    def own(self, uid: str, *names: str) -> None:
        """Create ConfigMaps that the Deployment with this UID owns."""
        owners = [{"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid}]
        maps = [
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": n, "ownerReferences": owners}} for n in names
        ]
        self.kubectl("create", "--validate=false", "--filename=-", stdin="".join(map(json.dumps, maps)))

    def volume(self) -> str:
        return self.plane.get("persistentvolume", self.name)["status"]["phase"]

    def pods(self) -> set[str]:
        return set(self.kubectl("get", "pods", "--output=name").split())

    def objects(self) -> dict[str, tuple[object, ...]]:
        """Return the name and the contents of each object, by UID."""
        return {
            item["metadata"]["uid"]: (item["kind"], item["metadata"]["name"], item.get("spec"), item.get("data"))
            for item in self.plane.get("-n", self.name, RESOURCES)["items"]
        }

    def shell(self, commands: str, status: int = 0, **variables: str) -> list[str]:
        """Run commands on a terminal, answer their question with yes, and return the lines of their output."""
        program = self._directory / "raftctl"
        program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m raftctl "$@"\n')
        program.chmod(0o755)
        variables |= {"RAFTCTL_ENCRYPTION_CONFIG": str(self.plane.encryption)}
        variables |= self.plane.variables | {"PATH": f"{self._directory}:{self.plane.variables['PATH']}"}
        ours, theirs = pty.openpty()
        with open(ours, "wb", buffering=0) as keyboard, open(theirs, "rb") as terminal:
            keyboard.write(b"y\n")
            done = subprocess.run(
                ["sh", "-ec", commands],
                stdin=terminal,
                cwd=self._directory,
                env=environment(
                    NS=self.name, RAFTCTL_ENDPOINTS=self._endpoint, RAFTCTL_COMMAND_TIMEOUT="60s", **variables
                ),
                capture_output=True,
                text=True,
                timeout=BOUND_SECONDS,
                check=False,
            )
        assert done.returncode == status, done.stderr
        return done.stdout.splitlines()

    def check_controllers(self, before: dict[str, tuple[object, ...]]) -> None:
        """Check that the controllers work with the objects that came back, and delete none of them."""
        assert self.plane.get("namespace", self.name)["status"]["phase"] == "Active"
        pods = self.pods()
        self.own("00000000-0000-0000-0000-000000000000", "orphan")
        self.kubectl("wait", "--for=delete", "configmap/orphan", f"--timeout={START_SECONDS}s")
        until(lambda: self.volume() == "Bound", "the volume is bound again", START_SECONDS, pause=1)
        assert self.objects() == before
        self.kubectl("scale", "deployment/web", "--replicas=3")
        until(lambda: len(self.pods()) == 3, "there is a third pod", START_SECONDS, pause=1)
        assert self.pods() > pods


@pytest.mark.parametrize("kind", KINDS)
def test_the_repairs_of_single_objects(tmp_path: Path, kind: str) -> None:
    with serve(kind, tmp_path, flags=STORE_FLAGS) as endpoint, Client(endpoint, timeout=CALL_SECONDS) as client:
        plane = ControlPlane(tmp_path / "kubernetes", endpoint)
        shop, stage = (Namespace(plane, name, tmp_path, endpoint) for name in ("shop", "stage"))
        with plane.api_server(), plane.controller_manager():
            create_application(plane)
            shop.kubectl("create", "secret", "generic", "login", "--from-literal=user=ann")
            shop.shell(SAVE)
            printed = shop.shell(*BLOCKS["Read an object or a Secret"])
            assert (printed[1].split(), "  user: YW5u" in printed) == (["1", "/registry/secrets/shop/login"], True)

            readme = re.search(
                r"^```sh\n(kubectl delete secret.*?)^```$", (ROOT / "README.md").read_text(), re.M | re.S
            )
            (revert,), before = BLOCKS["Bring back a deleted object"], plane.get("-n", "shop", "secret/login")
            for commands in (readme[1], f"kubectl delete secret login -n shop\n{revert}"):
                shop.shell(commands)
                after = plane.get("-n", "shop", "secret/login")
                assert (after["data"], after["metadata"]["uid"]) == (before["data"], before["metadata"]["uid"])

            # A volume that is deleted while it is bound stays terminating.
            shop.kubectl("create", "--filename=-", stdin=STORAGE.replace("NAME", "shop").rpartition("---")[0])
            until(lambda: shop.volume() == "Bound", "the volume is bound", START_SECONDS, pause=1)
            plane.kubectl("delete", "persistentvolume", "shop", "--wait=false")
            shop.shell(revert.replace("secrets/shop/login", "persistentvolumes/shop"))
            assert "deletionTimestamp" not in plane.get("persistentvolume", "shop")["metadata"]

            for number in range(40):
                patch = json.dumps({"data": {"currency": str(number)}})
                shop.kubectl("patch", "configmap/settings", "-p", patch, f"--field-manager={'ab'[number % 2]}")
            printed = shop.shell(*BLOCKS["Find out what happened"])
            assert re.fullmatch(
                r" *41 .* /registry/configmaps/shop/settings +a \(20\), b \(20\), kubectl-create \(1\)", printed[1]
            )
            assert [line[:5] for line in re.findall(r", (by \w+ at .*)", "\n".join(printed))] == [
                "by b ",
                "by a ",
                "by b ",
            ]
            assert len(printed) < 60

            before = plane.get("-n", "shop", "deployment/web", "--show-managed-fields")["metadata"]
            until(lambda: len(shop.pods()) == 2, "there are two pods", START_SECONDS, pause=1)
            shop.shell(*BLOCKS["Edit an object"])
            shop.kubectl(
                "wait", "deployment/web", f"--for=jsonpath={{.status.observedGeneration}}={before['generation'] + 1}"
            )
            until(lambda: len(shop.pods()) == 3, "there is a third pod", START_SECONDS, pause=1)

            pods = shop.pods()
            plane.kubectl("create", "namespace", "stage")
            shop.shell(*BLOCKS["Copy an object to another namespace or cluster"])
            until(lambda: len(stage.pods()) == 3, "the copy has pods", START_SECONDS, pause=1)
            stage.kubectl("delete", "deployment/web", "--cascade=foreground")
            assert shop.pods() == pods
            check_objects("--endpoints", endpoint)

        doctor, revert = BLOCKS["Find the value that stops the API server"]
        intact = client.get("/registry/configmaps/shop/settings")
        client.put(intact.key, intact.value[:-20])
        assert f"  - {intact.key}: it is a damaged Kubernetes object" in shop.shell(doctor, status=7)
        shop.shell(revert, REV=str(intact.revision))
        shop.shell(doctor)
        with plane.api_server():
            assert shop.kubectl("get", "configmaps", "-o=jsonpath={..currency}") == "39"


@pytest.mark.parametrize("kind", KINDS)
def test_a_deleted_namespace_comes_back(tmp_path: Path, kind: str) -> None:
    wait, from_history, from_archive, check = BLOCKS["Bring back a deleted namespace"]
    url = f"file://{tmp_path}/archive"
    backup = ("--backup-url", url) if kind == "raftkv" else ()
    with (
        serve(kind, tmp_path, flags=(*STORE_FLAGS, *backup)) as endpoint,
        Client(endpoint, timeout=CALL_SECONDS) as client,
    ):
        plane = ControlPlane(tmp_path / "kubernetes", endpoint)
        shop, neighbour = (Namespace(plane, name, tmp_path, endpoint) for name in ("shop", "shop2"))

        def is_compacted() -> bool:
            item = client.get("compact_rev_key")
            return item is not None and int(item.value) > 1

        with plane.api_server("--etcd-compaction-interval=1s"):
            plane.kubectl("create", "--filename=-", stdin=WIDGETS)
            until(lambda: plane.attempt("get", "widgets").returncode == 0, "widgets are served", START_SECONDS, pause=1)
            until(is_compacted, "the API server has compacted the history", START_SECONDS, pause=1)

        with plane.api_server():
            with plane.controller_manager():
                shop.fill(30080)
                neighbour.fill(30081)
                before = shop.objects()
                plane.kubectl("delete", "namespace", "shop", "--wait=false")
                shop.shell(SAVE)
                shop.shell(wait)
                until(lambda: shop.volume() == "Released", "the volume is released", START_SECONDS, pause=1)
                assert shop.objects() == {}
                neighbour.kubectl("delete", "secret", "login")
                others = neighbour.objects()
            client.admin.compact(client.range("none").revision)

            printed = shop.shell(from_history)
            print(*printed[-3:], sep="\n")
            assert printed[-2].startswith("This needs 2 transactions")
            assert any(line.startswith("skipped /registry/events/shop/") for line in printed)
            assert shop.shell(check) == []
            assert (shop.objects(), neighbour.objects()) == (before, others)

            with plane.controller_manager():
                shop.check_controllers(before)
                check_objects("--endpoints", endpoint, "--encryption-config", str(plane.encryption))
                if kind == "etcd":
                    return

                # The second deletion is undone from the archive, after another Service has taken the address and port.
                time_before = format_time(time.time_ns() // 1000)
                address = plane.get("-n", neighbour.name, "service/web")["spec"]["clusterIP"]
                plane.kubectl("delete", "namespace", neighbour.name, "--wait=false")
                neighbour.shell(wait)
            rival = {"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": 30081}]}
            service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "rival"}, "spec": rival}
            plane.kubectl("create", "--filename=-", stdin=json.dumps(service))
            print(*neighbour.shell(from_archive, BACKUP_URL=url, BEFORE=time_before)[-3:], sep="\n")
            assert neighbour.shell(check) == [address, "30081"]
            plane.kubectl("delete", "service", "rival")
            with plane.controller_manager():
                neighbour.check_controllers(others)

            def ports_are_reserved() -> bool:
                create = ("create", "service", "nodeport", "rival", "--tcp=80", "--dry-run=server")
                attempts = (plane.attempt(*create, f"--node-port={port}") for port in (30080, 30081))
                return all("already allocated" in attempt.stderr for attempt in attempts)

            until(ports_are_reserved, "the node ports are reserved again", PORT_REPAIR_SECONDS + CALL_SECONDS, pause=5)
