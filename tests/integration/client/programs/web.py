"""A web application that uses its client before gunicorn forks the workers."""

import os
from collections.abc import Callable, Iterable

from raftkv.client import Client
from tests.integration.client.programs import WAIT_SECONDS
from tests.integration.client.programs.forks import use


def create(endpoint: str, prefix: str) -> Callable[..., Iterable[bytes]]:
    """Return the application. The master holds a lock, which counts as lost in each worker."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    held = client.lock(prefix + "master", ttl=60).acquire()
    use(client, prefix)

    def application(_: object, start_response: Callable[..., object]) -> Iterable[bytes]:
        use(client, prefix)
        start_response("200 OK", [])
        return [f"{os.getpid()} {held.lost}".encode()]

    return application
