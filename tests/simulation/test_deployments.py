"""Simulated deployments have the shipped settings, enter every state of a member, and survive every scenario."""

import json
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import asdict, replace
from pathlib import Path
from unittest.mock import patch

import pytest
import yaml

from raftctl.cluster.members import CONFIG, configuration, parse_members
from raftkv.embed._settings import plan
from raftkv.pb import rpc_pb2
from raftkv.server.config import Config
from raftkv.server.config.flags import parse
from raftkv.server.member.states import State
from raftkv.simulation.checks import stored
from raftkv.simulation.checks.liveness import BeyondRepair
from raftkv.simulation.deployment.datacenter import Datacenter
from raftkv.simulation.deployment.profiles import PROFILES
from raftkv.simulation.deployment.runbooks import Deployment, configure
from raftkv.simulation.deployment.service import PUT, Service
from raftkv.simulation.options import Options
from raftkv.simulation.world.scheduler import Scheduler
from raftkv.testing.checkers.violation import Violation
from tests.simulation.searching import python
from tests.support.paths import ROOT

CHART = ROOT / "deploy/helm/raftkv"
LOCAL = re.compile(r"name|data_dir|.*_urls|initial_cluster(_token)?|log_.*|sources|first_start_problems|warnings")
"""Fields of `Config` that name a machine or a cluster, or do not affect what a member does."""
TLS = re.compile(r".*_file|.*client_cert_auth|fail_closed")
"""Fields of `Config` for TLS and its certificates, which the simulated network does not have."""
NO_FILE = f"--config-file={os.devnull}"


def chart() -> Config:
    """Render the flags that the chart always sets, with its default values, so that this test needs no Helm."""
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    defaults = {
        "auto-compaction-mode": values["compaction"]["mode"],
        "auto-compaction-retention": values["compaction"]["retention"],
        "quota-backend-bytes": values["quotaBytes"],
    }
    flags, depth = [], 0
    for line in (CHART / "templates/_member.tpl").read_text().splitlines():
        depth += len(re.findall(r"{{-? (?:define|if|with|range) ", line)) - len(re.findall(r"{{-? end ", line))
        found = re.match(r"- .*?--([a-z-]+)=?(.*)", line)
        if found and depth == 1 and not LOCAL.fullmatch(found[1].replace("-", "_")):
            flags.append(f"--{found[1]}={defaults[found[1]] if '{{' in line else found[2] or 'true'}")
    return parse([NO_FILE, *flags, *values["extraArgs"]], {})


def unit() -> Config:
    text = (ROOT / "deploy/systemd/raftkv.service").read_text()
    (command,) = re.findall(r"(?m)^ExecStart=(.*)", text)
    with tempfile.TemporaryDirectory() as folder:
        members = parse_members("a=a,b=b,c=c", {})
        Path(folder, CONFIG).write_text(configuration("a", members, "token", "/var/lib/raftkv", founder=True))
        arguments = command.replace("/etc/raftkv", folder).split()[1:]
        return parse(arguments, dict(re.findall(r"(?m)^Environment=(RAFTKV_\w+)=(.*)", text)))


def compose() -> Config:
    service = yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"]["a"]
    variables = {name: re.sub(r"\${\w+:-(.*)}", r"\1", str(value)) for name, value in service["environment"].items()}
    return parse([NO_FILE, *service.get("command", [])[1:]], variables)


def embed() -> Config:
    peers = "a=127.0.0.1:1,b=127.0.0.1:2,c=127.0.0.1:3"
    launch = plan("a", Path("/data"), peers, tls=None, insecure_peers=True, client_port=None, flags=(), grace=0)
    return parse(launch.arguments, {})


def shared_settings(config: Config) -> dict[str, object]:
    return {name: value for name, value in asdict(config).items() if not (LOCAL.fullmatch(name) or TLS.fullmatch(name))}


@pytest.mark.parametrize("name", PROFILES)
def test_a_profile_has_the_shipped_settings(name: str) -> None:
    shipped = {"chart": chart, "unit": unit, "compose": compose, "embed": embed}[name]()
    assert shared_settings(PROFILES[name].config) == shared_settings(shipped)


def test_the_chart_shares_its_list_and_records_its_founding() -> None:
    variables = re.findall(r"name: RAFTKV_(\w+)", (CHART / "templates/_member.tpl").read_text())
    assert variables == ["INITIAL_CLUSTER", "INITIAL_CLUSTER_STATE"]
    assert "initial-cluster-state: existing" in (CHART / "templates/hooks.yaml").read_text()
    assert PROFILES["chart"].shares_list
    assert PROFILES["chart"].records_founding


