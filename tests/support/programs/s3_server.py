"""SeaweedFS as a real S3 server. `.ci/install` installs it."""

import contextlib
import hashlib
import json
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.backup.archive.errors import ArchiveError
from raftkv.backup.archive.s3 import S3Bucket
from raftkv.supervision.program import spawn
from raftkv.testing import until
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.processes import free_ports

WEED = shutil.which("weed", path=CACHE / "seaweedfs-4.18/bin") or shutil.which("weed")
BUCKET = "backups"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "s3cret-id", "AWS_SECRET_ACCESS_KEY": "s3cret-key"}
"""They are marked, so that tests/support/secrets.py finds them in any log."""
UNPRIVILEGED = {"AWS_ACCESS_KEY_ID": "s3cret-other-id", "AWS_SECRET_ACCESS_KEY": "s3cret-other-key"}
"""A key that may only do what the policy of a bucket allows."""


def _identity(name: str, key: dict[str, str], *actions: str) -> dict[str, object]:
    credential = {"accessKey": key["AWS_ACCESS_KEY_ID"], "secretKey": key["AWS_SECRET_ACCESS_KEY"]}
    return {"name": name, "credentials": [credential], "actions": actions}


class S3Server:
    """A server that can be killed, and restarted with the same data and ports."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        identities = [_identity("admin", CREDENTIALS, "Admin"), _identity("unprivileged", UNPRIVILEGED)]
        (directory / "keys.json").write_text(json.dumps({"identities": identities}))
        parts = [f"-{part}.port{kind}" for kind in ("", ".grpc") for part in ("s3", "master", "volume", "filer")]
        ports = self._ports = free_ports(len(parts))
        self.endpoint = f"http://127.0.0.1:{ports[0]}"
        self._log = directory / "log"
        self._command = [
            *(str(WEED), f"-logdir={directory}", "server", "-s3", f"-dir={directory}", "-ip=127.0.0.1"),
            *("-s3.port.iceberg=0", "-master.telemetry=false", "-volume.max=100", "-master.volumeSizeLimitMB=1024"),
            # Without peers, the master does not wait for an election.
            *("-master.peers=none", f"-s3.config={directory}/keys.json"),
            *(f"{part}={port}" for part, port in zip(parts, ports, strict=True)),
        ]
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server without waiting for it."""
        with self._log.open("ab") as log:
            self._process = spawn(self._command, {}, log)

    def freeze(self) -> None:
        """Pause the server until it is killed. Connections succeed, but get no response."""
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)

    def kill(self) -> None:
        """Kill the server, like a crash."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        for port in self._ports:
            for socket in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):
                socket.unlink()

    def request(self, method: str, path: str, body: str = "") -> None:
        """Send a signed request that raftkv never makes, such as the creation of a bucket. It must succeed."""
        signed = ("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", ":".join(CREDENTIALS.values()))
        content = ("-H", f"x-amz-content-sha256: {hashlib.sha256(body.encode()).hexdigest()}", "--json", body)
        command = ["curl", "-sS", "--fail-with-body", *signed, *content, "-X", method, f"{self.endpoint}/{path}"]
        done = subprocess.run(command, capture_output=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr

    def wait_writable(self) -> None:
        """Wait until a write succeeds. The first one creates `BUCKET`.

        For about 15 seconds after each start, the server may still delay later writes.
        """

        def writable() -> bool:
            assert self._process is not None
            assert self._process.poll() is None, self._log.read_text()[-4000:]
            with contextlib.suppress(ArchiveError):
                S3Bucket(BUCKET, "probe").put("ready", b"1")
                return True
            return False

        until(writable, f"the S3 server accepts writes (see {self._log})")

    @contextlib.contextmanager
    def selected(self) -> Iterator[None]:
        """Point the AWS_* variables of this process and its children to the server."""
        with pytest.MonkeyPatch.context() as patch:
            for name in [name for name in os.environ if name.startswith("AWS_")]:
                patch.delenv(name)
            for name, value in (CREDENTIALS | {"AWS_ENDPOINT_URL": self.endpoint, "NO_PROXY": "127.0.0.1"}).items():
                patch.setenv(name, value)
            yield


@contextlib.contextmanager
def started_server(directory: Path) -> Iterator[S3Server]:
    """Run a server. Skip the test if SeaweedFS is not installed."""
    if WEED is None:
        pytest.skip("needs SeaweedFS: put weed in PATH")
    server = S3Server(directory)
    try:
        server.start()
        with server.selected():
            server.wait_writable()
        yield server
    finally:
        server.kill()


@contextlib.contextmanager
def s3_server(directory: Path) -> Iterator[S3Server]:
    """Run a server that is `selected`."""
    with started_server(directory) as server, server.selected():
        yield server
