"""Kubernetes' own control plane and kubectl, from conda-forge. `tests.support.nodes` adds nodes."""

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.testing import until
from tests.support.certificates import Authority
from tests.support.machines import Namespaces, Network
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.processes import START_SECONDS, free_ports

VERSION = "1.34.3"
SERVICES = "10.96.0.0/16"
TOKEN = "administrator"
STORE_FLAGS = ("--watch-progress-notify-interval=5s",)
"""Flags of the members that an API server uses, as kubeadm sets them."""
_ENCRYPTION = {
    "apiVersion": "apiserver.config.k8s.io/v1",
    "kind": "EncryptionConfiguration",
    "resources": [{"resources": ["secrets"], "providers": [{"aesgcm": {"keys": [{"name": "a", "secret": "A" * 32}]}}]}],
}


def conda_forge(name: str, *packages: str) -> Path:
    """Return the directory `name` of the cache. If it has no programs, install `packages` there, or skip the test."""
    prefix = CACHE / name
    if not (prefix / "bin").exists():
        micromamba = shutil.which(os.environ.get("MAMBA_EXE", "micromamba"))
        if micromamba is None:
            pytest.skip(f"{name} cannot be installed: put micromamba in PATH")
        create = ("create", "--quiet", "--yes", "--prefix", str(prefix), "--override-channels", "--channel=conda-forge")
        shutil.rmtree(prefix, ignore_errors=True)
        try:
            subprocess.run([micromamba, *create, *packages], check=True, timeout=600)
        except BaseException:
            shutil.rmtree(prefix, ignore_errors=True)
            raise
    return prefix


def programs(version: str = VERSION) -> Path:
    """Return the directory of the programs. They are installed once per machine; without micromamba, skip the test."""
    return conda_forge(f"kubernetes-{version}", f"kubernetes-server={version}", f"kubernetes-client={version}") / "bin"


def service_flags(certificate: str | Path, key: str | Path, network: Network | None = None) -> tuple[str, ...]:
    """Return kube-apiserver's flags for Services and service accounts. `key` signs the accounts' tokens."""
    return (
        *(f"--service-account-key-file={certificate}", f"--service-account-signing-key-file={key}"),
        *("--service-account-issuer=https://test", f"--service-cluster-ip-range={SERVICES}"),
        # Without nodes, nothing uses the Service of the API server, whose address must not be a loopback address.
        f"--advertise-address={network.address if network else '192.0.2.1'}",
        f"--endpoint-reconciler-type={'lease' if network else 'none'}",
    )


def write_config(file: Path, url: str, authority: Path, user: dict[str, str]) -> None:
    """Write a kubeconfig file for the API server at `url`, with the credentials in `user`."""
    config = {
        "clusters": [{"name": "test", "cluster": {"server": url, "certificate-authority": str(authority)}}],
        "users": [{"name": "test", "user": user}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "current-context": "test",
    }
    file.write_text(json.dumps(config))


class Kubectl:
    """Runs kubectl with the file `config`, on the host or else in `network`."""

    def __init__(self, config: Path, network: Namespaces | None = None) -> None:
        self.config = config
        self._network = network
        self.variables = {
            "PATH": f"{programs()}{os.pathsep}{os.environ['PATH']}",
            "KUBECONFIG": str(config),
            "KUBECACHEDIR": str(config.with_name("cache")),
        }
        """The environment in which `kubectl` reaches the API server."""

    def command(self, *arguments: str | Path) -> list[str]:
        """Return a command line that runs a program where it can reach the API server."""
        return self._network.command(*arguments) if self._network else list(map(str, arguments))

    def attempt(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run kubectl, which may fail."""
        return subprocess.run(
            self.command("kubectl", *arguments),
            input=stdin,
            env=self.variables,
            capture_output=True,
            text=True,
            timeout=2 * START_SECONDS,
            check=False,
        )

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        """Run kubectl, and return its output."""
        done = self.attempt(*arguments, stdin=stdin)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def get(self, *arguments: str) -> Any:
        """Return the object or the list that `kubectl get` prints."""
        return json.loads(self.kubectl("get", *arguments, "--output=json"))


class ControlPlane(Kubectl):
    """The files of a control plane that stores its objects at `endpoints`, with encrypted Secrets.

    In a `network`, nodes can join it.
    """

    def __init__(self, directory: Path, endpoints: str, network: Network | None = None) -> None:
        super().__init__(directory / "kubeconfig", network)
        self._directory = directory
        address = network.address if network else "127.0.0.1"
        authority = Authority(directory)
        certificate, key = authority.issue("api-server", [address, "10.96.0.1", "kubernetes.default.svc"])
        (port,) = free_ports(1)
        tokens = directory / "tokens.csv"
        self.encryption = directory / "encryption"
        """The file with the encryption configuration, which the API server reads when it starts."""
        tokens.write_text(f"{TOKEN},admin,admin,system:masters\n")
        self.encryption.write_text(json.dumps(_ENCRYPTION))
        write_config(self.config, f"https://{address}:{port}", authority.file, {"token": TOKEN})
        servers = ",".join(one if "://" in one else f"http://{one}" for one in endpoints.split(","))
        self._api_flags = (
            *(f"--etcd-servers={servers}", f"--bind-address={address}", f"--secure-port={port}"),
            *(f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", f"--token-auth-file={tokens}"),
            *service_flags(certificate, key, network),
            f"--encryption-provider-config={self.encryption}",
        )
        self._controller_flags = (f"--root-ca-file={authority.file}", f"--flex-volume-plugin-dir={directory}/plugins")

    @contextlib.contextmanager
    def api_server(self, *flags: str, version: str = VERSION) -> Iterator[None]:
        """Run the API server until the block ends."""
        with self._running("kube-apiserver", *self._api_flags, *flags, version=version) as process:

            def is_ready() -> bool:
                assert process.poll() is None, (self._directory / "kube-apiserver.log").read_text()[-4000:]
                return self.attempt("get", "--raw=/readyz").returncode == 0

            until(is_ready, "the API server is ready", START_SECONDS, pause=1)
            yield

    def controller_manager(self, *flags: str) -> contextlib.AbstractContextManager[object]:
        """Run the controller manager until the block ends."""
        return self._controller("kube-controller-manager", *self._controller_flags, *flags)

    def scheduler(self, *flags: str) -> contextlib.AbstractContextManager[object]:
        """Run the scheduler until the block ends."""
        return self._controller("kube-scheduler", *flags)

    def _controller(self, name: str, *flags: str) -> contextlib.AbstractContextManager[object]:
        return self._running(name, f"--kubeconfig={self.config}", "--leader-elect=false", "--secure-port=0", *flags)

    @contextlib.contextmanager
    def _running(self, name: str, *flags: str, version: str = VERSION) -> Iterator[subprocess.Popen[bytes]]:
        with (
            (self._directory / f"{name}.log").open("ab") as log,
            subprocess.Popen(self.command(programs(version) / name, *flags), stdout=log, stderr=log) as process,
        ):
            try:
                yield process
            finally:
                process.kill()
