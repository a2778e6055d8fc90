"""A web application that uses its client before its server forks the workers."""

import os
import time
from collections.abc import Callable, Iterable

from raftkv.client import Client
from tests.integration.client.programs import WAIT_SECONDS, eventually
from tests.integration.client.programs.forks import TTL, use


def create(endpoint: str, prefix: str) -> Callable[..., Iterable[bytes]]:
    """Return the application. The master holds a lock, which counts as lost in each worker."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    held = client.lock(prefix + "master", ttl=60).acquire()
    use(client, prefix)
    config = client.mirror(prefix + "config/")

    def application(_: object, start_response: Callable[..., object]) -> Iterable[bytes]:
        lost, value = held.lost, os.urandom(8)
        revision = client.put(prefix + "config/k", value)
        assert config.wait_changed(WAIT_SECONDS, since=revision - 1)
        assert config["k"] == value
        use(client, prefix)
        start_response("200 OK", [])
        return [f"{os.getpid()} {lost}".encode()]

    return application


def create_without_threads(endpoint: str, prefix: str) -> Callable[..., Iterable[bytes]]:
    """Return an application for uWSGI. It reports a mirrored value, and whether the master's lease counts as lost."""
    client = Client(endpoint, timeout=WAIT_SECONDS)
    lease, config = client.lease(600), client.mirror(prefix)
    assert config["k"]
    assert config.problem is not None

    def application(_: object, start_response: Callable[..., object]) -> Iterable[bytes]:
        report = f"{lease.lost} {config['k'].decode()} {config.problem}"
        use(client, prefix)
        config.catch_up()
        with client.lock(prefix + "own", ttl=TTL) as held:
            first_end = time.monotonic() + held.lease.remaining
            eventually(lambda: held.lease.remaining > max(first_end + 1 - time.monotonic(), 0), lambda: "no renewal")
        start_response("200 OK", [])
        return [report.encode()]

    return application
