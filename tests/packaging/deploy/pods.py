"""Runs the pods of the rendered chart as local processes, in place of a kubelet.

Commands, variables and probes come from the StatefulSet. Only addresses and paths are replaced: each declared port of a
pod becomes a free port of this machine, and each mount becomes a directory.
"""

import contextlib
import http.client
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raftkv.supervision.program import member_environment
from raftkv.testing import until
from tests.packaging.deploy.chart import NAMESPACE, render, the
from tests.support.programs import stand_in
from tests.support.programs.processes import START_SECONDS, Process, free_ports
from tests.support.programs.raftctl import BOUND_SECONDS, environment
from tests.support.programs.zygote import Forked


class Pod:
    """One pod, whose volume and addresses outlast its processes."""

    def __init__(self, name: str, pods: Pods) -> None:
        self.name = name
        self._pods = pods
        self._log = pods.directory / f"{name}.log"
        self._process: Forked | None = None
        declared = [port["containerPort"] for port in pods.container["ports"]]
        self._ports = dict(zip(declared, free_ports(len(declared)), strict=True))

    def address(self, port: int) -> str:
        """Return the local address that stands for a port of this pod."""
        return f"127.0.0.1:{self._ports[port]}"

    def path(self, mounted: str) -> Path:
        """Return the local path that stands for one in the container."""
        return Path(self._local(mounted))

    def _mounts(self) -> dict[str, Path]:
        spec, directory = self._pods.spec, self._pods.directory
        sources = {claim["metadata"]["name"]: f"data-{self.name}" for claim in spec["volumeClaimTemplates"]}
        for volume in spec["template"]["spec"]["volumes"]:
            shared = volume.get("secret", {}).get("secretName") or volume.get("persistentVolumeClaim", {}).get(
                "claimName"
            )
            sources[volume["name"]] = shared or f"{volume['name']}-{self.name}"
        return {
            mount["mountPath"]: directory / sources[mount["name"]] for mount in self._pods.container["volumeMounts"]
        }

    def _local(self, text: str) -> str:
        hosts, mounts = {"0.0.0.0": self, **self._pods.by_host()}, self._mounts()
        text = re.sub(r"(?<=://)([\w.-]+):(\d+)", lambda found: hosts[found[1]].address(int(found[2])), text)
        return re.sub(rf"(?:^|(?<=[= ])|(?<=file://))({'|'.join(mounts)})\b", lambda found: str(mounts[found[1]]), text)

    def _variables(self, container: Any) -> dict[str, str]:
        found: dict[str, str] = {}
        for one in container.get("env", ()):
            source = one.get("valueFrom", {})
            if reference := source.get("configMapKeyRef"):
                value = self._pods.config_maps.get(reference["name"], {}).get(reference["key"])
            elif reference := source.get("secretKeyRef"):
                file = self._pods.directory / reference["name"] / reference["key"]
                value = file.read_text() if file.exists() else None
            else:
                value = {"metadata.name": self.name}[source["fieldRef"]["fieldPath"]] if source else one["value"]
            if value is None:
                assert reference["optional"]
            else:
                found[one["name"]] = self._local(_expand(value, found))
        return found

    def _mount(self, mount: Any, variables: dict[str, str]) -> None:
        """Create a mount. As in Kubernetes, projected files follow their Secrets, but a subpath does not."""
        volumes = {one["name"]: one for one in self._pods.spec["template"]["spec"]["volumes"]}
        files = {
            item["path"]: self._pods.directory / source["secret"]["name"] / item["key"]
            for source in volumes.get(mount["name"], {}).get("projected", {}).get("sources", ())
            for item in source["secret"]["items"]
        }
        target = self.path(mount["mountPath"])
        if "subPathExpr" in mount:
            shutil.copy(files[_expand(mount["subPathExpr"], variables)], target)
        elif not target.exists():
            target.mkdir()
            for path, file in files.items():
                (target / path).parent.mkdir(exist_ok=True)
                (target / path).symlink_to(file)

    def private_keys(self) -> set[bytes]:
        """Return the private keys that the container can read, outside its data."""
        mounts = [local for path, local in self._mounts().items() if path not in ("/data", "/backup", "/tmp")]
        contents = {file.read_bytes() for mount in mounts for file in (mount, *mount.rglob("*")) if file.is_file()}
        return {one for one in contents if b"PRIVATE KEY" in one}

    def start(self) -> None:
        """Start the container with an empty log."""
        container, variables = self._pods.container, self._variables(self._pods.container)
        assert container["command"] == ["raftkv"]
        for mount in container["volumeMounts"]:
            self._mount(mount, variables)
        (self.path("/data") / "lost+found").mkdir(exist_ok=True)
        arguments = [self._local(_expand(argument, variables)) for argument in container["args"]]
        with open(os.devnull, "rb") as empty, self._log.open("wb") as log:
            streams = empty, log, log
            self._process = Forked(["raftkv", *arguments], member_environment(variables), streams, Process.preload)

    def execute(self, script: str) -> str:
        """Run a shell script as `kubectl exec` would, and return its output."""
        patient = {"RAFTCTL_COMMAND_TIMEOUT": "60s", "RAFTCTL_DIAL_TIMEOUT": "30s"}
        return _run(["sh", "-ec", self._local(script)], patient | self._variables(self._pods.container))

    def run_beside(self, container: Any) -> None:
        """Run the container of a Job, with its own variables and this pod's files."""
        variables, command = self._variables(container), [*container["command"], *container.get("args", ())]
        _run([self._local(_expand(word, variables)) for word in command], variables)

    def passes(self, kind: str) -> bool:
        """Run the `startup`, `liveness` or `readiness` probe once. The container must not have exited."""
        assert self._process is not None
        assert self._process.poll() is None, self.log()
        container = self._pods.container
        probe = container[f"{kind}Probe"]
        (port,) = (one["containerPort"] for one in container["ports"] if one["name"] == probe["httpGet"]["port"])
        connection = http.client.HTTPConnection(self.address(port), timeout=probe["timeoutSeconds"])
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", probe["httpGet"]["path"])
            return connection.getresponse().status == 200
        return False

    def wait_for(self, kind: str) -> None:
        """Wait until a probe passes."""
        until(lambda: self.passes(kind), f"the {kind} probe passes (see {self._log})", START_SECONDS, pause=0.1)

    def signal(self, number: int) -> None:
        """Send a signal to the process."""
        assert self._process is not None
        self._process.send_signal(number)

    def stop(self) -> None:
        """Delete the pod. The member must end by itself within the grace period."""
        assert self._process is not None
        self._process.send_signal(signal.SIGTERM)
        grace = self._pods.spec["template"]["spec"]["terminationGracePeriodSeconds"]
        assert self._process.wait(grace) == 0, self.log()

    def kill(self) -> None:
        """Kill the process, if there is one."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def lose_volume(self) -> None:
        """Kill the process, and delete its volume."""
        self.kill()
        shutil.rmtree(self.path("/data"))

    def has_data(self) -> bool:
        """Return whether the volume holds a log."""
        return any(self.path("/data").rglob("*.wal"))

    def log(self) -> str:
        """Return the output since the last start."""
        return self._log.read_text()


def _run(command: list[str], variables: dict[str, str]) -> str:
    path = stand_in.search_path(os.environ["PATH"])
    done = subprocess.run(
        command,
        env=environment(PATH=path) | variables,
        capture_output=True,
        text=True,
        timeout=BOUND_SECONDS,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def _annotation(one: Any, name: str) -> str:
    return str(one["metadata"].get("annotations", {}).get(name, ""))


def _expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)


class Pods:
    """The pods of a release. A Secret or a shared claim is the subdirectory with its name."""

    def __init__(self, directory: Path, **values: Any) -> None:
        self.directory = directory
        self.config_maps: dict[str, dict[str, str]] = {}
        self.upgrade(**values)
        self.all = [Pod(f"raftkv-{ordinal}", self) for ordinal in range(self.spec["replicas"])]

    def upgrade(self, **values: Any) -> None:
        """Render the chart again. Each pod uses the result from its next start."""
        self._objects = render(**values)
        for one in self._objects:
            if one["kind"] == "ConfigMap" and not _annotation(one, "helm.sh/hook"):
                self.config_maps[one["metadata"]["name"]] = one["data"]
        self.spec = the("StatefulSet", self._objects)["spec"]
        (self.container,) = self.spec["template"]["spec"]["containers"]

    def run_hooks(self, event: str = "post-install") -> None:
        """Run the hooks of an event in order. The first pod stands for the Service."""
        hooks = [one for one in self._objects if event in _annotation(one, "helm.sh/hook").split(",")]
        assert hooks
        for hook in sorted(hooks, key=lambda one: int(_annotation(one, "helm.sh/hook-weight"))):
            if hook["kind"] == "ConfigMap":
                self.config_maps[hook["metadata"]["name"]] = hook["data"]
            else:
                self._run_container(*hook["spec"]["template"]["spec"]["containers"])

    def run_test(self, timeout: str = "60s") -> None:
        """Run the command of `helm test`, with another timeout for each endpoint."""
        (container,) = the("Pod", self._objects)["spec"]["containers"]
        arguments = [re.sub(r"(?<=-timeout=).*", timeout, one) for one in container["args"]]
        self._run_container(container | {"args": arguments})

    def _run_container(self, container: Any) -> None:
        assert all(mount in self.container["volumeMounts"] for mount in container.get("volumeMounts", ()))
        host, pod = next(iter(self.by_host().items()))
        # The Service leads only to pods that are ready.
        pod.wait_for("readiness")
        pod.run_beside(
            json.loads(json.dumps(container).replace(f"//raftkv.{NAMESPACE}.svc.cluster.local:", f"//{host}:"))
        )

    def by_host(self) -> dict[str, Pod]:
        """Return the pods by the names that Kubernetes' DNS gives them."""
        return {f"{pod.name}.{self.spec['serviceName']}.{NAMESPACE}.svc.cluster.local": pod for pod in self.all}

    def start(self) -> None:
        """Start all pods in parallel, and wait until they are ready."""
        for pod in self.all:
            pod.start()
        for pod in self.all:
            pod.wait_for("readiness")


@contextlib.contextmanager
def installed(directory: Path, **values: Any) -> Iterator[Pods]:
    """Yield the pods of a new release, which have not started yet, and kill them at the end."""
    pods = Pods(directory, **values)
    try:
        yield pods
    finally:
        for pod in pods.all:
            pod.kill()
