"""Records examples/registry.jsonl: the export of what a real API server and controller manager write to etcd.

Run `python -m tests.support.builders.sample_registry`, and then update the output in README.md and docs/tutorial.md.
"""

import tempfile
from pathlib import Path

from raftkv.testing import until
from tests.support.paths import ROOT
from tests.support.programs.control_plane import STORE_FLAGS, ControlPlane
from tests.support.programs.processes import START_SECONDS
from tests.support.programs.raftctl import LONG_TIMEOUTS, raftctl
from tests.support.programs.servers import serve

SAMPLE = ROOT / "examples" / "registry.jsonl"
PASSWORD = "not-a-real-password"
"""Content of the only Secret."""
_API_SERVER_FLAGS = (
    "--authorization-mode=RBAC",
    # Store the Secret as a default installation does.
    "--encryption-provider-config=",
    # The API server would otherwise write the name of the machine into a Lease.
    "--feature-gates=APIServerIdentity=false",
)


def create_application(plane: ControlPlane) -> None:
    """Create a Deployment with its Service, ConfigMap and Secret."""
    plane.kubectl("create", "namespace", "shop")
    for arguments in (
        ("deployment", "web", "--image=nginx:1.27", "--replicas=2"),
        ("service", "clusterip", "web", "--tcp=80"),
        ("configmap", "settings", "--from-literal=currency=EUR"),
        ("secret", "generic", "database", f"--from-literal=password={PASSWORD}"),
    ):
        plane.kubectl("create", "--namespace=shop", *arguments)


def record(directory: Path) -> bytes:
    """Return the export of a new cluster with one application and the pod default/nginx. It has no nodes."""
    with serve("etcd", directory, flags=STORE_FLAGS) as endpoint:
        plane = ControlPlane(directory / "kubernetes", endpoint)
        with plane.api_server(*_API_SERVER_FLAGS), plane.controller_manager():
            create_application(plane)

            def count(kind: str) -> int:
                return len(plane.get(kind, "--all-namespaces")["items"])

            # Five namespaces each get a service account and a ConfigMap. The application has three events.
            wanted = {"pods": 2, "events": 3, "serviceaccounts": 5, "configmaps": 7}
            until(
                lambda: all(count(kind) >= number for kind, number in wanted.items()),
                "the controllers have created their objects",
                START_SECONDS,
                pause=2,
            )
            plane.kubectl("run", "nginx", "--image=nginx:1.27")
        exported = raftctl("--endpoints", endpoint, *LONG_TIMEOUTS, "export", "/registry/")
    assert exported.status == 0, exported.stderr
    return exported.stdout


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        SAMPLE.write_bytes(record(Path(temporary)))
