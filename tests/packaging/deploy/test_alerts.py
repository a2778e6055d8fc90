"""The alerts and the dashboard: the runbook, the unit tests, and a real Prometheus that scrapes a cluster.

Guarantees: safe-rollouts.
"""

import contextlib
import json
import re
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
import yaml

from raftkv.client import Client
from raftkv.supervision.program import spawn
from raftkv.testing import until
from raftkv.transport.peer import rpcs
from raftkv.transport.peer.authentication import CLUSTER_ID, FROM, HISTORY
from tests.packaging.deploy.alert_rules import PROMETHEUS, RULES, needs_prometheus, promtool
from tests.support.certificates import Authority
from tests.support.pages import page_if_served
from tests.support.paths import ROOT
from tests.support.programs.processes import CALL_SECONDS, STABLE_LEADER, cluster, free_ports

DIRECTORY = ROOT / "deploy/prometheus"
type Query = Callable[[str], list[dict[str, str]]]


def test_each_alert_links_to_the_section_that_names_it() -> None:
    for rule in RULES:
        page, anchor = rule["annotations"]["runbook"].split("#")
        parts = (part.partition("\n") for part in (ROOT / page).read_text().split("\n## "))
        sections = {title.lower().replace(" ", "-"): text for title, _, text in parts}
        assert f"`{rule['alert']}`" in sections[anchor]


def test_the_runbook_and_the_unit_tests_cover_exactly_these_alerts() -> None:
    for path in (ROOT / "docs/runbook.md", DIRECTORY / "alerts_test.yml"):
        assert set(re.findall(r"\bRaftkv[A-Z]\w+", path.read_text())) == {rule["alert"] for rule in RULES}


@needs_prometheus
@pytest.mark.parametrize("command", ["check config prometheus.yml", "test rules alerts_test.yml"])
def test_promtool(command: str) -> None:
    promtool(*command.split(), cwd=DIRECTORY)


@contextlib.contextmanager
def prometheus(directory: Path, targets: list[str]) -> Iterator[Query]:
    """Run Prometheus with the example configuration, but with short intervals and alerts that fire at once. Yield a
    function that returns the labels of the results of a query."""
    config = yaml.safe_load((DIRECTORY / "prometheus.yml").read_text())
    assert all((DIRECTORY / name).is_file() for name in config["rule_files"])
    config["rule_files"] = ["alerts.yml"]
    config["global"] = {"scrape_interval": "1s", "evaluation_interval": "500ms"}
    config["scrape_configs"][0]["static_configs"][0]["targets"] = targets
    rules = {"groups": [{"name": "raftkv", "rules": [rule | {"for": "0s"} for rule in RULES]}]}
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    (directory / "alerts.yml").write_text(yaml.safe_dump(rules))
    address = f"127.0.0.1:{free_ports(1)[0]}"

    def api(path: str) -> Any:
        with urllib.request.urlopen(f"http://{address}/api/v1/{path}", timeout=CALL_SECONDS) as response:
            return json.load(response)["data"]

    def query(expression: str) -> list[dict[str, str]]:
        return [one["metric"] for one in api(f"query?query={urllib.parse.quote(expression)}")["result"]]

    def started() -> bool:
        assert process.poll() is None, (directory / "prometheus.log").read_text()
        is_ready = page_if_served(f"http://{address}/-/ready", CALL_SECONDS) is not None
        return is_ready and len(query("up == 1")) == len(targets)

    flags = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/tsdb"]
    with (directory / "prometheus.log").open("wb") as log:
        process = spawn([str(PROMETHEUS), *flags, f"--web.listen-address={address}"], {}, log)
    try:
        until(started, "Prometheus has scraped every member", pause=0.2)
        yield query
        assert {rule["health"] for rule in api("rules")["groups"][0]["rules"]} == {"ok"}
    finally:
        process.kill()
        process.wait()


