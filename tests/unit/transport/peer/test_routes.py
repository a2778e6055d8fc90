"""Which claims a member makes, and when the others use them."""

import asyncio
import contextlib
import socket
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from raftkv.transport.grpc import App
from raftkv.transport.http import HttpServer, listen
from raftkv.transport.http.tls import DialTls, Tls
from raftkv.transport.peer import claims, resolver, routes
from raftkv.transport.peer.claims import Claim, own_claims
from raftkv.transport.peer.connection import Dialer, UnaryConnection
from raftkv.transport.peer.routes import Routes
from tests.support.certificates import Authority
from tests.unit.transport.peer.hosts import run

OLD, NEW, OTHER = "127.0.0.2", "127.0.0.3", "127.0.0.4"
POD = f"{NEW} m-0.peers.prod.svc.cluster.local m-0"


@pytest.mark.parametrize(
    ("line", "host", "listen_url", "claimed"),
    [
        (POD, "m-0.peers.prod.svc.cluster.local", f"{NEW}:2380", True),
        (POD, "m-0.peers.prod.svc.cluster.local.", f"{NEW}:2380", True),
        (POD, "M-0", f"{NEW}:2380", True),
        (POD, "m-0.peers", f"{NEW}:2380", False),
        (POD, "m-0.peers.staging.svc.cluster.local", f"{NEW}:2380", False),
        (POD, "m", f"{NEW}:2380", False),
        (POD, "m-0", f"{NEW}:2381", False),
        (POD, "m-0", f"{OTHER}:2380", False),
        (f"{NEW} other # m-0", "m-0", f"{NEW}:2380", False),
        ("127.0.1.1 m-0", "m-0", "0.0.0.0:2380", False),
        ("0.0.0.0 m-0", "m-0", "0.0.0.0:2380", False),
        ("203.0.113.9 m-0", "m-0", "0.0.0.0:2380", False),
        ("nonsense m-0", "m-0", "0.0.0.0:2380", False),
    ],
)
def test_a_member_claims_only_a_name_that_its_machine_gives_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, line: str, host: str, listen_url: str, claimed: bool
) -> None:
    monkeypatch.setattr(claims, "HOSTS_FILE", tmp_path / "hosts")
    urls = [f"http://{host}:2380"], [f"http://{listen_url}"]
    assert own_claims(*urls) == []
    claims.HOSTS_FILE.write_text(f"# A comment\n\n127.0.0.1 localhost\n{line}\n")
    assert [claim[:3] for claim in own_claims(*urls)] == ([(host.lower(), 2380, NEW)] if claimed else [])


def test_malformed_claims_are_skipped() -> None:
    good = Claim("a", 1, "fd00::1", 5)
    bad = b"a 0 ::1 5,a 70000 ::1 5,a 1 name 5,a 1 fe80::1%x 5,\xff 1 ::1 5,a 1 ::1,,a 1 ::1 " + b"9" * 400
    long = good._replace(host="a" * 300)
    assert claims.decode(bad + b"," + claims.encode([long, good]).encode()) == [good]


class World:
    """One member's `Routes`, the name `peer`, and servers on one port of several addresses."""

    def __init__(self, stack: contextlib.AsyncExitStack) -> None:
        self.stack = stack
        self.port = stack.enter_context(listen("127.0.0.1", 0)).getsockname()[1]
        self.dns = [OLD]
        self.lookups: list[str] = []
        self.routes = Routes()
        self._started = int(time.time() * 1000)

    def look_up(self, host: str) -> "asyncio.Future[list[str]]":
        self.lookups.append(host)
        found = asyncio.get_running_loop().create_future()
        if self.dns:
            found.set_result(list(self.dns))
        else:
            found.set_exception(socket.gaierror("unknown name"))
        return found

    def claim(self, address: str, host: str = "peer") -> Claim:
        self._started += 1
        claim = Claim(host, self.port, address, self._started)
        self.routes.note(claim)
        return claim

    async def serve(self, address: str, tls: Tls | None = None) -> None:
        server = HttpServer(App({}), listen(address, self.port), tls=tls, grace_seconds=1.0)
        self.stack.push_async_callback(server.stop)
        await server.start()

    def drop_packets(self, address: str) -> None:
        """A listener whose backlog is full ignores further connections."""
        self.stack.enter_context(socket.create_server((address, self.port), backlog=0))
        self.stack.enter_context(socket.create_connection((address, self.port)))

    async def addresses(self, host: str = "peer") -> list[str]:
        return list(await self.routes.addresses(host, self.port))

    async def connect(self, tls: DialTls | None = None) -> UnaryConnection:
        connection = self.stack.enter_context(contextlib.closing(UnaryConnection("peer")))
        await Dialer(tls, self.routes).connect(f"{'https' if tls else 'http'}://peer:{self.port}", connection)
        return connection

    async def rechecked(self) -> None:
        count = len(self.lookups)
        while len(self.lookups) < count + 2:
            await asyncio.sleep(0.005)


