"""With the default timeouts, clients soon stop using a member that is cut off or has a stalled disk."""

from pathlib import Path

import pytest

from raftkv.client._core.tls import ClientTls
from raftkv.testing import Cluster
from tests.support.faults.syncs import NotPermitted
from tests.support.load import go_client
from tests.support.load.outage import CUT_OFF, DEFAULT_TIMEOUTS, STALLED, measure
from tests.support.load.steady_puts import STEADY
from tests.support.load.tls import certificates, member_flags


@pytest.mark.soak
@pytest.mark.parametrize("fault", [CUT_OFF, STALLED])
def test_puts_fail_only_in_the_first_seconds(fault: str, tmp_path: Path) -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    flags, trust = [*DEFAULT_TIMEOUTS, *member_flags()], ClientTls(ca=certificates() / "ca.crt")
    with Cluster(3, flags=flags, directory=tmp_path, tls=trust, peer_tls=True) as cluster:
        try:
            puts = measure(cluster, fault, seconds=30.0, rate=15, leader=False)
        except NotPermitted as error:
            pytest.skip(str(error))
        assert any("draining clients" in member.log() for member in cluster.members), "the fault had no effect"
    assert len(puts.failures) < 0.2 * puts.count / 3
