"""The phases of the workload, with a real API server, controller manager and scheduler."""

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from benchmarks.control_plane.members import Figures, Members, client_flags
from benchmarks.control_plane.rest_client import PATIENCE_SECONDS, connection
from raftkv.testing import until
from tests.support.load.errors import CheckFailed
from tests.support.programs.control_plane import ControlPlane

PHASES = ("rest", "rollout", "status")
REST_SECONDS = 15.0
DEPLOYMENTS, REPLICAS = 20, 15
PATCHES_PER_SECOND = 40
PATCHING_THREADS = 20
"""Number of clients that patch, as kubelets would. With a few, slow responses would reduce the rate."""
QUIET_WRITES = 3
"""Maximum writes per second of an idle control plane, in which the API server and two controllers renew a Lease."""
PODS = "/api/v1/namespaces/default/pods"
DEPLOYMENTS_PATH = "/apis/apps/v1/namespaces/default/deployments"

type Measuring = Callable[[str], contextlib.AbstractContextManager[Figures]]
"""Measures the phase with a name. The caller adds its own figures to the dictionary."""


class Workload:
    """A control plane that has started. `scale` is a factor for the duration of rest and the number of Deployments."""

    def __init__(self, plane: ControlPlane, members: Members, scale: float) -> None:
        self._config = plane.config
        self._members = members
        self._scale = scale
        self._pods: list[str] = []

    def run(self, phases: tuple[str, ...], measuring: Measuring) -> None:
        """Measure these phases. The rollout also runs if only the status updates are measured."""
        accounts = "/api/v1/namespaces/default/serviceaccounts"
        until(lambda: self._names(accounts), "the controllers have started", PATIENCE_SECONDS, pause=0.5)
        # The first request for the metrics makes the API server open further connections.
        self._write_times()
        self._settle()
        for name, phase in zip(PHASES, (self._rest, self._rollout, self._status), strict=True):
            if name in phases:
                seconds, count = self._write_times()
                with measuring(name) as figures:
                    phase()
                later_seconds, later_count = self._write_times()
                if not later_count:
                    raise CheckFailed("the API server's metrics have no etcd_request_duration_seconds for writes")
                figures["latency_ms"] = 1000 * (later_seconds - seconds) / max(later_count - count, 1)
            elif name == "rollout" and "status" in phases:
                phase()

    def _rest(self) -> None:
        time.sleep(REST_SECONDS * self._scale)

    def _rollout(self) -> None:
        deployments = max(1, round(DEPLOYMENTS * self._scale))
        with connection(self._config) as send:
            for number in range(deployments):
                send("POST", DEPLOYMENTS_PATH, deployment(f"app-{number}"))

        def pods() -> list[str]:
            self._settle()
            names = self._names(PODS)
            return names if len(names) == deployments * REPLICAS else []

        self._pods = until(pods, "all Pods exist", PATIENCE_SECONDS)

    def _status(self) -> None:
        patches = list(enumerate((pod, ready) for ready in (False, True) for pod in self._pods))
        begin = time.monotonic()

        def patch(thread: int) -> None:
            with connection(self._config) as send:
                for number, (pod, ready) in patches[thread::PATCHING_THREADS]:
                    time.sleep(max(0.0, begin + number / PATCHES_PER_SECOND - time.monotonic()))
                    send("PATCH", f"{PODS}/{pod}/status", _pod_status(number % len(self._pods), ready=ready))

        with ThreadPoolExecutor(PATCHING_THREADS) as threads:
            list(threads.map(patch, range(PATCHING_THREADS)))

    def _settle(self) -> None:
        """Wait until the controllers have only renewed their Lease objects for a second."""

        def is_quiet() -> bool:
            before = self._members.revision()
            time.sleep(1)
            return self._members.revision() - before <= QUIET_WRITES

        until(is_quiet, "the controllers are idle", PATIENCE_SECONDS, pause=0)

    def _names(self, path: str) -> list[str]:
        """Return the names of the objects in the API server's cache, which costs the members nothing."""
        with connection(self._config) as send:
            return [item["metadata"]["name"] for item in json.loads(send("GET", f"{path}?resourceVersion=0"))["items"]]

    def _write_times(self) -> tuple[float, float]:
        """Return the total seconds and the number of the API server's writes so far."""
        with connection(self._config) as send:
            metrics = send("GET", "/metrics")
        pattern = r'^etcd_request_duration_seconds_%s\{.*operation="(?:create|update)".*\} (\S+)$'
        seconds, count = (sum(map(float, re.findall(pattern % part, metrics, re.M))) for part in ("sum", "count"))
        return seconds, count


@contextlib.contextmanager
def running(members: Members, endpoints: str, directory: Path, scale: float) -> Iterator[Workload]:
    """Run a control plane that stores its objects at `endpoints`: those of the members, or a proxy for them."""
    plane = ControlPlane(directory, endpoints)
    with (
        plane.api_server(*client_flags()),
        plane.controller_manager("--leader-elect=true"),
        plane.scheduler("--leader-elect=true"),
    ):
        yield Workload(plane, members, scale)


def deployment(name: str, replicas: int = REPLICAS) -> dict[str, Any]:
    """Return a Deployment whose Pods have a probe and eight variables."""
    container = {
        "name": "app",
        "image": f"registry.example.com/shop/{name}:1.4.2",
        "ports": [{"containerPort": 8080}],
        "env": [{"name": f"SETTING_{number}", "value": f"value-{number}-of-{name}"} for number in range(8)],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}},
    }
    template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [container]}}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def _pod_status(number: int, *, ready: bool) -> dict[str, Any]:
    """Return the patch with which a kubelet reports that a Pod runs, and later that it is ready."""
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    conditions = {"Initialized": True, "ContainersReady": ready, "Ready": ready}
    container = {"name": "app", "image": "app:1.4.2", "ready": ready, "state": {"running": {"startedAt": now}}}
    status = {
        "phase": "Running",
        "podIP": f"10.244.{number // 250}.{number % 250 + 1}",
        "conditions": [
            {"type": kind, "status": str(met), "lastTransitionTime": now} for kind, met in conditions.items()
        ],
        "containerStatuses": [container],
    }
    return {"status": status}
