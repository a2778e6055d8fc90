"""The scenarios with proxies instead of network namespaces, as a user who is not root gets them.

Faults differ in this form: a proxy cannot drop a packet, so it breaks the connection instead.
"""

from pathlib import Path

import pytest

from tests.integration.partition.runs import check_scenario
from tests.integration.partition.scenarios import SCENARIOS

ALWAYS_RUN = {("snapshot installed", 5), ("paused leader", 5), ("one-way links", 3)}
"""Scenarios that CI runs: two with broken connections, and one with cuts. The soak tests run all of them."""
CASES = [
    pytest.param(
        *(name, size),
        id=f"{name.replace(' ', '-')}-{size}",
        marks=[] if (name, size) in ALWAYS_RUN else [pytest.mark.soak],
    )
    for name, scenario in SCENARIOS.items()
    if not scenario.proxies
    for size in (3, 5)
]


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("name", "size"), CASES)
def test_scenario_with_proxies(name: str, size: int, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    check_scenario(name, size, directory, capsys, proxies=True)
