"""The alerting rules, and the programs of Prometheus that evaluate them."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.support.paths import ROOT
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.processes import START_SECONDS

PROMETHEUS, PROMTOOL = (
    shutil.which(name, path=CACHE / "prometheus/usr/bin") or shutil.which(name) for name in ("prometheus", "promtool")
)
needs_prometheus = pytest.mark.skipif(not (PROMETHEUS and PROMTOOL), reason="prometheus or promtool is not installed")
RULES_FILE = ROOT / "deploy/helm/raftkv/files/alerts.yml"
RULES = yaml.safe_load(RULES_FILE.read_text())["groups"][0]["rules"]


def promtool(*arguments: str, cwd: Path | None = None) -> None:
    """Run promtool, which must succeed."""
    # Fewer garbage collections save a third of its processor time.
    env = os.environ | {"GOGC": "400"}
    command = [str(PROMTOOL), *arguments]
    done = subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, timeout=START_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr
