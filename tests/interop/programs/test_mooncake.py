"""Mooncake Store, whose masters elect one of them with a lease of 5 s, through Go's client.

Its clients watch the elected master, and publish their memory in etcd. A new master starts with an empty index, so a
lost lease costs the whole cache.
"""

import itertools
import time
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.supervision.process import ServerProcess
from raftkv.testing import MemberProcess, until
from tests.interop.programs.harness import Driver, Site, endpoints, install, wait_listening
from tests.support.programs.installation import Installation
from tests.support.programs.processes import free_ports
from tests.support.programs.servers import KINDS

pytestmark = [pytest.mark.soak, pytest.mark.parametrize("kind", KINDS)]

TTL_SECONDS = 5
VIEW = "mooncake-store/mooncake_cluster/master_view"
"""The key with the address of the elected master."""
_objects = itertools.count()


@pytest.fixture(scope="module")
def mooncake(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    return install(tmp_path_factory.mktemp("mooncake"), "mooncake")


def master(site: Site, mooncake: Installation, *members: MemberProcess) -> ServerProcess:
    """Start a master. Its name is its address."""
    port, metrics = free_ports(2)
    flags = [f"--rpc_address={site.host}", f"--rpc_port={port}", f"--metrics_port={metrics}"]
    flags += ["--enable_ha", f"--etcd_endpoints={endpoints(*members)}"]
    return site.run(f"{site.host}:{port}", mooncake.directory / "bin/mooncake_master", *flags)


def wait_elected(process: ServerProcess, client: Client) -> None:
    until(lambda: (view := client.get(VIEW)) and view.value == process.name.encode(), f"{process} is elected")
    host, port = process.name.split(":")
    wait_listening(process, host, int(port))


def store(site: Site, mooncake: Installation, name: str, *members: MemberProcess) -> Driver:
    driver = site.drive(name, mooncake, "mooncake_store")
    assert driver.setup(site.host, endpoints(*members)) == 0, driver.process.log()
    return driver


def share(writer: Driver, reader: Driver) -> str:
    """Pass a new object from one client to the other, as soon as both use the elected master. Return its key."""
    key = f"object-{next(_objects)}"
    until(lambda: writer.put(key, "a block of the cache") == 0, "the object is stored", pause=0.5)
    until(lambda: reader.get(key) == "a block of the cache", "the object is read", pause=0.5)
    return key


def test_clients_share_objects_and_follow_the_next_master(kind: str, mooncake: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path, isolated=True) as site:
        site.cluster.start()
        members, client = site.cluster.members, site.client(site.cluster.members[0])
        active = master(site, mooncake, *members)
        wait_elected(active, client)
        standby = master(site, mooncake, *members)
        writer, reader = (store(site, mooncake, name, *members) for name in ("writer", "reader"))
        share(writer, reader)

        active.kill()
        wait_elected(standby, client)
        share(writer, reader)


def test_a_master_is_elected_at_a_starting_cluster(kind: str, mooncake: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path, isolated=True) as site:
        with site.starting() as first:
            active = master(site, mooncake, first)
        wait_elected(active, site.client(first))
        share(*(store(site, mooncake, name, first) for name in ("writer", "reader")))


def test_a_client_at_a_late_follower_finds_the_next_master(kind: str, mooncake: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path, isolated=True) as site:
        site.cluster.start()
        leader, follower = site.cluster.leader(), site.cluster.followers()[0]
        client = site.client(leader)
        active = master(site, mooncake, leader)
        wait_elected(active, client)
        standby = master(site, mooncake, leader)
        writer, reader = store(site, mooncake, "writer", leader), store(site, mooncake, "reader", follower)
        share(writer, reader)

        with site.late(follower):
            active.kill()
            wait_elected(standby, client)
        share(writer, reader)


def test_the_cache_survives_a_killed_leader(kind: str, mooncake: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path, isolated=True) as site:
        site.cluster.start()
        members, client = site.cluster.members, site.client(site.cluster.followers()[0])
        wait_elected(master(site, mooncake, *members), client)
        writer, reader = (store(site, mooncake, name, *members) for name in ("writer", "reader"))
        key, view = share(writer, reader), client.get(VIEW)

        site.kill_leader(site.cluster.leader())
        time.sleep(2 * TTL_SECONDS)

        assert client.get(VIEW) == view
        assert store(site, mooncake, "newcomer", *members).get(key) == "a block of the cache"
