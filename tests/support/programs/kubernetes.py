"""API servers of Kubernetes that store custom resources, and a client of their REST API."""

import contextlib
import http.client
import json
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from tests.support.certificates import Authority, trusting
from tests.support.programs.control_plane import programs, service_flags
from tests.support.programs.go_programs import program
from tests.support.programs.processes import CALL_SECONDS, START_SECONDS, free_ports

VERSION = "v0.38.0"
"""Version of the modules of Kubernetes 1.38.0."""
ADMISSION = (
    *("NamespaceLifecycle", "MutatingAdmissionPolicy", "MutatingAdmissionWebhook"),
    *("ValidatingAdmissionPolicy", "ValidatingAdmissionWebhook"),
)
"""Admission plugins that need objects the tests do not create, such as namespaces."""
NO_MAIN_SERVER = """
apiVersion: v1
kind: Config
clusters: [{name: none, cluster: {server: "https://127.0.0.1:1"}}]
contexts: [{name: none, context: {cluster: none}}]
current-context: none
"""
ADMINISTRATOR = {"X-Remote-User": "admin", "X-Remote-Group": "system:masters"}
AMBIGUOUS_TEXTS = (
    *("on", "y", "N", "Off", "~", "null", "", "=", "<<", "...", "---", "a\n...\n", "a: b", "a #b"),
    *("1e3", "0o7", "0b-1", "0x_f", "1_000", "09", "+.5", ".inf", "1:20", "2024-1-2", "2026-12-18T16:59:31Z"),
    *("\0", "\x1b", "\x7f", "\x9f", "a\r\nb", "a\x85b", "a\u2028b\n", "\ufeffa", "\uffff", "\U0001f600", "\ta"),
    *("a\n\n", "\n", " a\nb", "a \nb", "\ta\nb", "word " * 40, "two  spaces" * 20, "tab\t " * 40, "k" * 1100),
)
"""Strings that YAML reads as something else, or changes, unless they are written with care."""

PREFIX = "/registry/apiextensions.kubernetes.io"
"""The start of every key that a server stores."""

type Object = dict[str, Any]
type Release = Callable[[Path, str, str], list[str]]
"""Returns a server's program and the flags that only it needs, given its directory and its two TLS files."""


def newest(directory: Path, certificate: str, key: str) -> list[str]:
    """Return the command of apiextensions-apiserver from Kubernetes 1.38. Its first build takes minutes."""
    config = directory / "kubeconfig"
    config.write_text(NO_MAIN_SERVER)
    return [
        *(str(program("k8s.io/apiextensions-apiserver", VERSION)), "--authentication-skip-lookup"),
        *(f"--{flag}={config}" for flag in ("kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig")),
    ]


def packaged(directory: Path, certificate: str, key: str) -> list[str]:
    """Return the command of conda-forge's kube-apiserver, which needs no build."""
    return [
        str(programs() / "kube-apiserver"),
        *service_flags(certificate, key),
        *("--requestheader-username-headers=X-Remote-User", "--requestheader-group-headers=X-Remote-Group"),
    ]


def without_claim_kinds(shown: Object) -> Object:
    """Remove the fields that the API server adds to a StatefulSet's claims. Samples made from Go's types lack them."""
    if shown["kind"] == "StatefulSet":
        for claim in shown["spec"].get("volumeClaimTemplates", []):
            assert (claim.pop("apiVersion"), claim.pop("kind")) == ("v1", "PersistentVolumeClaim")
    return shown


class ApiServer:
    """A running API server, and a client of its REST API."""

    def __init__(
        self, directory: Path, certificates: Authority, endpoints: str, *flags: str, release: Release = newest
    ) -> None:
        directory.mkdir()
        certificate, key = map(str, certificates.issue(directory.name))
        ca = str(certificates.file)
        (port,) = free_ports(1)
        self.address = "127.0.0.1", port
        self._command = [
            *release(directory, certificate, key),
            *("--bind-address", "127.0.0.1", "--secure-port", str(port), "--etcd-prefix", PREFIX),
            *("--etcd-servers", endpoints, "--etcd-cafile", ca, "--etcd-certfile", certificate, "--etcd-keyfile", key),
            *("--tls-cert-file", certificate, "--tls-private-key-file", key),
            *("--client-ca-file", ca, "--requestheader-client-ca-file", ca, "--enable-priority-and-fairness=false"),
            *("--disable-admission-plugins", ",".join(ADMISSION)),
            *flags,
        ]
        self._log = directory / "log"
        self.context = trusting(certificates.file)
        self.context.load_cert_chain(certificate, key)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run the server until the end of the block."""
        with self._log.open("wb") as log, subprocess.Popen(self._command, stdout=log, stderr=log) as process:
            try:
                # Without a main server, the informers never synchronise.
                self.wait_for("/readyz?exclude=informer-sync")
                yield
            finally:
                process.kill()

    def wait_for(self, path: str) -> None:
        """Wait until a GET succeeds."""
        deadline = time.monotonic() + START_SECONDS
        while True:
            with contextlib.suppress(OSError), contextlib.closing(self._send("GET", path)) as response:
                if response.status == 200:
                    return
            assert time.monotonic() < deadline, self._log.read_text()[-4000:]
            time.sleep(0.1)

    def call(
        self, method: str, path: str, body: Object | str | None = None, **parameters: object
    ) -> tuple[int, Object]:
        """Return the status and the object of a response. A body that is text is sent as YAML."""
        with contextlib.closing(self._send(method, path, body, **parameters)) as response:
            return response.status, json.load(response)

    @contextlib.contextmanager
    def watch(self, path: str, **parameters: object) -> Iterator[Iterator[Object]]:
        """Start a watch, and yield an iterator over its events that ends with the response."""
        with self._send("GET", path, None, watch=1, **parameters) as response:
            assert response.status == 200, response.read()
            yield map(json.loads, response)

    def _send(
        self, method: str, path: str, body: Object | str | None = None, **parameters: object
    ) -> http.client.HTTPResponse:
        """Send a request. Like all clients of Kubernetes, repeat it while the server is filling its cache (429)."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        kind, text = ("application/yaml", body) if isinstance(body, str) else (kind, json.dumps(body) if body else "")
        # With `Connection: close`, the socket belongs to the response.
        headers = {**ADMINISTRATOR, "Connection": "close", "Content-Type": kind}
        url = f"{path}?{urlencode(parameters)}" if parameters else path
        deadline = time.monotonic() + START_SECONDS
        while True:
            connection = http.client.HTTPSConnection(*self.address, context=self.context, timeout=CALL_SECONDS)
            try:
                connection.request(method, url, text.encode() or None, headers)
                response = connection.getresponse()
            except BaseException:
                connection.close()
                raise
            if response.status != 429 or time.monotonic() > deadline:
                return response
            response.close()
            time.sleep(0.1)
