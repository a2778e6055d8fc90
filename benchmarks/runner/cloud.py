"""Builds and runs the programs of the cloud benchmark."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from benchmarks.servers.contenders import Contender
from tests.support.load import go_client
from tests.support.load.errors import CheckFailed
from tests.support.paths import ROOT
from tests.support.programs.etcd_build import build_program

SOURCES = ROOT / "benchmarks" / "generators" / "cloud"
OBJECTS = ROOT / "tests" / "unit" / "raftctl" / "kubernetes" / "data" / "cluster.json"
REGISTRY = ROOT / "build" / "registry.json"
"""The recording for the scenario `join`."""
TIMEOUT_SECONDS = 300
"""Maximum duration of a scenario at its normal size."""
_ISOLATED = ("unshare", "--net")


def missing() -> str:
    """Return why the benchmark cannot run, or an empty string."""
    packages = {"cc": "build-essential", "ip": "iproute2", "unshare": "util-linux", "zstd": "zstd"}
    for program, package in packages.items():
        if not shutil.which(program):
            return f"not installed: {program} (Debian: {package})"
    probe = subprocess.run([*_ISOLATED, "ip", "tuntap", "add", "mode", "tun"], capture_output=True, check=False)
    if probe.returncode:
        return f"namespaces need root and /dev/net/tun: {probe.stderr.decode().strip()}"
    return go_client.missing(SOURCES)


class Cloud:
    """Runs scenarios in `directory`. `scale` multiplies the duration of their loads and their amount of data."""

    def __init__(self, directory: Path, scale: float) -> None:
        model = directory / "model"
        subprocess.run(["cc", "-std=gnu23", "-O2", "-o", model, *SOURCES.glob("model/*.c")], check=True)
        files = f"-model={model}", f"-objects={OBJECTS}", f"-registry={REGISTRY}"
        self._command = str(build_program(SOURCES)), *files, f"-scale={scale}"
        self._directory = directory
        self._timeout = TIMEOUT_SECONDS * max(1.0, scale)

    def measure(self, scenario: str, contender: Contender) -> go_client.Figures:
        """Run a scenario once, on a new cluster.

        Raises:
            CheckFailed: the scenario did not finish.
        """
        with tempfile.TemporaryDirectory(dir=self._directory, ignore_cleanup_errors=True) as scratch:
            try:
                output = subprocess.check_output(
                    [*_ISOLATED, *self._command, scenario, *contender.server.command],
                    cwd=scratch,
                    env={**os.environ, **contender.server.environment},
                    timeout=self._timeout,
                )
            except subprocess.SubprocessError as error:
                raise CheckFailed(f"{scenario} did not finish on {contender.name}: {error}") from error
        figures: go_client.Figures = json.loads(output)
        return figures
