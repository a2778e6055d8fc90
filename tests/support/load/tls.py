"""The certificates that all servers and clients under load share."""

import atexit
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from tests.support.paths import ROOT


def uses_tls(endpoint: str) -> bool:
    """Return whether the URL of a member requires TLS."""
    return endpoint.startswith("https://")


@cache
def certificates() -> Path:
    """Return a directory with the files of scripts/certs.py. It is removed when this process exits."""
    directory = tempfile.mkdtemp(prefix="raftkv-certs-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    script = ROOT / "scripts" / "certs.py"
    subprocess.run([sys.executable, script, "--directory", directory], stdout=subprocess.DEVNULL, check=True)
    return Path(directory)


def member_flags() -> list[str]:
    """Return the flags for TLS on the client port and between the members."""
    files = {"cert": "server.pem", "key": "server.key"}
    files |= {"peer-cert": "peer.pem", "peer-key": "peer.key", "peer-trusted-ca": "ca.pem"}
    return ["--peer-client-cert-auth", *(f"--{flag}-file={certificates() / name}" for flag, name in files.items())]
