"""Kubernetes' own API server, controller manager and kubectl, from conda-forge. There are no nodes."""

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
from tests.support.etcd_build import CACHE
from tests.support.processes import START_SECONDS, free_ports

VERSION = "1.34.3"
_TOKEN = "administrator"
_ENCRYPTION = {
    "apiVersion": "apiserver.config.k8s.io/v1",
    "kind": "EncryptionConfiguration",
    "resources": [{"resources": ["secrets"], "providers": [{"aesgcm": {"keys": [{"name": "a", "secret": "A" * 32}]}}]}],
}


def programs() -> Path:
    """Return the directory of the programs. They are installed once per machine; without micromamba, skip the test."""
    prefix = CACHE / f"kubernetes-{VERSION}"
    if not all((prefix / "bin" / name).exists() for name in ("kube-apiserver", "kube-controller-manager", "kubectl")):
        micromamba = shutil.which(os.environ.get("MAMBA_EXE", "micromamba"))
        if micromamba is None:
            pytest.skip(f"Kubernetes {VERSION} cannot be installed: put micromamba in PATH")
        shutil.rmtree(prefix, ignore_errors=True)
        create = ("create", "--quiet", "--yes", "--prefix", str(prefix), "--override-channels", "--channel=conda-forge")
        packages = f"kubernetes-server={VERSION}", f"kubernetes-client={VERSION}"
        subprocess.run([micromamba, *create, *packages], check=True, timeout=600)
    return prefix / "bin"


class ControlPlane:
    """The files of a control plane that stores its objects at `endpoints`, with encrypted Secrets."""

    def __init__(self, directory: Path, endpoints: str) -> None:
        self._directory = directory
        self._programs = programs()
        authority = Authority(directory)
        certificate, key = authority.issue("api-server")
        (port,) = free_ports(1)
        tokens, encryption, self._config = directory / "tokens.csv", directory / "encryption", directory / "kubeconfig"
        tokens.write_text(f"{_TOKEN},admin,admin,system:masters\n")
        encryption.write_text(json.dumps(_ENCRYPTION))
        server = {"server": f"https://127.0.0.1:{port}", "certificate-authority": str(authority.file)}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": _TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self._config.write_text(json.dumps(config))
        self.variables = {
            "PATH": f"{self._programs}{os.pathsep}{os.environ['PATH']}",
            "KUBECONFIG": str(self._config),
            "KUBECACHEDIR": str(directory / "cache"),
        }
        """The environment in which `kubectl` reaches the API server."""
        self._api_flags = (
            *(f"--etcd-servers=http://{endpoints}", "--bind-address=127.0.0.1", f"--secure-port={port}"),
            *(f"--tls-cert-file={certificate}", f"--tls-private-key-file={key}", f"--token-auth-file={tokens}"),
            *(f"--service-account-key-file={certificate}", f"--service-account-signing-key-file={key}"),
            *("--service-account-issuer=https://test", "--service-cluster-ip-range=10.96.0.0/16"),
            *("--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none"),
            f"--encryption-provider-config={encryption}",
        )

    @contextlib.contextmanager
    def api_server(self, *flags: str) -> Iterator[None]:
        """Run the API server until the block ends."""
        with self._running("kube-apiserver", *self._api_flags, *flags) as process:

            def is_ready() -> bool:
                assert process.poll() is None, (self._directory / "kube-apiserver.log").read_text()[-4000:]
                return self.attempt("get", "--raw=/readyz").returncode == 0

            until(is_ready, "the API server is ready", START_SECONDS, pause=1)
            yield

    def controller_manager(self) -> contextlib.AbstractContextManager[object]:
        """Run the controller manager until the block ends."""
        flags = (f"--kubeconfig={self._config}", "--leader-elect=false", "--secure-port=0")
        return self._running("kube-controller-manager", *flags, f"--flex-volume-plugin-dir={self._directory}/plugins")

    @contextlib.contextmanager
    def _running(self, name: str, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
        with (
            (self._directory / f"{name}.log").open("ab") as log,
            subprocess.Popen([self._programs / name, *flags], stdout=log, stderr=log) as process,
        ):
            try:
                yield process
            finally:
                process.kill()

    def attempt(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run kubectl, which may fail."""
        return subprocess.run(
            [self._programs / "kubectl", *arguments],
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
