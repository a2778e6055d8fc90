"""NIXL, whose agents publish the addresses of their memory in etcd, through etcd-cpp-apiv3.

It never repeats a call or a watch, and it discards a watch response that does not have exactly one event.
"""

from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import MemberProcess, until
from tests.interop.programs.harness import RARE_ELECTIONS, Driver, Site, install, urls, watchers
from tests.support.programs.installation import Installation
from tests.support.programs.servers import SLOW_KINDS

pytestmark = pytest.mark.parametrize("kind", SLOW_KINDS)

METADATA = "/nixl/agents//owner/metadata"


@pytest.fixture(scope="module")
def nixl(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    return install(tmp_path_factory.mktemp("nixl"), "nixl")


def agent(site: Site, nixl: Installation, name: str, *members: MemberProcess) -> Driver:
    """Return an agent that uses these members. `start` creates it."""
    transport = {"UCX_TLS": "tcp,self", "UCX_NET_DEVICES": "lo"}
    return site.drive(name, nixl, "nixl_agent", NIXL_ETCD_ENDPOINTS=urls(*members), **transport)


def publish(owner: Driver, client: Client, *, withdraw_first: bool = False) -> None:
    """Publish the owner's metadata, and wait until it is stored."""
    before = client.put("marker", "")
    if withdraw_first:
        owner.withdraw()
    owner.publish()
    until(lambda: (found := client.get(METADATA)) and found.create_revision > before, "the metadata is stored")


def follow(reader: Driver, member: MemberProcess) -> None:
    """Let a reader load the owner's metadata. It must be the only watcher at its member."""
    until(lambda: watchers(member) == 0, "the reader has ended its previous watch")
    reader.fetch("owner")
    until(lambda: watchers(member) == 1 and reader.knows("owner"), "the reader has the metadata, and watches it")


def wait_forgotten(reader: Driver) -> None:
    def forgotten() -> bool:
        assert "unexpected number of events" not in reader.process.log()
        return not reader.knows("owner")

    until(forgotten, "the reader has dropped the withdrawn metadata")


def test_metadata_that_is_published_at_a_starting_cluster_is_stored(
    kind: str, nixl: Installation, tmp_path: Path
) -> None:
    def publish_during(start: str) -> None:
        owner = agent(site, nixl, start, site.cluster.members[0])
        with site.starting() as first:
            owner.start(start, "")
            owner.publish()
        client, key = site.client(first), METADATA.replace("owner", start)
        until(lambda: client.get(key) or "Failed" in owner.process.log(), "the agent has its response")
        assert "Failed" not in owner.process.log()

    with Site(kind, tmp_path) as site:
        publish_during("first-start")
        site.cluster.stop()
        publish_during("restart")


def test_an_agent_at_a_late_follower_misses_no_withdrawal(kind: str, nixl: Installation, tmp_path: Path) -> None:
    """The follower applies the deletion and the next put together, but must send them in two responses."""
    with Site(kind, tmp_path, *RARE_ELECTIONS) as site:
        site.cluster.start()
        leader, follower = site.cluster.leader(), site.cluster.followers()[0]
        owner, reader = agent(site, nixl, "owner", leader), agent(site, nixl, "reader", follower)
        owner.start("owner", "")
        reader.start("reader", "")
        client = site.client(leader)
        publish(owner, client)
        for _ in range(5):
            follow(reader, follower)
            with site.late(follower):
                publish(owner, client, withdraw_first=True)
            wait_forgotten(reader)

        follow(reader, follower)
        owner.withdraw()
        wait_forgotten(reader)
        assert site.client(follower).get(METADATA) is None


def test_only_the_agent_at_a_killed_leader_misses_a_withdrawal(kind: str, nixl: Installation, tmp_path: Path) -> None:
    """NIXL does not resume a broken watch. So that agent keeps the withdrawn metadata, on etcd too."""
    with Site(kind, tmp_path) as site:
        site.cluster.start()
        owner = agent(site, nixl, "owner", *site.cluster.members)
        leader, follower = site.cluster.leader(), site.cluster.followers()[0]
        reader, stranded = agent(site, nixl, "reader", follower), agent(site, nixl, "stranded", leader)
        address = owner.start("owner", "a block of the cache")
        client = site.client(follower)
        publish(owner, client)
        for one, member in ((reader, follower), (stranded, leader)):
            one.start(one.process.name, "")
            follow(one, member)

        site.kill_leader(leader)
        publish(owner, client, withdraw_first=True)

        wait_forgotten(reader)
        follow(reader, follower)
        assert reader.read("owner", address) == "a block of the cache"
        assert stranded.knows("owner")
