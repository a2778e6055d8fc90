"""The repairs of docs/kubernetes.md, and a namespace in which to run them."""

import json
import pty
import re
import subprocess
import sys
from pathlib import Path

from raftkv.testing import until
from tests.support.paths import ROOT
from tests.support.programs.control_plane import ControlPlane
from tests.support.programs.processes import START_SECONDS
from tests.support.programs.raftctl import BOUND_SECONDS, environment

BLOCKS = {
    section.partition("\n")[0]: re.findall(r"^```sh\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    for section in re.split(r"\n###? ", (ROOT / "docs" / "kubernetes.md").read_text())
}
"""The commands of each section."""
(SAVE,) = BLOCKS["Repair from the store"]
RESOURCES = "deployments,replicasets,pods,services,configmaps,secrets,serviceaccounts,persistentvolumeclaims,widgets"
OWNED = 140
"""Number of ConfigMaps that the Deployment owns. They need more than one transaction."""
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
        self.errors = ""
        """Standard error of the last `shell`."""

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
        return str(self.plane.get("persistentvolume", self.name)["status"]["phase"])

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
        self.errors = done.stderr
        assert done.returncode == status, done.stderr + done.stdout[-2000:]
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
