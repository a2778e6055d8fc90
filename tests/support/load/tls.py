"""The certificates that all servers and clients of a benchmark share."""

import atexit
import shutil
import subprocess
import sys
import tempfile
from functools import cache
from pathlib import Path

from benchmarks import ROOT


def uses_tls(endpoint: str) -> bool:
    """Return whether the URL of a member requires TLS."""
    return endpoint.startswith("https://")


@cache
def certificates() -> Path:
    """Return a directory with the files of `make certs`. It is removed when this process exits."""
    directory = tempfile.mkdtemp(prefix="raftkv-certs-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    script = ROOT / "scripts" / "certs.py"
    subprocess.run([sys.executable, script, "--directory", directory], stdout=subprocess.DEVNULL, check=True)
    return Path(directory)
