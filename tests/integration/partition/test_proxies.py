"""The scenarios with proxies instead of network namespaces, as a user who is not root gets them.

Faults differ in this form: a proxy cannot drop a packet, so it breaks the connection instead.
"""

import os
from functools import partial
from pathlib import Path

import pytest

from raftkv.store.engine import MANIFEST
from raftkv.testing import until
from tests.integration.partition.cluster import faulty_cluster
from tests.integration.partition.runs import check_scenario
from tests.integration.partition.scenarios import SCENARIOS
from tests.integration.partition.second_fault import LOST

ALWAYS_RUN = {("one-way links", 3)}
"""Scenarios that CI runs. Soak tests run the rest."""
WITHOUT_LINK_FAULTS = {("paused leader", 3)}
"""Scenarios to which proxies add nothing."""
CASES = [
    pytest.param(
        *(name, size),
        id=f"{name.replace(' ', '-')}-{size}",
        marks=[] if (name, size) in ALWAYS_RUN else [pytest.mark.soak],
    )
    for name, scenario in SCENARIOS.items()
    if not scenario.proxies
    for size in (3, 5)
    if (name, size) not in WITHOUT_LINK_FAULTS
]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("name", "size"), CASES)
def test_scenario_with_proxies(name: str, size: int, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    check_scenario(name, size, directory, capsys, proxies=True)


def test_a_member_is_repaired_although_its_connections_break(directory: Path) -> None:
    """Hardly any connection lasts for the whole store."""
    values = {f"large/{number}": os.urandom(1 << 20) for number in range(9)}
    with faulty_cluster(directory, 3, proxies=True) as cluster:
        victim = cluster.followers()[0]
        with victim.client(timeout=60.0) as client:
            for key, value in values.items():
                until(partial(client.put, key, value), "a large value is accepted")
        cluster.kill(victim)
        (victim.data / "member/store" / MANIFEST).write_bytes(b"damaged")
        with cluster.lose_packets(2 * LOST):
            victim.start()
            until(lambda: "repaired the store" in victim.log(), "the member is repaired")
        assert any("will continue after" in member.log() for member in cluster.members)
        victim.wait_ready()
        with victim.client(timeout=60.0) as client:
            assert {key: until(partial(client.get, key), "the member serves").value for key in values} == values
