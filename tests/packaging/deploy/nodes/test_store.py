"""Kubernetes keeps working while the leaders of its own store are killed."""

import subprocess
from typing import Any

import pytest

from raftkv.testing import until
from tests.support.nodes.cluster import SECONDS, Cluster, Namespace

pytestmark = pytest.mark.soak

_REQUESTS = """
import select, sys, urllib.request

while not select.select([sys.stdin], [], [], 0.1)[0]:
    try:
        print(urllib.request.urlopen(sys.argv[1], timeout=30).read().decode(), flush=True)
    except OSError as error:
        print(repr(error), flush=True)
"""
"""Prints the response to each request, on a new connection, until its input ends."""
_SERVER = """
import http.server, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(sys.argv[1].encode())

http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""


def deployment(space: Namespace, version: str, replicas: int) -> dict[str, Any]:
    """Return a Deployment whose pods answer each request with `version`."""
    container = {
        "name": "web",
        "image": space.image,
        "command": ["python3", "-c", _SERVER, version],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    security = {"runAsNonRoot": True, "runAsUser": 1000, "seccompProfile": {"type": "RuntimeDefault"}}
    # The server ignores SIGTERM, as process 1 does by default. So it serves until kube-proxy has stopped using it.
    pod = {"containers": [container], "securityContext": security, "terminationGracePeriodSeconds": 30}
    template = {"metadata": {"labels": {"app": "web"}}, "spec": pod}
    spec = {"replicas": replicas, "selector": {"matchLabels": {"app": "web"}}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec}


def test_a_service_answers_through_rollouts_and_killed_leaders(kubernetes: Cluster) -> None:
    store, terms = kubernetes.store, []
    with kubernetes.namespace() as space:
        rolled_out = "rollout", "status", "deployment/web", f"--timeout={SECONDS}s"
        space.apply(deployment(space, "v1", 2))
        space.kubectl("expose", "deployment/web", "--port=80", "--target-port=8080")
        space.run("kubectl", *rolled_out)
        url = f"http://{space.host('web')}"
        until(lambda: space.execute("curl", "--silent", url).stdout == "v1", "the Service answers", SECONDS, pause=1)

        command = space.command("python", "-c", _REQUESTS, url)
        answers: list[str] = []
        pipe = subprocess.PIPE
        with subprocess.Popen(command, env=space.variables, stdin=pipe, stdout=pipe, text=True) as client:
            assert client.stdout is not None
            for version, replicas in ("v2", 2), ("v2", 4), ("v3", 3), ("v4", 1):
                leader, term = store.leader()
                terms.append(term)
                space.apply(deployment(space, version, replicas))
                store.kill(leader)
                space.run("kubectl", *rolled_out)
                while answers[-1:] != [version]:
                    answers.append(client.stdout.readline().rstrip())
                    assert answers[-1].startswith("v")
            assert client.stdin is not None
            client.stdin.close()
            answers += client.stdout.read().splitlines()

    assert set(answers) == {"v1", "v2", "v3", "v4"}
    assert terms == sorted(set(terms))
    revision = store.raftctl("put", "/end", "")["header"]["revision"]
    hashes = store.raftctl("endpoint", "hashkv", f"--rev={revision}")
    assert [each["HashKV"]["hash"] for each in hashes] == [hashes[0]["HashKV"]["hash"]] * 3
    print(f"\n{len(answers)} requests succeeded while {len(terms)} leaders of the store were killed")
