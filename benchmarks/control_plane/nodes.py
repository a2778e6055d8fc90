"""The phase that starts a large cluster, whose kubelets are simulated by kwok."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.control_plane.members import Members, client_flags
from benchmarks.control_plane.rest_client import connection
from benchmarks.control_plane.workload import DEPLOYMENTS_PATH, Measuring, deployment
from raftkv.testing import until
from tests.support.load.errors import CheckFailed
from tests.support.programs.control_plane import ControlPlane
from tests.support.programs.go_programs import module, program

KWOK = "sigs.k8s.io/kwok", "v0.8.0"
STAGES = ("node/fast/node-initialize", "node/heartbeat-with-lease/node-heartbeat-with-lease", "pod/fast/pod-ready")
"""kwok's rules that make Nodes and Pods ready at once."""
PODS_PER_NODE, REPLICAS = 5, 100
UNTHROTTLED = ("--kube-api-qps=5000", "--kube-api-burst=10000")
"""By default, a controller sends at most 20 requests a second, and that limit would decide the result."""
PATIENCE_SECONDS = 1200.0
POLL_SECONDS = 0.5
NODES = "/api/v1/nodes"


def kwok() -> Path:
    """Return the program. Its first build takes minutes."""
    return program(*KWOK, "cmd/kwok")


def measure(members: Members, nodes: int, directory: Path, measuring: Measuring) -> None:
    """Measure from the creation of the first Node until all Pods are ready."""
    plane, pods = ControlPlane(directory, members.endpoints), nodes * PODS_PER_NODE
    log = directory / "kwok.log"
    with (
        plane.api_server(*client_flags()),
        # On a saturated machine, a Node may report late. kwok would never make its Pods ready again.
        plane.controller_manager(*UNTHROTTLED, "--node-monitor-grace-period=1h", "--node-startup-grace-period=1h"),
        plane.scheduler(*UNTHROTTLED),
        _kubelets(plane.config, log) as kubelets,
        # The polls share this connection with the writes, because the API server closes it after 90 idle seconds.
        connection(plane.config) as send,
    ):

        def get(path: str) -> Any:
            if kubelets.poll() is not None:
                raise CheckFailed(f"kwok has exited:\n{log.read_text()[-2000:]}")
            return json.loads(send("GET", path))

        def cached(path: str) -> Any:
            return get(f"{path}?resourceVersion=0")["items"]

        def is_schedulable(name: str) -> bool:
            # The controller manager removes a new Node's taint once it is ready.
            return "taints" not in get(f"{NODES}/{name}")["spec"]

        def ready() -> int:
            return sum(one["status"].get("readyReplicas", 0) for one in cached(DEPLOYMENTS_PATH))

        until(lambda: cached("/api/v1/serviceaccounts"), "the controllers have started", PATIENCE_SECONDS, POLL_SECONDS)
        names = [f"node-{number}" for number in range(nodes)]
        with measuring("nodes"):
            for name in names:
                send("POST", NODES, _node(name))
            # Polling the list of all Nodes would take CPU time from the cluster, and more from a slower one.
            for name in names:
                until(partial(is_schedulable, name), f"{name} is ready", PATIENCE_SECONDS, POLL_SECONDS)
            for first in range(0, pods, REPLICAS):
                send("POST", DEPLOYMENTS_PATH, deployment(f"app-{first}", min(REPLICAS, pods - first)))
            until(lambda: ready() == pods, "all Pods are ready", PATIENCE_SECONDS, POLL_SECONDS)


@contextlib.contextmanager
def _kubelets(config: Path, log: Path) -> Iterator[subprocess.Popen[bytes]]:
    stages = module(*KWOK) / "kustomize" / "stage"
    command = [
        *(str(kwok()), f"--kubeconfig={config}", *(f"--config={stages / stage}.yaml" for stage in STAGES)),
        *("--manage-all-nodes", "--cidr=10.128.0.0/12", "--node-lease-duration-seconds=40"),
    ]
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            yield process
        finally:
            process.kill()


def _node(name: str) -> dict[str, Any]:
    resources = {"cpu": "4", "memory": "16Gi", "pods": "110"}
    labels = {"kubernetes.io/hostname": name, "kubernetes.io/os": "linux"}
    return {"metadata": {"name": name, "labels": labels}, "status": {"capacity": resources, "allocatable": resources}}
