"""The alerting rules, and the programs of Prometheus that evaluate them."""

import shutil

import pytest
import yaml

from tests.support.paths import ROOT
from tests.support.programs.etcd_build import CACHE

PROMETHEUS, PROMTOOL = (
    shutil.which(name, path=CACHE / "prometheus/usr/bin") or shutil.which(name) for name in ("prometheus", "promtool")
)
needs_prometheus = pytest.mark.skipif(not (PROMETHEUS and PROMTOOL), reason="prometheus or promtool is not installed")
RULES_FILE = ROOT / "deploy/helm/raftkv/files/alerts.yml"
RULES = yaml.safe_load(RULES_FILE.read_text())["groups"][0]["rules"]
