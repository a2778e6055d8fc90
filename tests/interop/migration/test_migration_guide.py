"""The commands of docs/etcd.md that migrate, in both directions, with clients that hold leases, locks and watches."""

import contextlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raftkv.client import Client
from raftkv.supervision.program import RAFTKV
from raftkv.testing import until
from tests.support.guides import Shell, commands
from tests.support.programs import etcd_build, nginx, stand_in
from tests.support.programs.etcd_programs import ETCD, required
from tests.support.programs.processes import Cluster
from tests.support.programs.raftctl import environment
from tests.support.programs.servers import serve, serve_members

SECONDS = 60
TTL = 600
FROM_ETCD, TO_ETCD, START_MIRROR, STOP_MIRROR = (command for command, _ in commands("etcd.md", "Migrate"))


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    path = stand_in.search_path(str(etcd_build.DIRECTORY), os.environ["PATH"])
    variables = environment(PATH=path, ETCDCTL_COMMAND_TIMEOUT="60s", ETCDCTL_DIAL_TIMEOUT="60s")
    with contextlib.closing(Shell(tmp_path, variables)) as shell:
        shell.run("set -e")
        yield shell


@required
@pytest.mark.parametrize("source", ["etcd", "raftkv"])
def test_a_snapshot_keeps_leases_watches_and_the_order_of_a_lock(source: str, shell: Shell, tmp_path: Path) -> None:
    with (
        ThreadPoolExecutor() as pool,
        serve_members(source, tmp_path, 1) as group,
        Client(group.endpoints, timeout=SECONDS) as client,
        client.lease(TTL) as lease,
        client.watch("service") as watch,
    ):
        client.put("service", "old", lease=lease)
        holder = client.lock("job", ttl=TTL).acquire(timeout=SECONDS)
        waiter = pool.submit(client.lock("job", ttl=TTL).acquire, timeout=5 * SECONDS)
        until(lambda: client.count("job/") == 2, "the waiter is in the queue")
        before = list(client.scan())

        shell.run(f"OLD={group.endpoints}\n{FROM_ETCD if source == 'etcd' else TO_ETCD}")
        (member,) = group.members
        member.kill()
        member.set_flag("--data-dir", str(tmp_path / "migrated"))
        member.start(RAFTKV if source == "etcd" else ETCD)
        member.wait_ready()

        assert list(client.scan()) == before
        lease.renew()
        client.put("service", "new", lease=lease)
        assert [watch.next(SECONDS).value for _ in range(2)] == [b"old", b"new"]
        assert not waiter.done()
        holder.release()
        assert waiter.result(SECONDS).token > holder.token


@required
@pytest.mark.parametrize(("source", "destination"), [("etcd", "raftkv"), ("raftkv", "etcd")])
def test_a_mirror_keeps_sessions_and_frees_locks(source: str, destination: str, shell: Shell, tmp_path: Path) -> None:
    with (
        serve(source, tmp_path / "old") as here,
        serve(destination, tmp_path / "new") as there,
        Client(here, timeout=SECONDS) as old,
        Client(there, timeout=SECONDS) as new,
        old.watch("service") as watch,
    ):
        session, keyless = old.lease(TTL), old.lease(TTL + 1)
        old.put("service", "before", lease=session)
        holder = old.lock("job", ttl=TTL).acquire(timeout=SECONDS)
        shell.run(f"OLD={here} NEW={there}\n{START_MIRROR}")
        until(lambda: new.get(holder.key), "the lock is copied")
        old.put("service", "during", lease=session)
        assert [watch.next(SECONDS).value for _ in range(2)] == [b"before", b"during"]
        holder.release()
        with old.lock("forgotten", ttl=10).acquire(timeout=SECONDS) as forgotten:
            until(lambda: new.get(forgotten.key), "the lock that nobody stops is copied")
            shell.run(STOP_MIRROR)

        assert [new.renew_lease(lease.id) for lease in (session, keyless)] == [TTL, TTL + 1]
        found = new.range("service")
        assert [(item.value, item.lease) for item in found] == [(b"during", session.id)]
        with new.watch("service", start_revision=found.revision + 1) as moved:
            new.revoke_lease(session.id)
            assert moved.next(SECONDS).deleted
        for name in ("job", "forgotten"):
            new.lock(name).acquire(timeout=SECONDS).release()


@nginx.required
def test_peers_replicate_through_nginx(tmp_path: Path) -> None:
    with Cluster(tmp_path, 2) as group, contextlib.ExitStack() as stack:
        proxies = []
        for member in group.members:
            directory = tmp_path / f"proxy-{member.name}"
            directory.mkdir()
            upstream = member.peer_url.removeprefix("http://")
            proxies.append(stack.enter_context(nginx.nginx(directory, upstream, "client_max_body_size 0;")))
            member.set_flag("--initial-advertise-peer-urls", f"http://{proxies[-1].endpoint}")
        for member in group.members:
            member.set_flag("--initial-cluster", ",".join(f"{one.name}={one.peer_url}" for one in group.members))
        group.start()
        client = stack.enter_context(group.client())
        until(lambda: client.put("large", bytes(1_200_000)), "a value above nginx's default limit is replicated")
        assert not any("too large" in proxy.errors() for proxy in proxies)
