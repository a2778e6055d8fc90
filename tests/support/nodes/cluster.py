"""Builds the cluster, and gives each test a namespace in it.

The store, the control plane, CoreDNS and the registry run on the bridge between the nodes. Other programs that run
there reach pods and Services by their DNS names, like a pod does.
"""

import contextlib
import json
import subprocess
import sys
import uuid
from collections.abc import Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

from raftkv.testing import until
from tests.support.machines import Network, private_network
from tests.support.nodes import images
from tests.support.nodes.node import skip_unless_possible, start_node
from tests.support.nodes.store import ENDPOINTS, PYTHON, Store
from tests.support.nodes.volumes import STORAGE_CLASS
from tests.support.nodes.writer import Writer, writing
from tests.support.paths import PYTHONPATH, ROOT
from tests.support.programs.control_plane import SERVICES, ControlPlane, Kubectl, conda_forge

NODES = 3
SECONDS = 600
"""Timeout of everything that must succeed."""
_COREFILE = """
. {{
    bind {address}
    kubernetes cluster.local in-addr.arpa {{
        kubeconfig {config} test
        ttl 30
    }}
    cache 30
}}
"""


class _Shell(Kubectl):
    """Runs programs on the bridge as an administrator would, with kubectl, Helm and raftctl in PATH."""

    def __init__(self, config: Path, network: Network) -> None:
        super().__init__(config, network)
        self.network = network
        helm = conda_forge("helm-4.2.0", "kubernetes-helm=4.2.0") / "bin"
        self.variables["PATH"] = f"{helm}:{Path(sys.executable).parent}:{self.variables['PATH']}"
        self.variables |= {"HOME": str(config.parent), "PYTHONPATH": PYTHONPATH}

    def execute(self, *arguments: str | Path, stdin: str = "", cwd: Path = ROOT) -> subprocess.CompletedProcess[str]:
        """Run a program, which may fail."""
        command = self.command("env", f"--chdir={cwd}", *arguments)
        return subprocess.run(
            command, input=stdin, env=self.variables, capture_output=True, text=True, timeout=2 * SECONDS, check=False
        )

    def run(self, *arguments: str | Path, stdin: str = "", cwd: Path = ROOT) -> str:
        """Run a program, and return its output."""
        done = self.execute(*arguments, stdin=stdin, cwd=cwd)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def apply(self, *objects: Mapping[str, Any]) -> None:
        """Create or update objects."""
        self.kubectl("apply", "--filename=-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))


class Namespace(_Shell):
    """A namespace that enforces the `restricted` Pod Security Standard. It is the default of kubectl and Helm."""

    def __init__(self, name: str, config: Path, network: Network, image: str) -> None:
        super().__init__(config, network)
        self.name = name
        self.image = image
        """The reference of the image of this checkout."""
        repository, _, tag = image.partition(":")
        self.required_values = {"image": {"repository": repository, "tag": tag}, "allowPlaintext": True}
        """The values of the chart that select this image, and let it run without TLS."""

    def helm(self, *arguments: str | Path, **values: Any) -> subprocess.CompletedProcess[str]:
        """Run a command of Helm that takes values, with `values` and those of the image. It may fail."""
        return self.execute("helm", *arguments, "--values=-", stdin=json.dumps(self.required_values | values))

    def host(self, service: str) -> str:
        """Return the DNS name of a Service, or of POD.SERVICE."""
        return f"{service}.{self.name}.svc.cluster.local"

    def writer(self, service: str, **flags: object) -> contextlib.AbstractContextManager[Writer]:
        """Write through a Service until the block ends. `writing` describes the flags; `cacert` turns on TLS."""
        return writing(self.network, f"{'https' if 'cacert' in flags else 'http'}://{self.host(service)}:2379", **flags)

    def wait_ready(self, *pods: str) -> None:
        """Wait until pods exist and are ready. An old pod of the same name must be gone already."""

        def ready(pod: str) -> bool:
            return self.attempt("wait", "--for=condition=Ready", f"pod/{pod}", "--timeout=10s").returncode == 0

        until(lambda: all(map(ready, pods)), f"ready: {', '.join(pods)}", SECONDS, pause=0.5)

    def volume(self, claim: str) -> Path:
        """Return the directory that holds the files of a bound claim."""
        return self.network.storage / str(self.get("pvc", claim)["spec"]["volumeName"])

    def process(self, pod: str) -> Path:
        """Return the /proc directory of a pod's first container."""
        container = self.get("pod", pod)["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
        processes = sorted(Path(f"/proc/{self.network.pid}/root/proc").glob("[0-9]*"), key=lambda each: int(each.name))
        for process in processes:
            with contextlib.suppress(OSError):
                if container in (process / "cgroup").read_text():
                    return process
        raise LookupError(f"{pod} has no process")

    def describe(self) -> str:
        """Return the pods, the latest events and the ends of the logs."""
        script = """
            kubectl get pods,pvc --output=wide
            kubectl events | tail -n 40
            kubectl get pods --output=name | xargs -r -n 1 kubectl logs --all-containers --prefix --tail=40
        """
        return self.execute("sh", "-c", f"exec 2>&1; {script}").stdout


class Cluster(_Shell):
    """The running cluster whose files are in `directory`. Another process may have started it."""

    def __init__(self, directory: Path) -> None:
        assert (directory / "disks").exists(), f"no cluster runs in {directory}: see `python -m tests.support.nodes -h`"
        super().__init__(directory / "control/kubeconfig", Network(int((directory / "pid").read_text()), directory))
        self.store = Store(self.network)
        self.registry = self.network.storage / "registry"
        """The directory to which `tests.support.nodes.images` pushes."""

    @cached_property
    def image(self) -> str:
        """The reference of the image of this checkout."""
        return images.push_raftkv(self.registry)

    @contextlib.contextmanager
    def namespace(self) -> Iterator[Namespace]:
        """Provide a new namespace until the block ends. Then print its state if there was an error, and delete it."""
        name = f"test-{uuid.uuid4().hex[:6]}"
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name, "labels": labels}})
        config = json.loads(self.config.read_text())
        config["contexts"][0]["context"]["namespace"] = name
        file = self.config.with_name(name)
        file.touch(0o600)
        file.write_text(json.dumps(config))
        space = Namespace(name, file, self.network, self.image)
        try:
            space.kubectl("wait", "--for=create", "serviceaccount/default", f"--timeout={SECONDS}s")
            yield space
        except BaseException:
            print(space.describe())
            raise
        finally:
            self.kubectl("delete", "namespace", name, "--wait=false")


