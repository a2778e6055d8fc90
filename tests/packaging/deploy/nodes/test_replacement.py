"""A replaced pod serves again although DNS has cached its old address. The times are printed beside those of etcd."""

import itertools
import json
import random
import statistics
import time
from typing import Any

import pytest
import yaml

from tests.packaging.deploy.chart import CHART, the
from tests.support.nodes.cluster import SECONDS, Cluster, Namespace
from tests.support.nodes.images import push_etcd

pytestmark = [pytest.mark.soak, pytest.mark.etcd, pytest.mark.timeout(1800)]

REPLACEMENTS = 9
VALUES: dict[str, Any] = {"resources": {"requests": {"cpu": "100m"}}}


def install_etcd(space: Namespace, image: str) -> None:
    """Create the chart's StatefulSet and Services under the name `etcd-raftkv`, with etcd as the program."""
    done = space.helm("template", "etcd", CHART, "--no-hooks", **VALUES)
    assert done.returncode == 0, done.stderr
    objects = [each for each in yaml.safe_load_all(done.stdout) if each["kind"] in ("StatefulSet", "Service")]
    domain = space.host("etcd-raftkv-peers")
    members = ",".join(f"etcd-raftkv-{number}=http://etcd-raftkv-{number}.{domain}:2380" for number in range(3))
    (container,) = the("StatefulSet", objects)["spec"]["template"]["spec"]["containers"]
    container |= {"image": image, "command": ["etcd"], "envFrom": []}
    container["env"] = [variable for variable in container["env"] if variable["name"] == "POD_NAME"]
    container["args"] = [
        *("--name=$(POD_NAME)", "--data-dir=/data/etcd", f"--initial-cluster={members}"),
        *("--listen-client-urls=http://0.0.0.0:2379", f"--advertise-client-urls=http://$(POD_NAME).{domain}:2379"),
        *("--listen-peer-urls=http://0.0.0.0:2380", f"--initial-advertise-peer-urls=http://$(POD_NAME).{domain}:2380"),
        "--listen-metrics-urls=http://0.0.0.0:2381",
    ]
    space.apply(*objects)


def replace(space: Namespace, name: str) -> dict[str, float]:
    """Replace the last pod of a StatefulSet until DNS is out of date when the new one starts. Return the times."""
    for _ in range(10):
        # The kubelet has loops of one and two seconds, with which the replacements must not fall into step.
        time.sleep(random.uniform(0, 2))
        host = space.host(f"{name}-2.{name}-peers")
        times: dict[str, float] = json.loads(space.run("python", "-m", f"{__package__}.stopwatch", host))
        if times.pop("stale"):
            return times
    pytest.fail("DNS does not cache the addresses of pods")


def test_a_replaced_pod_serves_once_the_dns_cache_has_expired(kubernetes: Cluster) -> None:
    runs: dict[str, list[dict[str, float]]] = {"etcd-raftkv": [], "raftkv": []}
    with kubernetes.namespace() as space:
        install_etcd(space, push_etcd(kubernetes.registry))
        done = space.helm("install", "raftkv", CHART, "--wait", f"--timeout={SECONDS}s", **VALUES)
        assert done.returncode == 0, done.stderr
        space.wait_ready(*(f"{name}-{number}" for name in runs for number in range(3)))
        # They take turns, so that other load on the machine slows both down.
        for _ in range(REPLACEMENTS):
            for name, times in runs.items():
                times.append(replace(space, name))

    def mean(name: str, since: str, event: str) -> float:
        """Unlike the median, the mean shows if only some replacements wait for DNS."""
        return statistics.mean(each[event] - each[since] for each in runs[name])

    for span in itertools.product(("deleted", "started"), ("serving", "ready")):
        ours, theirs = mean("raftkv", *span), mean("etcd-raftkv", *span)
        print(f"\n{' to '.join(span)}: raftkv {ours:.2f} s, etcd {theirs:.2f} s, ratio {ours / theirs:.2f}", end="")
