"""Runs `raftctl make-mirror`, and reads what it has copied."""

import contextlib
import signal
import subprocess
import time
from collections.abc import Iterator

from raftkv.client import Client
from tests.support.programs import stand_in
from tests.support.programs.raftctl import environment
from tests.support.terminal import TERMINAL

SECONDS = 60.0


@contextlib.contextmanager
def mirror(
    source: str, destination: str, *flags: str, stderr: int = subprocess.PIPE
) -> Iterator[subprocess.Popen[str]]:
    """Run a mirror, and check that it does not end by itself."""
    command = [stand_in.raftctl(), "--endpoints", source, "make-mirror", *flags, destination]
    variables = environment(**TERMINAL)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, text=True, env=variables) as running:
        try:
            yield running
            assert running.poll() in (None, -signal.SIGINT, -signal.SIGTERM, -signal.SIGHUP)
        finally:
            running.kill()


def wait_for(client: Client, key: bytes, value: bytes) -> None:
    """Wait until a key has a value. All earlier writes have been copied by then."""
    deadline = time.monotonic() + SECONDS
    while (kv := client.get(key)) is None or kv.value != value:
        assert time.monotonic() < deadline, f"{key!r} was not copied"
        time.sleep(0.05)


def content(client: Client, prefix: bytes) -> dict[bytes, bytes]:
    """Return the keys with a prefix, without the prefix."""
    return {item.key.encode(): item.value for item in client.namespace(prefix).scan()}