def check_dashboard(query: Query, client: Client) -> None:
    """Check that every query of the dashboard has data. It ends with an alarm, for the series that only then exist."""
    dashboard = json.loads((ROOT / "deploy/grafana/raftkv.json").read_text())
    expressions = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", ())]
    assert len(expressions) > 20
    (variable,) = (one["query"] for one in dashboard["templating"]["list"] if one["name"] == "job")
    ((metric, label),) = re.findall(r"^label_values\((\w+), (\w+)\)$", variable)
    (job,) = {one[label] for one in query(metric)}

    def expand(expression: str, job: str = job) -> str:
        return expression.replace("$job", job).replace("$__rate_interval", "5m")

    def without_data() -> list[str]:
        client.put("key", "value")
        # The comparison drops NaN, which is the quantile of an empty histogram.
        return [one for one in expressions if not query(f"({expand(one)}) > -Inf")]

    with contextlib.suppress(TimeoutError):
        until(lambda: not without_data(), pause=1)
    assert without_data() == []
    assert [one for one in expressions if query(expand(one, "another"))] == []

    # `or` could hide a misspelt metric.
    client.admin.raise_alarm(client.admin.status().member_id, "NOSPACE")
    for selector in {found for one in expressions for found in re.findall(r"\w+\{.*?\}", expand(one))}:
        until(partial(query, selector), f"{selector} exists", pause=0.2)


@needs_prometheus
def test_a_real_prometheus_fills_the_dashboard_and_alerts_on_a_real_cluster(tmp_path: Path) -> None:
    # The disk of a busy machine may really be slow.
    ignored = ["RaftkvSlowDisk", "RaftkvSlowWrites"]

    def expect(*wanted: tuple[str, str]) -> None:
        def firing() -> set[tuple[str, str]]:
            found = query(f'ALERTS{{alertstate="firing", alertname!~"{"|".join(ignored)}"}}')
            return {(one["alertname"], one.get("instance", "")) for one in found}

        with contextlib.suppress(TimeoutError):
            until(lambda: firing() == set(wanted), pause=0.2)
            return
        assert firing() == set(wanted)

    # A verification depends on the free memory of this machine, and would take its processor time.
    backup = "--backup-url", f"file://{tmp_path}/archive", "--backup-verify=false"
    authority = Authority(tmp_path / "certificates")
    certificate, key = authority.issue("member")
    tls = f"--cert-file={certificate}", f"--key-file={key}"
    with (
        cluster(tmp_path / "members", 3, *STABLE_LEADER, *backup, *tls) as members,
        prometheus(tmp_path, [member.endpoint for member in members.members]) as query,
    ):
        leader = members.leader()
        first, second = members.serving_members(leader)
        with leader.client() as client:
            client.put("key", "value")
            # Rates need two samples.
            until(lambda: len(query("count_over_time(etcd_server_id[5m]) > 2")) == 3, "rates exist", pause=0.2)
            until(lambda: query("raftkv_backup_intact_revision > 0"), "the archive is checked", pause=0.2)
            expect()

            check_dashboard(query, client)
            client.admin.raise_alarm(first.id, "CORRUPT")
            expect(("RaftkvNoSpace", ""), ("RaftkvCorrupt", ""))
            other = {CLUSTER_ID: "1", FROM: "2", HISTORY: "founded-1"}
            with grpc.insecure_channel(first.peer_url.removeprefix("http://")) as channel:

                def is_reported() -> object:
                    with pytest.raises(grpc.RpcError):
                        channel.unary_unary(rpcs.DESCRIBE.path)(b"", metadata=[*other.items()], timeout=CALL_SECONDS)
                    return query("raftkv_strangers")

                until(is_reported, "the stranger is scraped", pause=0.2)
            stranger = "RaftkvStranger", first.endpoint
            expect(("RaftkvNoSpace", ""), ("RaftkvCorrupt", ""), stranger)
            # The alert lasts for five minutes.
            ignored.append(stranger[0])
            # A rule with a misspelt metric or label would be silent for ever.
            selectors = {found for rule in RULES for found in re.findall(r"\w+\{.*?\}", rule["expr"])}
            assert len(selectors) > 15
            assert [one for one in sorted(selectors) if not query(f"last_over_time({one}[5m])")] == []
            client.admin.disarm()
            expect()

        authority.issue("member", expired=True)
        expect(*(("RaftkvCertificateExpiring", member.endpoint) for member in members.members))
        authority.issue("member")
        first.kill()
        expect(("RaftkvMemberDown", first.endpoint))
        leader.kill()
        down = [("RaftkvMemberDown", member.endpoint) for member in (first, leader)]
        # A member that has just started knows no leader. Otherwise this would take an election timeout.
        second.kill()
        second.start()
        expect(*down, ("RaftkvMajorityDown", ""), ("RaftkvNoLeader", ""))
