"""vineyard, whose instances each mirror all metadata with one watch, and write under etcd's lock."""

import time
from pathlib import Path

import pytest

from raftkv.supervision.process import ServerProcess
from raftkv.testing import MemberProcess, until
from tests.interop.programs.harness import RARE_ELECTIONS, Driver, Site, install, urls
from tests.support.programs.installation import Installation
from tests.support.programs.servers import KINDS

pytestmark = [pytest.mark.soak, pytest.mark.parametrize("kind", KINDS)]


@pytest.fixture(scope="module")
def vineyard(tmp_path_factory: pytest.TempPathFactory) -> Installation:
    return install(tmp_path_factory.mktemp("vineyard"), "vineyard")


def daemon(site: Site, vineyard: Installation, name: str, *members: MemberProcess) -> ServerProcess:
    (program,) = vineyard.directory.glob("lib/*/site-packages/vineyard/bdist/vineyardd")
    flags = [f"--socket={site.directory / name}.sock", "--size=16M", "--norpc", f"--etcd_endpoint={urls(*members)}"]
    # If its first calls fail, vineyardd starts an etcd of its own. With this command, it exits instead.
    return site.run(name, program, *flags, f"--etcd_cmd={site.directory}/missing")


def connect(site: Site, vineyard: Installation, process: ServerProcess) -> Driver:
    socket = site.directory / f"{process.name}.sock"
    driver = site.drive(f"{process.name}-client", vineyard, "vineyard_client", VINEYARD_IPC_SOCKET=str(socket))
    until(lambda: "will listen on" in process.log() or not process.running(), f"{process} has started")
    assert process.running(), process.log()
    return driver


def instance(site: Site, vineyard: Installation, name: str, *members: MemberProcess) -> Driver:
    return connect(site, vineyard, daemon(site, vineyard, name, *members))


def test_instances_share_objects(kind: str, vineyard: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        site.cluster.start()
        a, b = (instance(site, vineyard, name, *site.cluster.members) for name in "ab")
        a.put("one", 1)
        b.put("two", 2)
        assert a.objects() == b.objects() == {"one": 1, "two": 2}

        a.delete("one")
        assert b.objects() == {"two": 2}


def test_an_instance_waits_for_a_starting_cluster(kind: str, vineyard: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        with site.starting() as first:
            early = daemon(site, vineyard, "a", first)
        a = connect(site, vineyard, early)
        a.put("one", 1)
        assert instance(site, vineyard, "b", site.cluster.members[1]).objects() == {"one": 1}


def test_an_instance_at_a_late_follower_misses_no_change(kind: str, vineyard: Installation, tmp_path: Path) -> None:
    """vineyardd calls all listed members in turn, whatever its flag says, and sets no deadline.

    So a paused follower also stops the writer, on etcd too. The follower is therefore late many times, but briefly.
    """

    def change() -> None:
        a.delete("one")
        a.put("one", 11)
        a.put("two", 2)
        a.put("three", 3)
        a.delete("two")

    with Site(kind, tmp_path, *RARE_ELECTIONS) as site:
        site.cluster.start()
        leader, follower = site.cluster.leader(), site.cluster.followers()[0]
        a, b = instance(site, vineyard, "a", leader), instance(site, vineyard, "b", follower)
        a.put("one", 1)
        assert b.objects() == {"one": 1}

        changes = site.background.submit(change)
        while not changes.done():
            with site.late(follower):
                time.sleep(0.3)
            time.sleep(0.05)
        changes.result()
        assert b.objects() == {"one": 11, "three": 3}


def test_instances_share_objects_through_a_killed_leader(kind: str, vineyard: Installation, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        site.cluster.start()
        a, b = (instance(site, vineyard, name, *site.cluster.members) for name in "ab")
        a.put("one", 1)

        site.kill_leader(site.cluster.leader())
        # vineyardd silently loses a transaction that it sends to a dead member, on etcd too. So let reads go first.
        for _ in site.cluster.members:
            assert a.objects() == b.objects() == {"one": 1}

        b.put("two", 2)
        assert a.objects() == b.objects() == {"one": 1, "two": 2}
