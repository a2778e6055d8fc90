"""Runs the recipe "Undo `kubectl delete namespace`" of docs/guides/undo.md under an API server and a controller
manager."""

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
from tests.support.paths import ROOT
from tests.support.programs.control_plane import ControlPlane
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS
from tests.support.programs.raftctl import BOUND_SECONDS, environment
from tests.support.programs.servers import serve

pytestmark = pytest.mark.soak

SECTION = (
    (ROOT / "docs" / "guides" / "undo.md")
    .read_text()
    .split("\n## Undo `kubectl delete namespace`\n")[1]
    .split("\n## ")[0]
)
BLOCKS = re.findall(r"^```sh\n(.*?)^```$", SECTION, re.MULTILINE | re.DOTALL)
KINDS = "deployments,replicasets,pods,services,configmaps,secrets,serviceaccounts,persistentvolumeclaims,widgets"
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
            for item in self.plane.get("-n", self.name, KINDS)["items"]
        }

    def shell(self, commands: str, **variables: str) -> list[str]:
        """Run commands on a terminal, answer their question with yes, and return the lines of their output."""
        program = self._directory / "raftctl"
        program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m raftctl "$@"\n')
        program.chmod(0o755)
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
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    def check_controllers(self, before: dict[str, tuple[object, ...]]) -> None:
        """Check that the controllers work with the objects that came back, and delete none of them."""
        pods = self.pods()
        self.own("00000000-0000-0000-0000-000000000000", "orphan")
        self.kubectl("wait", "--for=delete", "configmap/orphan", f"--timeout={START_SECONDS}s")
        until(lambda: self.volume() == "Bound", "the volume is bound again", START_SECONDS, pause=1)
        assert self.objects() == before
        self.kubectl("scale", "deployment/web", "--replicas=3")
        until(lambda: len(self.pods()) == 3, "there is a third pod", START_SECONDS, pause=1)
        assert self.pods() > pods


def test_a_deleted_namespace_comes_back(tmp_path: Path) -> None:
    find, wait, from_history, from_archive, check = BLOCKS
    url = f"file://{tmp_path}/archive"
    with (
        serve("raftkv", tmp_path, flags=("--backup-url", url)) as endpoint,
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
                revision = shop.shell(find)[-1]
                shop.shell(wait)
                until(lambda: shop.volume() == "Released", "the volume is released", START_SECONDS, pause=1)
                assert shop.objects() == {}
                neighbour.kubectl("delete", "secret", "login")
                others = neighbour.objects()
            client.admin.compact(client.range("none").revision)

            printed = shop.shell(from_history, REV=revision)
            print(*printed[-3:], sep="\n")
            assert printed[-2].startswith("This needs 2 transactions")
            assert any(line.startswith("skipped /registry/events/shop/") for line in printed)
            assert shop.shell(check) == ["Active"]
            assert (shop.objects(), neighbour.objects()) == (before, others)

            with plane.controller_manager():
                shop.check_controllers(before)

                # The second deletion is undone from the archive, after another Service has taken the address and port.
                time_before = format_time(time.time_ns() // 1000)
                address = plane.get("-n", neighbour.name, "service/web")["spec"]["clusterIP"]
                plane.kubectl("delete", "namespace", neighbour.name, "--wait=false")
                neighbour.shell(wait)
            rival = {"type": "NodePort", "clusterIP": address, "ports": [{"port": 80, "nodePort": 30081}]}
            service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "rival"}, "spec": rival}
            plane.kubectl("create", "--filename=-", stdin=json.dumps(service))
            print(*neighbour.shell(from_archive, BACKUP_URL=url, BEFORE=time_before)[-3:], sep="\n")
            assert neighbour.shell(check) == ["Active", address, "30081"]
            plane.kubectl("delete", "service", "rival")
            with plane.controller_manager():
                neighbour.check_controllers(others)

            def ports_are_reserved() -> bool:
                create = ("create", "service", "nodeport", "rival", "--tcp=80", "--dry-run=server")
                attempts = (plane.attempt(*create, f"--node-port={port}") for port in (30080, 30081))
                return all("already allocated" in attempt.stderr for attempt in attempts)

            until(ports_are_reserved, "the node ports are reserved again", PORT_REPAIR_SECONDS + CALL_SECONDS, pause=5)
