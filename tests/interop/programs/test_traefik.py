"""Traefik, which watches its routes in etcd and reads all of them after each change, through Go's client."""

import contextlib
import http.client
import sys
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.testing import MemberProcess, until
from tests.interop.programs.harness import RARE_ELECTIONS, TRAEFIK, Site, endpoints, needs_traefik, wait_listening
from tests.support.programs.processes import CALL_SECONDS, free_ports
from tests.support.programs.servers import KINDS

pytestmark = [pytest.mark.soak, needs_traefik, pytest.mark.parametrize("kind", KINDS)]

NAMES = ("a", "b", "c")


class Proxy:
    """Traefik in front of a web server. The route NAME passes on the requests for the host NAME."""

    def __init__(self, site: Site, *members: MemberProcess) -> None:
        self._host = site.host
        self._port, self._backend = free_ports(2)
        server = ("http.server", "--bind", site.host, "--directory", site.directory, str(self._backend))
        wait_listening(site.run("backend", sys.executable, "-m", *server), site.host, self._backend)
        flags = ["--global.checkNewVersion=false", f"--entryPoints.web.address={site.host}:{self._port}"]
        self.process = site.run("traefik", TRAEFIK, *flags, f"--providers.etcd.endpoints={endpoints(*members)}")
        wait_listening(self.process, site.host, self._port)

    def add(self, client: Client, name: str) -> None:
        client.put(f"traefik/http/services/{name}/loadBalancer/servers/0/url", f"http://{self._host}:{self._backend}")
        client.put(f"traefik/http/routers/{name}/service", name)
        client.put(f"traefik/http/routers/{name}/rule", f"Host(`{name}`)")

    def remove(self, client: Client, name: str) -> None:
        client.delete(prefix=f"traefik/http/routers/{name}/")

    def _status(self, name: str) -> int:
        with contextlib.closing(http.client.HTTPConnection(self._host, self._port, CALL_SECONDS)) as connection:
            connection.request("HEAD", "/", headers={"Host": name})
            return connection.getresponse().status

    def expect(self, *routed: str) -> None:
        """Wait until exactly these routes exist."""
        wanted = [200 if name in routed else 404 for name in NAMES]
        until(lambda: list(map(self._status, NAMES)) == wanted, f"the routes are {routed}", pause=0.2)


def test_routes_follow_the_keys(kind: str, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        site.cluster.start()
        proxy, client = Proxy(site, *site.cluster.members), site.client(site.cluster.members[0])
        proxy.add(client, "a")
        proxy.expect("a")

        proxy.add(client, "b")
        proxy.remove(client, "a")
        proxy.expect("b")


def test_traefik_waits_for_a_starting_cluster(kind: str, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        with site.starting() as first:
            proxy = Proxy(site, first)
        proxy.add(site.client(first), "a")
        proxy.expect("a")


def test_traefik_at_a_late_follower_misses_no_change(kind: str, tmp_path: Path) -> None:
    with Site(kind, tmp_path, *RARE_ELECTIONS) as site:
        site.cluster.start()
        client, follower = site.client(site.cluster.leader()), site.cluster.followers()[0]
        proxy = Proxy(site, follower)
        proxy.add(client, "a")
        proxy.expect("a")

        with site.late(follower):
            proxy.add(client, "b")
            proxy.remove(client, "a")
            proxy.add(client, "c")
            proxy.remove(client, "b")
        proxy.expect("c")


def test_routes_follow_the_keys_through_a_killed_leader(kind: str, tmp_path: Path) -> None:
    with Site(kind, tmp_path) as site:
        site.cluster.start()
        proxy, client = Proxy(site, *site.cluster.members), site.client(site.cluster.followers()[0])
        proxy.add(client, "a")
        proxy.expect("a")

        site.kill_leader(site.cluster.leader())

        proxy.add(client, "b")
        proxy.expect("a", "b")