@contextlib.contextmanager
def running_cluster(directory: Path) -> Iterator[Cluster]:
    """Run a cluster until the block ends. Its logs remain in `directory`. Skip the test if the host cannot run one."""
    skip_unless_possible()
    with private_network(directory) as network, contextlib.ExitStack() as stack:

        def start(name: str, *command: str | Path) -> None:
            with (directory / f"{name}.log").open("ab") as log:
                process = stack.enter_context(network.start(*command, stdout=log, stderr=log))
            stack.callback(process.kill)

        extras = conda_forge("coredns-1.8.4-cni-1.3.0", "coredns=1.8.4", "cni-plugins=1.3.0")
        (directory / "pid").write_text(str(network.pid))
        plane = ControlPlane(directory / "control", ENDPOINTS, network)
        cluster = Cluster(directory)
        for name, command in cluster.store.commands().items():
            start(name, *command)
        pause = images.push_pause(cluster.registry)
        start("registry", *PYTHON, "-m", "tests.support.nodes.registry", cluster.registry, network.address)
        cluster.store.raftctl("endpoint", "health")

        stack.enter_context(
            plane.api_server("--kubelet-preferred-address-types=InternalIP", "--authorization-mode=RBAC")
        )
        stack.enter_context(plane.controller_manager())
        stack.enter_context(plane.scheduler())
        (directory / "Corefile").write_text(_COREFILE.format(address=network.address, config=plane.config))
        start("coredns", extras / "bin/coredns", "-conf", directory / "Corefile")
        (directory / "resolv.conf").write_text(f"nameserver {network.address}\n")
        network.run("mount", "--bind", directory / "resolv.conf", "/etc/resolv.conf")
        cluster.apply(STORAGE_CLASS)
        start("volumes", *PYTHON, "-m", "tests.support.nodes.volumes", plane.config, network.storage)

        for _ in range(NODES):
            start_node(network, plane.config, extras / "lib/cni", pause)
        network.run("ip", "route", "add", SERVICES, "via", network.machines[0].address)
        until(lambda: _schedulable(cluster) == NODES, f"the nodes are ready (see {directory})", SECONDS, pause=1)
        yield cluster


def _schedulable(cluster: Cluster) -> int:
    return sum(not node["spec"].get("taints") for node in cluster.get("nodes")["items"])
