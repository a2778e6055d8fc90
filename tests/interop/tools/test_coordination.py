"""etcdctl and raftctl share locks and elections on three members."""

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.cli.locking import ETCDCTL, running, wait_queued
from tests.support.programs.etcd_programs import required
from tests.support.programs.processes import Cluster, cluster

pytestmark = required
TTL = 6
RAFTCTL = ()
"""`running` forks raftctl unless it gets another tool."""
ORDERS = [(ETCDCTL, RAFTCTL), (RAFTCTL, ETCDCTL)]


@pytest.fixture(scope="module")
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster(tmp_path_factory.mktemp("coordination"), 3) as live:
        yield live


@pytest.mark.parametrize("tools", ORDERS, ids=["etcdctl first", "raftctl first"])
def test_one_program_waits_for_a_lock_held_by_the_other(tools: tuple[tuple[str, ...], ...], three: Cluster) -> None:
    one, other, _ = (member.endpoint for member in three.members)
    with three.client() as client, running(one, "lock", "shared", tool=tools[0]) as holder:
        assert holder.line().startswith(b"shared/")
        with running(other, "lock", "shared", "--", "echo", "mine", tool=tools[1]) as waiting:
            wait_queued(client, "shared", 2)
            assert waiting.process.poll() is None
            holder.end(signal.SIGINT)
            assert waiting.line() == b"mine\n"
            assert waiting.end().status == 0
        wait_queued(client, "shared", 0)


@pytest.mark.parametrize("tools", ORDERS, ids=["etcdctl first", "raftctl first"])
def test_both_programs_observe_the_leaders_of_both(tools: tuple[tuple[str, ...], ...], three: Cluster) -> None:
    one, other, third = (member.endpoint for member in three.members)
    with (
        three.client() as client,
        running(third, "elect", "-l", "post", tool=ETCDCTL) as etcdctl_observer,
        running(third, "elect", "-l", "post", tool=RAFTCTL) as raftctl_observer,
        running(one, "elect", "post", "first", tool=tools[0]) as first,
    ):
        key = first.line()
        for process in (first, etcdctl_observer, raftctl_observer):
            assert process is first or process.line() == key
            assert process.line() == b"first\n"
        with running(other, "elect", "post", "second", tool=tools[1]) as second:
            wait_queued(client, "post", 2)
            first.end(signal.SIGINT)
            key = second.line()
            for process in (second, etcdctl_observer, raftctl_observer):
                assert process is second or process.line() == key
                assert process.line() == b"second\n"
            second.end(signal.SIGINT)
        wait_queued(client, "post", 0)


def test_etcdctl_keeps_its_lease_and_leadership_while_the_raft_leader_is_killed(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as three, three.client() as client:
        endpoints = three.endpoints
        lease = client.lease(TTL)
        client.put("kept", "v", lease=lease.id)
        with (
            running(endpoints, "lease", "keep-alive", f"{lease.id:x}", tool=ETCDCTL) as keeper,
            running(endpoints, "elect", "post", "one", tool=ETCDCTL) as first,
            running(endpoints, "elect", "-l", "post", tool=ETCDCTL) as observer,
        ):
            assert first.line().startswith(b"post/")
            assert [observer.line().startswith(b"post/"), observer.line()] == [True, b"one\n"]
            assert b"keepalived with TTL" in keeper.line()
            with running(endpoints, "elect", "post", "two", tool=ETCDCTL) as second:
                wait_queued(client, "post", 2)
                killed = three.leader()
                killed.kill()
                deadline = time.monotonic() + 2 * TTL
                while time.monotonic() < deadline:
                    assert b"keepalived with TTL" in keeper.line()
                assert client.get("kept") is not None
                killed.start()
                three.wait_ready(killed)
                assert [tool.process.poll() for tool in (keeper, first, observer, second)] == [None] * 4
                first.end(signal.SIGINT)
                assert second.line().startswith(b"post/")
                assert [observer.line().startswith(b"post/"), observer.line()] == [True, b"two\n"]
                second.end(signal.SIGINT)
