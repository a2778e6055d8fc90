"""Provisions and expands volumes. As a program, it takes a kubeconfig and a directory that all nodes share.

A volume is a directory, so its size is not enforced. Like a network disk, it can move between nodes. Its type is
`local`, because the kubelet ignores `fsGroup` for `hostPath`.
"""

import json
import subprocess
import sys
import traceback
from pathlib import Path
from typing import Any

from tests.support.programs.control_plane import Kubectl

STORAGE_CLASS: dict[str, Any] = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "standard", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "raftkv.test/directories",
    "allowVolumeExpansion": True,
}
_ANY_NODE = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}]}


def _provision(api: Kubectl, claim: Any, storage: Path) -> None:
    name = f"pvc-{claim['metadata']['uid']}"
    # Like a new ext4 file system.
    (storage / name / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
    spec = {
        "capacity": claim["spec"]["resources"]["requests"],
        "accessModes": claim["spec"]["accessModes"],
        "storageClassName": claim["spec"]["storageClassName"],
        "claimRef": {key: claim["metadata"][key] for key in ("namespace", "name", "uid")},
        "local": {"path": str(storage / name)},
        "nodeAffinity": {"required": _ANY_NODE},
    }
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
    api.kubectl("apply", "--server-side", "--validate=false", "--filename=-", stdin=json.dumps(volume))


def _expand(api: Kubectl, claim: Any) -> None:
    size = {"capacity": claim["spec"]["resources"]["requests"]}
    api.kubectl("patch", "pv", claim["spec"]["volumeName"], "--patch", json.dumps({"spec": size}))
    which = claim["metadata"]["name"], "--namespace", claim["metadata"]["namespace"]
    api.kubectl("patch", "pvc", *which, "--subresource=status", "--patch", json.dumps({"status": size}))


def _serve(api: Kubectl, storage: Path) -> None:
    """Handle all claims, and then their changes until the watch ends."""
    command = api.command("kubectl", "get", "pvc", "--all-namespaces", "--watch", '--output=jsonpath={@}{"\\n"}')
    with subprocess.Popen(command, env=api.variables, stdout=subprocess.PIPE) as watch:
        try:
            for claim in map(json.loads, watch.stdout or ()):
                spec, status = claim["spec"], claim["status"]
                if spec.get("storageClassName") != STORAGE_CLASS["metadata"]["name"]:
                    continue
                if "volumeName" not in spec:
                    _provision(api, claim, storage)
                elif status["phase"] == "Bound" and status["capacity"] != spec["resources"]["requests"]:
                    _expand(api, claim)
        finally:
            watch.kill()


if __name__ == "__main__":
    while True:
        try:
            _serve(Kubectl(Path(sys.argv[1])), Path(sys.argv[2]))
        except AssertionError:
            # A write may fail while the store has no leader. The next watch begins with all claims.
            traceback.print_exc()
