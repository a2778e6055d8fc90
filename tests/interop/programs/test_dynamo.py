"""Dynamo, whose workers register under leases and whose frontends watch them, through Rust's etcd-client."""

import time
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import MemberProcess, until
from tests.interop.programs.harness import RARE_ELECTIONS, Driver, Site, install, urls
from tests.support.programs.installation import Installation
from tests.support.programs.servers import KINDS

pytestmark = [pytest.mark.soak, pytest.mark.parametrize("kind", KINDS)]

TTL_SECONDS = 10
"""Dynamo's default."""
INSTANCES = "v1/instances/"


@pytest.fixture(scope="module")
def dynamo(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    return install(tmp_path_factory.mktemp("dynamo"), "dynamo")


def node(site: Site, dynamo: Installation, name: str, *members: MemberProcess) -> Driver:
    hosts = dict.fromkeys(("DYN_TCP_RPC_HOST", "DYN_TCP_RESPONSE_STREAM_HOST", "DYN_EVENT_PLANE_HOST"), site.host)
    return site.drive(name, dynamo, "dynamo_node", ETCD_ENDPOINTS=urls(*members), **hosts)


def worker(site: Site, dynamo: Installation, name: str, *members: MemberProcess) -> Driver:
    driver = node(site, dynamo, name, *members)
    driver.serve(name)
    return driver


def frontend(site: Site, dynamo: Installation, *members: MemberProcess) -> Driver:
    driver = node(site, dynamo, "frontend", *members)
    driver.discover()
    return driver


def expect(front: Driver, *names: str) -> None:
    until(lambda: front.count() == len(names), f"the frontend knows {names}")
    assert front.ask_all() == list(names)


def leases(client: Client) -> list[int]:
    return [found.lease for found in client.scan(prefix=INSTANCES)]


def test_a_frontend_finds_workers_and_forgets_a_killed_one(kind: str, dynamo: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        site.cluster.start()
        members = site.cluster.members
        first = worker(site, dynamo, "a", *members)
        front = frontend(site, dynamo, *members)
        expect(front, "a")
        worker(site, dynamo, "b", *members)
        expect(front, "a", "b")

        first.process.kill()
        expect(front, "b")


def test_a_worker_and_a_frontend_wait_for_a_starting_cluster(kind: str, dynamo: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        early, front = (node(site, dynamo, name, site.cluster.members[0]) for name in ("a", "frontend"))
        with site.starting():
            calls = site.background.submit(early.serve, "a"), site.background.submit(front.discover)
        for call in calls:
            call.result()
        expect(front, "a")


def test_a_frontend_at_a_late_follower_misses_no_change(kind: str, dynamo: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path, *RARE_ELECTIONS) as site:
        site.cluster.start()
        leader, follower = site.cluster.leader(), site.cluster.followers()[0]
        a, b, c = (worker(site, dynamo, name, leader) for name in "abc")
        front = frontend(site, dynamo, follower)
        expect(front, "a", "b", "c")

        with site.late(follower):
            a.set_registered(False)
            a.set_registered(True)
            b.set_registered(False)
            c.set_registered(False)
        expect(front, "a")


def test_workers_keep_their_leases_through_a_killed_leader(kind: str, dynamo: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        site.cluster.start()
        members = site.cluster.members
        first, _ = (worker(site, dynamo, name, *members) for name in "ab")
        front = frontend(site, dynamo, *members)
        expect(front, "a", "b")
        client = site.client(site.cluster.followers()[0])
        before = leases(client)

        site.kill_leader(site.cluster.leader())
        time.sleep(1.5 * TTL_SECONDS)

        assert leases(client) == before != []
        expect(front, "a", "b")
        first.process.kill()
        expect(front, "b")
