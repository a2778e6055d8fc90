"""Records what a real control plane writes for Nodes, different Deployments and encrypted Secrets.

There are no kubelets, so this module reports the status of Nodes and Pods.
"""

import base64
import contextlib
import http.client
import json
import random
import tempfile
import time
from pathlib import Path
from typing import Any

from raftkv.client import Client
from raftkv.testing import until
from tests.support.certificates import trusting
from tests.support.load.errors import CheckFailed
from tests.support.programs.control_plane import STORE_FLAGS, TOKEN, ControlPlane
from tests.support.programs.servers import serve

NODES, DEPLOYMENTS, MAX_REPLICAS = 40, 127, 7
PATIENCE_SECONDS = 300.0
_WORDS = (
    *("account", "audit", "billing", "cache", "cart", "catalog", "checkout", "config", "export", "feed", "fraud"),
    *("gateway", "image", "index", "invoice", "ledger", "login", "mail", "media", "metrics", "order", "payment"),
    *("price", "profile", "queue", "rating", "report", "search", "session", "stock", "tax", "token", "upload"),
)
_NAMESPACE = "/api/v1/namespaces/default"
_END = "/registry/~"

type Json = dict[str, Any]


def record(file: Path) -> None:
    """Write all changes of `/registry` in order, as a JSON list of keys and values in base64. A deletion is empty."""
    with tempfile.TemporaryDirectory() as name, serve("etcd", Path(name), flags=STORE_FLAGS) as endpoint:
        plane = ControlPlane(Path(name, "kubernetes"), endpoint)
        rate = "--kube-api-qps=200"
        with (
            plane.api_server("--etcd-compaction-interval=0"),
            plane.controller_manager(rate, "--node-monitor-grace-period=1h"),
            plane.scheduler(rate),
            contextlib.closing(_Cluster(plane)) as cluster,
        ):
            cluster.deploy()
            cluster.run_pods()
        changes = []
        with Client(endpoint) as client:
            client.put(_END, b"")
            for event in client.watch(prefix="/registry/", start_revision=1):
                if event.key == _END:
                    break
                changes.append({"key": _base64(event.key.encode()), "value": _base64(event.value or b"")})
    file.parent.mkdir(parents=True, exist_ok=True)
    partial = file.with_suffix(".partial")
    partial.write_text(json.dumps(changes))
    partial.replace(file)