RUN_SCENARIOS = """
import gc, itertools, json, logging, os
from raftkv.server.member.states import State
from raftkv.simulation.deployment.scenarios import MAX_SCENARIOS, SCENARIOS
from raftkv.simulation.options import draw
from raftkv.simulation.run import Simulation
gc.disable()
logging.disable()
digests, states = [], set()

def run(seed, faults):
    simulation = Simulation(draw(seed, seconds=1, faults=frozenset(faults)))
    result = simulation.run()
    assert not result.violation, f"--seed {seed} --seconds 1 --faults {','.join(faults)}: {result.violation}"
    assert result.statistics["deployments"]
    digests.append(result.digest)
    states.update(*(machine.states for machine in simulation.datacenter.machines))

for faults in itertools.batched(SCENARIOS, MAX_SCENARIOS):
    run(1, faults)
# These enter the states that depend on the profile and on chance.
for seed in itertools.takewhile(lambda _: states != set(State), range(2, 30)):
    run(seed, ["deployment/wiped-member", "deployment/outage"])
print(json.dumps({"digests": digests, "states": sorted(state.value for state in states)}), flush=True)
# The tasks of killed processes would fail noisily while they are freed.
os._exit(0)
"""


@pytest.mark.slow
def test_scenarios_pass_enter_every_state_and_repeat_exactly() -> None:
    first = python(RUN_SCENARIOS)
    assert first.returncode == 0, first.stderr
    assert {*json.loads(first.stdout)["states"]} == {state.value for state in State}
    second = python(RUN_SCENARIOS, hash_seed="4711")
    assert second.stdout == first.stdout, second.stderr


@pytest.fixture
def sole(monkeypatch: pytest.MonkeyPatch) -> Iterator[Deployment]:
    """A deployment of one member, which keeps its first flags and never crashes."""
    monkeypatch.setattr(Datacenter, "endanger", lambda self, machine: None)
    with closing(Datacenter(Options(seed=1), Scheduler())) as datacenter:
        deployment = Deployment(datacenter, backup=True)
        deployment.profile = PROFILES["compose"]
        deployment.config = replace(deployment.config, snapshot_count=10_000)
        deployment.service = Service(datacenter, deployment.new_cluster(1))
        deployment.install()
        yield deployment


def test_a_needless_force_asks_the_peers_that_only_the_log_names(sole: Deployment) -> None:
    (first,) = sole.machines
    first.running.hold_flushes(60)
    sole.resize(3)
    sole.datacenter.stop(first)
    sole.service.write()
    configure([first], force_new_cluster=True)
    sole.datacenter.start(first)
    sole.check()


def test_restore_from_does_not_use_up_a_later_force(sole: Deployment) -> None:
    datacenter, machines = sole.datacenter, sole.new_cluster(2)
    datacenter.run_for(3)
    sole.service.close()
    configure(machines, restore_from=sole.config.backup_url)
    with closing(Service(datacenter, machines, sole.service)) as restored:
        datacenter.start(*machines)
        restored.check()
        datacenter.run_for(0.1)
    configure(machines, restore_from="", force_new_cluster=True)
    datacenter.start(machines[0])
    Service(datacenter, machines[:1], restored).check()


@pytest.mark.slow
@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize(
    ("mistake", "outcome", "text"),
    [
        ("", BeyondRepair, "is recovering"),
        ("lost", Violation, "^I50"),
        ("foreign", Violation, "^I51"),
        ("recovering without a torn log", Violation, "^I53"),
    ],
)
def test_a_deployment_beyond_repair_is_checked_for_lost_and_foreign_keys(
    sole: Deployment, mistake: str, outcome: type[Exception], text: str
) -> None:
    sole.resize(3)
    datacenter, service = sole.datacenter, sole.service
    if mistake == "lost":
        service.acknowledged.add(b"never written")
    elif mistake == "foreign":
        service.call(PUT, rpc_pb2.PutRequest(key=b"foreign"))
    datacenter.run_for(1.0)
    survivor, *others = sole.machines
    datacenter.stop(*others)
    survivor.process.replica.node.recovering = True
    survivor.disk.torn_log = mistake != "recovering without a torn log"
    with pytest.raises(outcome, match=text):
        sole.check()


@pytest.mark.slow
@pytest.mark.plain_python("replaces a method")
@pytest.mark.parametrize("history", ["running", "restored", "awaiting its restore"])
def test_a_deployment_beyond_repair_may_lack_all_logs_only_before_its_restore(sole: Deployment, history: str) -> None:
    sole.resize(3)
    sole.check()
    datacenter, machines, old = sole.datacenter, [*sole.machines], sole.service
    if history != "running":
        configure(machines, restore_from="file:///archive")
        old.machines = []
        sole.service = Service(datacenter, machines, old)
    if history == "restored":
        sole.service.write()
    survivor, *others = machines
    datacenter.stop(*others)
    survivor.process.replica.node.recovering = survivor.disk.torn_log = True
    # The survivor keeps running, so its log is lost only when the disks are read.
    outcome, text = (BeyondRepair, "is recovering") if history == "awaiting its restore" else (Violation, "^I50")
    with patch.object(stored, "read_log", return_value=None), pytest.raises(outcome, match=text):
        sole.check()
