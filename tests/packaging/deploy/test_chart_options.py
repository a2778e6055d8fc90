"""The optional parts of the Helm chart: labels and variables, the network policy, monitoring, and `helm test`."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv.client import Client
from tests.packaging.deploy.chart import CHART, EVERYTHING, MONITORING, NAMESPACE, helm, needs_helm, render, the
from tests.packaging.deploy.pods import installed
from tests.support.programs.processes import CALL_SECONDS

pytestmark = needs_helm
CLIENT, PEER, METRICS = 2379, 2380, 2381


def pod_labels(objects: list[Any], *kinds: str) -> list[dict[str, str]]:
    """Return the labels of the pods that objects of these kinds create."""
    pods = [one["spec"].get("template", one) for one in objects if one["kind"] in kinds]
    assert pods
    return [pod["metadata"]["labels"] for pod in pods]


def selects(selector: Mapping[str, Any], labels: Mapping[str, str]) -> bool:
    assert set(selector) <= {"matchLabels"}
    return bool(selector.get("matchLabels", {}).items() <= labels.items())


def open_ports(objects: list[Any], labels: Mapping[str, str], namespace: str = NAMESPACE) -> set[int]:
    """Return the ports of a member to which the network policy admits a pod, by the rules of Kubernetes' API."""

    def matches(source: Mapping[str, Any]) -> bool:
        spaces = source.get("namespaceSelector", {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}})
        in_namespace = selects(spaces, {"kubernetes.io/metadata.name": namespace})
        return in_namespace and selects(source.get("podSelector", {}), labels)

    policy = the("NetworkPolicy", objects)["spec"]
    assert selects(policy["podSelector"], *pod_labels(objects, "StatefulSet"))
    rules = [rule for rule in policy["ingress"] if not rule.get("from") or any(map(matches, rule["from"]))]
    return {port["port"] for rule in rules for port in rule["ports"]}


def test_optional_objects_are_off_by_default() -> None:
    assert not {one["kind"] for one in render()} & {"NetworkPolicy", "ServiceMonitor", "PrometheusRule"}


def test_labels_annotations_and_variables_arrive_and_change_no_selector() -> None:
    objects = render(**EVERYTHING, monitoring=MONITORING)
    everywhere = [one["metadata"]["labels"] for one in objects] + pod_labels(objects, "StatefulSet", "Job")
    assert {labels.get("team") for labels in everywhere} == {"storage"}
    members = the("StatefulSet", objects)["spec"]
    assert members["template"]["metadata"]["labels"]["tier"] == "1"
    assert members["template"]["spec"]["containers"][0]["env"][-2:] == EVERYTHING["extraEnv"]
    services = {one["metadata"]["name"]: one for one in objects if one["kind"] == "Service"}
    assert services["raftkv"]["metadata"]["annotations"] == EVERYTHING["service"]["annotations"]
    # Kubernetes refuses changes of these two.
    assert members["selector"] == the("StatefulSet", render())["spec"]["selector"]
    assert "team" not in json.dumps(members["volumeClaimTemplates"])
    assert not any(selects(members["selector"], labels) for labels in pod_labels(objects, "Job", "Pod"))


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ({"podLabels": {"app.kubernetes.io/name": "shop"}}, "the chart sets this label"),
        ({"commonLabels": {"tier": 1}}, "tier"),
        ({"extraEnv": [{"name": "ETCD_FORCE_NEW_CLUSTER", "value": "true"}]}, "separate clusters"),
        ({"extraEnv": [{"name": "RAFTKV_INITIAL_CLUSTER_STATE", "value": "new"}]}, "would conflict"),
        ({"networkPolicy": {"clients": [{"matchLabels": {"app": "shop"}}]}}, "matchLabels"),
        ({"monitoring": {"prometheusRule": True}}, "set monitoring.serviceMonitor=true"),
    ],
    ids=str,
)
def test_conflicting_values_are_rejected(values: dict[str, Any], reason: str) -> None:
    done = helm("template", "raftkv", values=values)
    assert done.returncode == 1
    assert reason in done.stderr


def test_only_members_reach_the_peer_port() -> None:
    objects = render(networkPolicy={"enabled": True})
    (member,) = pod_labels(objects, "StatefulSet")
    assert open_ports(objects, member) == {CLIENT, PEER, METRICS}
    assert open_ports(objects, *pod_labels(render("other"), "StatefulSet")) == {CLIENT, METRICS}
    assert open_ports(objects, member, "elsewhere") == {METRICS}


def test_empty_lists_admit_only_the_jobs_of_the_release() -> None:
    objects = render(networkPolicy={"enabled": True, "clients": [], "metrics": []})
    for labels in pod_labels(objects, "Job", "Pod"):
        assert open_ports(objects, labels) == {CLIENT, METRICS}
    for labels in [{}, *pod_labels(render("other"), "Job", "Pod")]:
        assert open_ports(objects, labels) == set()


def test_the_service_monitor_finds_each_member_once_even_if_it_is_not_ready() -> None:
    objects = render(monitoring=MONITORING)
    monitor = the("ServiceMonitor", objects)
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    (endpoint,) = monitor["spec"]["endpoints"]
    (service,) = (
        one["spec"]
        for one in objects
        if one["kind"] == "Service" and selects(monitor["spec"]["selector"], one["metadata"]["labels"])
        if endpoint["port"] in (port["name"] for port in one["spec"]["ports"])
    )
    assert service["publishNotReadyAddresses"]


def test_the_rules_are_the_shared_alerts_for_the_job_of_the_release() -> None:
    shared = CHART / "files/alerts.yml"
    objects = render("shop", monitoring=MONITORING)
    (endpoint,) = the("ServiceMonitor", objects)["spec"]["endpoints"]
    (job,) = (one["replacement"] for one in endpoint["relabelings"] if one["targetLabel"] == "job")
    assert job == "store/shop-raftkv"
    expected = yaml.safe_load(shared.read_text())
    for rule in expected["groups"][0]["rules"]:
        # Every series has a selector, and each of them names the job.
        assert not re.search(r"\b(up|(etcd|raftkv|process)_\w+)\b(?!\{job=~)", rule["expr"])
        rule["expr"] = re.sub(r'job=~"[^"]*"', f'job="{job}"', rule["expr"])
        rule["labels"] |= {"namespace": NAMESPACE, "team": "storage"}
    assert the("PrometheusRule", objects)["spec"] == expected


def test_helm_test_notices_an_alarm_and_one_stopped_member(tmp_path: Path) -> None:
    with installed(tmp_path) as pods:
        pods.start()
        first, _, third = pods.all
        pods.run_test()
        with Client([first.address(CLIENT)], timeout=CALL_SECONDS) as client:
            client.admin.raise_alarm(client.admin.members()[0].id, "NOSPACE")
            with pytest.raises(AssertionError, match="NOSPACE"):
                pods.run_test()
            client.admin.disarm()
        first.execute("raftctl user add root:secret; raftctl user grant-role root root; raftctl auth enable")
        with pytest.raises(AssertionError, match="user name is empty"):
            pods.run_test()
        (tmp_path / "raftkv-root").mkdir()
        (tmp_path / "raftkv-root/user").write_text("root:secret")
        pods.run_test()
        third.stop()
        with pytest.raises(AssertionError, match=f"{third.address(CLIENT)} is unhealthy"):
            pods.run_test(timeout="1s")