class _Cluster:
    """The users and the kubelets of one API server."""

    def __init__(self, plane: ControlPlane) -> None:
        cluster = json.loads(plane.config.read_text())["clusters"][0]["cluster"]
        address, context = cluster["server"].removeprefix("https://"), trusting(cluster["certificate-authority"])
        self._connection = http.client.HTTPSConnection(address, context=context, timeout=PATIENCE_SECONDS)
        self._rng = random.Random(1)
        self._replicas = 0

    def close(self) -> None:
        self._connection.close()

    def deploy(self) -> None:
        """Create the Nodes, and each Deployment with a Secret, a ConfigMap and a Service."""
        until(lambda: self._list("serviceaccounts"), "the controllers have started", PATIENCE_SECONDS, pause=0.5)
        rng = self._rng
        for number in range(NODES):
            self._send("POST", "/api/v1/nodes", self._node(number))
        for number in range(DEPLOYMENTS):
            name = f"{self._words()}-{number}"
            secrets = {self._words(): _base64(rng.randbytes(rng.choice((24, 64, 1200)))) for _ in range(3)}
            service = {"selector": {"app": name}, "ports": [{"port": rng.randrange(1024, 9999)}]}
            for kind, fields in (
                ("secrets", {"data": secrets}),
                ("configmaps", {"data": self._settings(30)}),
                ("services", {"spec": service}),
            ):
                self._send("POST", f"{_NAMESPACE}/{kind}", {"metadata": {"name": name}, **fields})
            self._send("POST", "/apis/apps/v1/namespaces/default/deployments", self._deployment(name))

    def run_pods(self) -> None:
        """Report that each Pod is starting, running, and then ready. A few Pods start at a time."""

        def scheduled() -> list[Json]:
            pods = [pod for pod in self._list("pods") if "nodeName" in pod["spec"]]
            return pods if len(pods) == self._replicas else []

        pods = until(scheduled, "all Pods are scheduled", PATIENCE_SECONDS, pause=3)
        self._rng.shuffle(pods)
        for first in range(0, len(pods), NODES):
            for step in range(3):
                for number, pod in enumerate(pods[first : first + NODES], first):
                    path = f"{_NAMESPACE}/pods/{pod['metadata']['name']}/status"
                    self._send("PATCH", path, {"status": _pod_status(pod, number, step)})

    def _node(self, number: int) -> Json:
        rng, name = self._rng, f"ip-10-0-{number}-{self._rng.randrange(250)}"
        resources = {"cpu": "64", "memory": f"{rng.randrange(250, 260) << 20}Ki", "pods": "110"}
        images = [
            {"names": [f"{self._image()}@sha256:{rng.randbytes(32).hex()}"], "sizeBytes": rng.randrange(1 << 30)}
            for _ in range(rng.randrange(10, 40))
        ]
        status = {
            "capacity": resources,
            "conditions": [{"type": "Ready", "status": "True", "lastHeartbeatTime": _now()}],
            "nodeInfo": {field: rng.randbytes(16).hex() for field in ("machineID", "systemUUID", "bootID")},
            "images": images,
        }
        labels = {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": f"zone-{number % 3}"}
        return {"metadata": {"name": name, "labels": labels}, "status": status}

    def _deployment(self, name: str) -> Json:
        rng = self._rng
        containers = [
            {
                "name": f"{self._words()}-{number}",
                "image": f"{self._image()}:{rng.randrange(9)}.{rng.randrange(40)}",
                "args": [f"--{flag}={value}" for flag, value in self._settings(5).items()],
                "env": [{"name": key.upper(), "value": value} for key, value in self._settings(12).items()],
                "envFrom": [{rng.choice(("secretRef", "configMapRef")): {"name": name}}],
                "resources": {"requests": {"cpu": f"{rng.randrange(10, 500)}m"}},
                rng.choice(("readinessProbe", "livenessProbe")): {"httpGet": {"path": f"/{self._words()}", "port": 80}},
            }
            for number in range(rng.choice((1, 1, 1, 2, 3)))
        ]
        metadata = {"labels": {"app": name, "team": rng.choice(_WORDS)}, "annotations": self._settings(4)}
        replicas = rng.randint(1, MAX_REPLICAS)
        self._replicas += replicas
        template = {"metadata": metadata, "spec": {"containers": containers}}
        spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
        return {"metadata": {"name": name}, "spec": spec}

    def _settings(self, most: int) -> dict[str, str]:
        rng = self._rng
        return {
            self._words(): rng.choice((str(rng.randrange(9999)), rng.randbytes(8).hex(), f"https://{self._words()}"))
            for _ in range(rng.randint(1, most))
        }

    def _image(self) -> str:
        return f"registry.example.com/{self._rng.choice(_WORDS)}/{self._words()}"

    def _words(self) -> str:
        return "-".join(self._rng.sample(_WORDS, 2))

    def _list(self, kind: str) -> list[Json]:
        items: list[Json] = json.loads(self._send("GET", f"{_NAMESPACE}/{kind}"))["items"]
        return items

    def _send(self, method: str, path: str, body: Json | None = None) -> bytes:
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
        self._connection.request(method, path, json.dumps(body).encode() if body else None, headers)
        response = self._connection.getresponse()
        text = response.read()
        if response.status >= 300:
            raise CheckFailed(f"{method} {path}: {response.status} {text.decode()}")
        return text


def _pod_status(pod: Json, number: int, step: int) -> Json:
    """Return the status of a Pod that is starting (step 0), running (1) or ready (2)."""
    ready = step == 2
    conditions = {"PodReadyToStartContainers": step > 0, "Initialized": True, "ContainersReady": ready, "Ready": ready}
    containers = []
    for container in pod["spec"]["containers"]:
        name, image = container["name"], container["image"]
        state: Json = {"state": {"waiting": {"reason": "ContainerCreating"}}}
        if step:
            state = {
                "state": {"running": {"startedAt": _now()}},
                "imageID": f"{image}@sha256:{random.Random(image).randbytes(32).hex()}",
                "containerID": f"containerd://{random.Random(f'{number}{name}').randbytes(32).hex()}",
            }
        containers.append({"name": name, "image": image, "ready": ready, **state})
    return {
        "phase": "Running" if step else "Pending",
        "podIP": f"10.244.{number // 250}.{number % 250 + 1}" if step else "",
        "conditions": [
            {"type": kind, "status": str(met), "lastTransitionTime": _now()} for kind, met in conditions.items()
        ],
        "containerStatuses": containers,
    }


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _now() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
