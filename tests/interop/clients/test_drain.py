"""etcd's Go client loses no put because a member drains its clients.

Guarantees: drained-clients.
"""

import contextlib
import time
from pathlib import Path

import pytest

from raftkv.client._core.tls import ClientTls
from raftkv.testing.waiting import WAIT_TIMEOUT_SECONDS, until
from tests.integration.cluster.store_files import flip_bit
from tests.support.load import go_client
from tests.support.load.steady_puts import STEADY, steady_puts
from tests.support.load.tls import certificates, member_flags
from tests.support.programs import processes
from tests.support.programs.forking import ForkingCluster
from tests.support.programs.processes import wait_log

DRAIN_SECONDS = 4.0
"""Time for which the client writes afterwards. It is longer than 100 attempts without delays would take."""


@pytest.mark.parametrize(("stalled", "tls"), [(False, False), (True, True)])
def test_no_put_fails_once_the_member_drains_its_clients(stalled: bool, tls: bool) -> None:
    """The Go client also keeps its watches and leases, one of each on that member. That watch is merely late."""
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    ca = certificates() / "ca.crt" if tls else None
    flags = member_flags() if tls else []
    trust = ClientTls(ca=ca) if tls else None
    with ForkingCluster(3, flags=flags, tls=trust, peer_tls=tls) as cluster:
        victim = cluster.followers()[0]
        urls = [f"{'https' if tls else 'http'}://{member.direct_endpoint}" for member in cluster.members]
        with (
            steady_puts(urls, 50, ca=ca, streams=True) as puts,
            cluster.slow_disk(victim, 2 * DRAIN_SECONDS) if stalled else cluster.isolate(victim),
        ):
            until(lambda: "draining clients to the other members" in victim.log(), "the member drains its clients")
            since = time.time()
            time.sleep(DRAIN_SECONDS)
        # A stalled member serves its clients until it drains them.
        assert stalled or puts.failures, "the fault did not affect the Go client"
        assert [error for began, error in puts.failures if since < began < since + DRAIN_SECONDS] == []


@pytest.mark.parametrize("endpoints", [pytest.param(1, marks=pytest.mark.soak), 3])
def test_puts_wait_for_a_quorum_if_all_members_drain(endpoints: int) -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    with ForkingCluster(3) as cluster:
        urls = [f"http://{member.direct_endpoint}" for member in cluster.members[:endpoints]]
        with steady_puts(urls, 5, timeout=WAIT_TIMEOUT_SECONDS) as puts, cluster.partition(*cluster.members):
            until(lambda: all("draining clients" in member.log() for member in cluster.members), "all members drain")
            since = time.time()
            time.sleep(DRAIN_SECONDS)
        # A busy machine may cause another election, in which puts time out.
        assert [error for began, error in puts.failures if began > since and "timed out" not in error] == []


def test_puts_outlast_the_timeout_of_a_request_at_a_member_that_does_not_drain() -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    with ForkingCluster(2) as cluster:
        member = cluster.followers()[0]
        urls = [f"http://{member.direct_endpoint}"]
        with steady_puts(urls, 5, timeout=WAIT_TIMEOUT_SECONDS) as puts, cluster.isolate(member):
            until(lambda: not member.status().leader_id, "the member has no leader")
            since = time.time()
            time.sleep(2 * DRAIN_SECONDS)
        assert [error for began, error in puts.failures if began > since] == []


def test_puts_are_not_forwarded_to_a_silent_leader() -> None:
    """The follower keeps its leader for at least 3 s, and a forwarded put would time out after 11 s."""
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    with ForkingCluster(2, flags=["--heartbeat-interval=50", "--election-timeout=3000"]) as cluster:
        urls = [f"http://{cluster.followers()[0].direct_endpoint}"]
        with steady_puts(urls, 10, timeout=WAIT_TIMEOUT_SECONDS) as puts, cluster.pause(cluster.leader()):
            since = time.time() + 2.0
            time.sleep(15.0)
        assert [error for began, error in puts.failures if began > since] == []


def test_no_put_fails_because_a_member_cannot_write_its_audit_log(tmp_path: Path) -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    folder = tmp_path / "audit"
    folder.mkdir()
    with processes.Cluster(tmp_path, 3) as cluster:
        victim = cluster.members[0]
        victim.set_flag("--audit-log", str(folder / "log"))
        cluster.start()
        with steady_puts([f"http://{member.endpoint}" for member in cluster.members], 50) as puts:
            folder.rename(tmp_path / "moved")
            processes.wait_log(victim, "draining clients to the other members, because this member cannot write its")
            assert not any(map(victim.responds, ("/readyz", "/health")))
            time.sleep(DRAIN_SECONDS)
            folder.mkdir()
            until(lambda: victim.responds("/readyz"), "the member is ready again")
            until(lambda: '"event":"gap"' in (folder / "log").read_text(), "the member's next call records the gap")
        assert puts.failures == []


def test_no_put_fails_because_a_member_is_repaired() -> None:
    if reason := go_client.missing(STEADY):
        pytest.skip(reason)
    ca, value = certificates() / "ca.crt", b"the value that is damaged on disk"
    flags = [*member_flags(), "--scrub-interval=200ms"]
    with ForkingCluster(3, flags=flags, tls=ClientTls(ca=ca), peer_tls=True) as cluster:
        victim = cluster.followers()[0]
        cluster.client().put("bad", value.decode())

        def file_with_value() -> Path | None:
            with contextlib.suppress(FileNotFoundError):
                return next((path for path in victim.data.glob("member/store/*") if value in path.read_bytes()), None)
            return None

        for other in cluster.others(victim):
            # The client returns to the member a few times during the repair.
            cluster.failpoint(other, "snapshot-sending", "delay(1.5)")
        path = until(file_with_value, "a flush")
        with steady_puts([f"https://{member.direct_endpoint}" for member in cluster.members], 100, ca=ca) as puts:
            flip_bit(path, path.read_bytes().index(value))
            until(lambda: "serving all clients again" in victim.log(), "the member returns")
            cluster.wait_ready()
        wait_log(victim, "repaired the store from member")
        assert puts.failures == []