@contextlib.asynccontextmanager
async def world() -> AsyncIterator[World]:
    async with contextlib.AsyncExitStack() as stack:
        made, patch = World(stack), stack.enter_context(pytest.MonkeyPatch.context())
        patch.setattr(resolver, "look_up", made.look_up)
        patch.setattr(routes, "HEAD_START_SECONDS", 0.02)
        patch.setattr(routes, "RECHECK_SECONDS", 0.01)
        stack.push_async_callback(made.routes.close)
        yield made


def test_a_claim_interrupts_the_attempt_to_reach_the_old_address() -> None:
    async def scenario() -> None:
        async with world() as w:
            w.drop_packets(OLD)
            await w.serve(NEW)
            attempt = asyncio.create_task(w.connect())
            while not w.lookups:
                await asyncio.sleep(0)
            claim = w.claim(NEW)
            with pytest.raises(ConnectionError, match=f"it has moved to {NEW}"):
                await attempt
            connection = await w.connect()
            w.dns = []
            await w.rechecked()
            assert await w.addresses() == [NEW]
            assert not connection.closed
            assert w.routes.metadata() == ((claims.HEADER, claims.encode([claim])),)

    run(scenario())


@pytest.mark.parametrize("certified", ["peer", NEW])
def test_a_claimed_address_needs_a_certificate_for_the_name(tmp_path: Path, certified: str) -> None:
    async def scenario() -> None:
        async with world() as w:
            authority = Authority(tmp_path)
            certificate, key = authority.issue("server", [certified])
            await w.serve(NEW, Tls(certificate=certificate, key=key))
            w.claim(NEW)
            refusal = pytest.raises(ConnectionError, match="CERTIFICATE_VERIFY_FAILED")
            with contextlib.nullcontext() if certified == "peer" else refusal:
                await w.connect(DialTls(ca=authority.file))

    run(scenario())


def test_a_claim_is_refused_for_good_once_the_address_in_dns_accepts() -> None:
    async def scenario() -> None:
        async with world() as w:
            await w.serve(NEW)
            claim = w.claim(NEW)
            connection = await w.connect()
            with socket.create_server((OLD, w.port)):
                await connection.over
            w.routes.note(claim)
            assert await w.addresses() == [OLD]
            assert w.routes.metadata() == ()

    run(scenario())


def test_a_claim_does_not_displace_a_connected_member_that_dns_has_lost() -> None:
    async def scenario() -> None:
        async with world() as w:
            await w.serve(OLD)
            connection = await w.connect()
            w.dns = []
            w.claim(NEW)
            with pytest.raises(OSError, match="unknown name"):
                await w.addresses()
            assert not connection.closed

    run(scenario())


def test_of_two_running_claimants_neither_is_used() -> None:
    async def scenario() -> None:
        async with world() as w:
            await w.serve(NEW)
            w.claim(NEW)
            connection = await w.connect()
            w.claim(OTHER)
            assert connection.closed
            assert await w.addresses() == [OLD]

    run(scenario())


def test_an_older_claim_does_not_replace_a_newer_one() -> None:
    async def scenario() -> None:
        async with world() as w:
            older = w.claim(OTHER)
            w.claim(NEW)
            w.routes.note(older)
            assert await w.addresses() == [NEW]

    run(scenario())


@pytest.mark.parametrize("confirmed", [False, True])
def test_a_connection_outlives_its_claim_only_if_dns_has_confirmed_it(
    monkeypatch: pytest.MonkeyPatch, confirmed: bool
) -> None:
    async def scenario() -> None:
        async with world() as w:
            await w.serve(NEW)
            w.claim(NEW)
            connection = await w.connect()
            w.dns = [NEW, OTHER] if confirmed else [OLD]
            await w.rechecked()
            monkeypatch.setattr(claims, "CLAIM_SECONDS", 0.0)
            w.dns = [OTHER, *w.dns]
            while confirmed and len(await w.addresses()) < len(w.dns):
                await asyncio.sleep(0.005)
            while await w.addresses() == [NEW]:
                await asyncio.sleep(0.005)
            assert connection.closed != confirmed
            await w.routes.close()
            assert connection.closed != confirmed

    run(scenario())


def test_another_member_at_the_old_address_is_not_taken_for_the_original() -> None:
    async def scenario() -> None:
        async with world() as w:
            await w.serve(OLD)
            w.claim(OLD, "sibling")
            assert await w.addresses("sibling") == [OLD]
            w.claim(NEW)
            assert await w.addresses() == [NEW]

    run(scenario())


def test_claims_for_other_names_are_neither_checked_nor_passed_on() -> None:
    async def scenario() -> None:
        async with world() as w:
            w.claim(NEW)
            assert await w.addresses() == [NEW]
            for number in range(3 * routes.MAX_CLAIMS):
                w.claim(OTHER, f"stranger-{number}")
            await w.rechecked()
            assert set(w.lookups) == {"peer"}
            assert "stranger" not in str(w.routes.metadata())
            assert await w.addresses() == [NEW]

    run(scenario())
