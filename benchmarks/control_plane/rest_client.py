"""A client of an API server that keeps its connection, so that a request's time includes no TLS handshake."""

import contextlib
import http.client
import json
from collections.abc import Callable, Iterator
from pathlib import Path

from tests.support.certificates import trusting
from tests.support.load.errors import CheckFailed

PATIENCE_SECONDS = 300.0

type Send = Callable[..., str]
"""Sends a method, a path and an optional object. Returns the body of the response, or raises CheckFailed."""


@contextlib.contextmanager
def connection(config: Path) -> Iterator[Send]:
    """Connect to the API server in a kubeconfig file, which is JSON and has a token or a client certificate."""
    settings = json.loads(config.read_text())
    cluster, user = settings["clusters"][0]["cluster"], settings["users"][0]["user"]
    context = trusting(cluster["certificate-authority"])
    credentials = {"Authorization": f"Bearer {user['token']}"} if "token" in user else {}
    if not credentials:
        context.load_cert_chain(user["client-certificate"], user["client-key"])
    address = cluster["server"].removeprefix("https://")
    server = http.client.HTTPSConnection(address, context=context, timeout=PATIENCE_SECONDS)

    def send(method: str, path: str, body: object = None) -> str:
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        server.request(method, path, json.dumps(body).encode() if body else None, {**credentials, "Content-Type": kind})
        response = server.getresponse()
        text = response.read().decode()
        if response.status >= 300:
            raise CheckFailed(f"{method} {path}: {response.status} {text}")
        return text

    with contextlib.closing(server):
        yield send
