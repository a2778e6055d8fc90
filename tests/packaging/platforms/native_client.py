"""Use the installed client and raftctl on this system, without emulation:
`python -m tests.packaging.platforms.native_client`.

The server is etcd, which is built with Go, because members of raftkv do not run on Windows, nor does the test suite.
"""

import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.programs import etcd_build

BOUND_SECONDS = 120
USE_CLIENT = Path(__file__).parents[1] / "installation/use_client.py"


def python(*arguments: str, stdin: bytes = b"") -> bytes:
    """Run Python without the working directory in its path, and return its output."""
    command = [sys.executable, "-P", *arguments]
    return subprocess.run(command, input=stdin, stdout=subprocess.PIPE, timeout=BOUND_SECONDS, check=True).stdout


def use(endpoint: str, directory: str) -> None:
    """Run raftctl and both clients against an empty server."""
    raftctl = ("-m", "raftctl", "--endpoints", endpoint, "--dial-timeout", "60s", "--command-timeout", "60s")
    # Text mode on Windows would change these bytes.
    value, saved = b"\xff\r\n\x1a", f"{directory}/saved.db"
    assert python(*raftctl, "put", "key", stdin=value) == b"OK\n"
    assert python(*raftctl, "get", "key") == b"key\n" + value + b"\n"
    assert python(*raftctl, "lock", "name", "--", sys.executable, "-c", "print('locked')").strip() == b"locked"
    python(*raftctl, "snapshot", "save", saved)
    python(*raftctl, "snapshot", "status", saved)
    assert python(str(USE_CLIENT), endpoint).strip() == b"OK"


def main() -> None:
    """Start etcd, use it, and stop it."""
    if not etcd_build.DIRECTORY.exists():
        etcd_build.build()
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        client, peer = (f"http://127.0.0.1:{listener.getsockname()[1]}" for listener in (one, other))
    flags = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen([etcd_build.find("etcd"), *flags, "--log-level=error"], cwd=directory) as server,
    ):
        try:
            use(client, directory)
        finally:
            server.kill()
    print("OK")


if __name__ == "__main__":
    main()
