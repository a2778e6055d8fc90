"""Runs `python -m benchmarks` in a subprocess, because tests do not import the benchmarks."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.paths import PYTHONPATH, ROOT

needs_h2load = pytest.mark.skipif(not shutil.which("h2load"), reason="not installed: h2load (Debian: nghttp2-client)")


def python(*arguments: str, **environment: str) -> int:
    """Run Python where it can import the benchmarks, and return its exit status."""
    environment = {**os.environ, "PYTHONPATH": PYTHONPATH, **environment}
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, env=environment, check=False).returncode


def bench(directory: Path, works: str, *flags: str, **environment: str) -> tuple[int, list[dict[str, Any]]]:
    """Compare etcd and plain raftkv with one member and without TLS. Return the exit status and the cells."""
    figures = directory / "figures.json"
    small = ["--let-sleep", "--forms=plain", "--tls=off", "--members=1", f"--dir={directory}", f"--json={figures}"]
    status = python("-m", "benchmarks", *small, f"--work={works}", *flags, **environment)
    return status, json.loads(figures.read_text())["cells"]
