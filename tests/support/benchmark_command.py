"""Runs `make bench` with the smallest settings."""

import json
from pathlib import Path
from typing import Any

import pytest

from benchmarks.commands.run import main
from benchmarks.servers.contenders import missing

needs_h2load = pytest.mark.skipif(bool(missing()), reason=missing())


def bench(directory: Path, works: str, *flags: str) -> tuple[int, list[dict[str, Any]]]:
    """Compare etcd and plain raftkv with one member and without TLS. Return the exit status and the cells."""
    figures = directory / "figures.json"
    small = ["--let-sleep", "--forms=plain", "--tls=off", "--members=1"]
    status = main([*small, *flags, f"--work={works}", f"--dir={directory}", f"--json={figures}"])
    return status, json.loads(figures.read_text())["cells"]
