"""The outage benchmark causes its faults, and counts the puts that fail because of them."""

from pathlib import Path

import pytest

from benchmarks.commands.outage import CUT_OFF, STALLED, measure, start
from benchmarks.servers.contenders import PLAIN
from tests.support.load import go_client
from tests.support.load.steady_puts import STEADY
from tests.support.syncs import NotPermitted


@pytest.mark.soak
@pytest.mark.parametrize("fault", [CUT_OFF, STALLED])
def test_puts_fail_only_in_the_first_seconds(fault: str, tmp_path: Path) -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    with start(PLAIN, tmp_path, tls=True) as cluster:
        try:
            puts = measure(cluster, fault, seconds=30.0, rate=15, leader=False)
        except NotPermitted as error:
            pytest.skip(str(error))
    assert 0 < len(puts.failures) < 0.2 * puts.count / 3
