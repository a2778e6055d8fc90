"""Runs Helm on the chart. `.ci/install` installs it."""

import json
import shutil
import subprocess
from collections.abc import Mapping
from functools import cache
from typing import Any

import pytest
import yaml

from tests.support.paths import ROOT
from tests.support.programs.etcd_build import CACHE
from tests.support.programs.processes import START_SECONDS

HELM = shutil.which("helm", path=CACHE / "helm-4.2.0/bin") or shutil.which("helm")
needs_helm = pytest.mark.skipif(HELM is None, reason="helm is not installed")
CHART = ROOT / "deploy/helm/raftkv"
GUIDE = ROOT / "docs/helm.md"
NAMESPACE = "store"
TLS = {port: {"secretName": f"{port}-secret", "perPod": True, "revocationList": True} for port in ("client", "peer")}
EVERYTHING: dict[str, Any] = {
    "image": {"repository": "registry.example.com/raftkv", "tag": "7", "pullSecrets": ["registry"]},
    "members": 5,
    "clusterToken": "a: token",
    "clusterDomain": "example.internal",
    "storage": {"size": "32Gi", "className": "fast"},
    "quotaBytes": 8 << 30,
    "compaction": {"mode": "revision", "retention": 5_000_000},
    "tls": TLS,
    "backup": {"url": "s3://backups/a", "recipients": ["age1a", "age1b"], "secretName": "s3", "claimName": "archive"},
    "spreading": "preferred",
    "resources": {"limits": {"memory": "2Gi"}},
    "extraArgs": ["--log-format=json"],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "storage", "operator": "Exists"}],
    "priorityClassName": "system-cluster-critical",
    "serviceAccountName": "default",
    "podAnnotations": {"prometheus.io/port": "2381"},
    "commonLabels": {"team": "storage"},
    "podLabels": {"tier": "1"},
    "service": {"annotations": {"service.kubernetes.io/topology-mode": "Auto"}},
    "extraEnv": [
        {"name": "TZ", "value": "UTC"},
        {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
    ],
    "networkPolicy": {"enabled": True, "clients": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]},
}
"""Values that use every optional part of the templates, except for `MONITORING`."""
MONITORING = {
    "serviceMonitor": True,
    "prometheusRule": True,
    "labels": {"release": "prometheus"},
    "alertLabels": {"team": "storage"},
}
"""The value `monitoring` with both objects, which an API server accepts only with the Prometheus Operator's CRDs."""


def helm(
    *arguments: str, values: Mapping[str, Any], variables: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command of Helm, which may fail, on the chart. By default, the values name an image and need no TLS."""
    return subprocess.run(
        [str(HELM), *arguments, str(CHART), f"--namespace={NAMESPACE}", "--values=-"],
        input=json.dumps({"image": {"repository": "registry.example.com/raftkv"}, "allowPlaintext": True, **values}),
        env=variables,
        capture_output=True,
        text=True,
        timeout=START_SECONDS,
        check=False,
    )


def render(release: str = "raftkv", **values: Any) -> list[Any]:
    """Return the objects of a release."""
    return list(yaml.load_all(_manifests(release, json.dumps(values)), yaml.CSafeLoader))


@cache
def _manifests(release: str, values: str) -> str:
    done = helm("template", release, values=json.loads(values))
    assert done.returncode == 0, done.stderr
    return done.stdout


def the(kind: str, objects: list[Any]) -> Any:
    """Return the only object of a kind."""
    (found,) = (one for one in objects if one["kind"] == kind)
    return found
