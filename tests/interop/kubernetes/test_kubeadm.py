"""The etcd of a kubeadm control plane: its command line, certificates and probes.

Guarantees: runs-kubernetes.
"""

import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

from tests.support.certificates import Authority
from tests.support.programs.kubeadm import KUBEADM
from tests.support.programs.processes import START_SECONDS, free_ports
from tests.support.programs.raftctl import environment, raftctl

PROBES = ("/readyz", "/livez", "/health?serializable=true")
"""Startup, readiness and liveness probes of kubeadm 1.31 to 1.37, on the port for metrics."""


def test_a_member_runs_under_kubeadms_manifest(tmp_path: Path) -> None:
    certificates = Authority(tmp_path / "pki")
    server, server_key = certificates.issue("control-plane", ["localhost", "127.0.0.1"])
    clients, peers, metrics = free_ports(3)
    text = "\n".join(KUBEADM).replace("https://127.0.0.1:2379,", "")
    for old, new in {
        "10.0.0.1:2379": f"127.0.0.1:{clients}",
        "10.0.0.1:2380": f"127.0.0.1:{peers}",
        "127.0.0.1:2381": f"127.0.0.1:{metrics}",
        "/var/lib/etcd": str(tmp_path / "etcd"),
        "/etc/kubernetes/pki/etcd/ca.crt": str(certificates.file),
        **{f"/etc/kubernetes/pki/etcd/{name}.crt": str(server) for name in ("server", "peer")},
        **{f"/etc/kubernetes/pki/etcd/{name}.key": str(server_key) for name in ("server", "peer")},
    }.items():
        assert old in text
        text = text.replace(old, new)
    member = subprocess.Popen([sys.executable, "-m", "raftkv", *text.split("\n")], env=environment())
    try:
        for path in PROBES:
            assert probe(f"http://127.0.0.1:{metrics}{path}") == 200
        tls = ("--cacert", str(certificates.file), "--cert", str(server), "--key", str(server_key))
        done = raftctl("--endpoints", f"https://127.0.0.1:{clients}", *tls, "put", "/registry/hello", "world")
        assert (done.status, done.stdout) == (0, b"OK\n"), done.stderr
    finally:
        member.terminate()
        member.wait()


def probe(url: str) -> int:
    """Return the status of a page once it is successful, like a kubelet that waits for a container."""
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            with urllib.request.urlopen(url, timeout=15) as response:
                return int(response.status)
        except urllib.error.HTTPError as error:
            error.close()
        except urllib.error.URLError:
            pass
        assert time.monotonic() < deadline, url
        time.sleep(0.1)
