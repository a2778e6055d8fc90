"""`raftctl doctor` names a full link and a distant leader, and its remedies help."""

import re
import subprocess

import pytest

from raftkv.admin.doctor.remedies import Remedy
from raftkv.testing import Cluster
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import STABLE_LEADER
from tests.support.remedies import advised, run, wait_gone, writing


def test_a_full_link_gets_more_bandwidth() -> None:
    try:
        three = Cluster(flags=STABLE_LEADER, network="namespaces")
    except OSError as error:
        pytest.skip(str(error))
    with three, three.leader().client(timeout=60) as client, writing(client, bytes(500_000)):
        qdisc = ["nsenter", "--net", f"--target={three.leader().pid}", "tc", "qdisc"]
        limit = ["tbf", "rate", "8mbit", "burst", "32k", "latency", "50ms"]
        subprocess.run([*qdisc, "add", "dev", "eth0", "root", *limit], check=True, timeout=60)
        found = advised(three.endpoints, "full-link", Remedy.MORE_BANDWIDTH, flags=["--observe=3s"])
        assert found["summary"].startswith(f"The link from {three.leader().name} to ")
        assert re.fullmatch(r"It delivered [\d.]+ [KM]iB/s.", found["evidence"][1])
        subprocess.run([*qdisc, "del", "dev", "eth0", "root"], check=True, timeout=60)
        wait_gone(three.endpoints, "full-link")


def test_a_distant_leader_hands_over() -> None:
    with ForkingCluster(flags=STABLE_LEADER) as three:
        distant = three.leader()
        three.delay(0.2, distant, three.others(distant))
        three.delay(0.2, three.others(distant), distant)
        found = advised(three.endpoints, "distant-leader", Remedy.CLOSER_LEADER)
        assert found["members"] == [distant.name]
        run(three, *found["commands"])
        assert three.leader(other_than=distant)
        wait_gone(three.endpoints, "distant-leader")
