"""Revocation lists, with real handshakes."""

import asyncio
import contextlib
import ssl
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.transport.http import Tls, revocations
from raftkv.transport.http.tls import DialTls, ListenerTls
from raftkv.transport.peer.connection import Dialer, UnaryConnection
from tests.support.certificates import Authority, trusting
from tests.unit.transport.http.tls_server import WAIT_SECONDS, ask, serving

pytestmark = pytest.mark.loop("asyncio", "uvloop")

REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"


class CaHierarchy:
    """A root with two intermediate CAs, and a listener that trusts the root."""

    def __init__(self, directory: Path) -> None:
        self.root = Authority(directory)
        self.east, self.west = (Authority(directory / name, name, self.root) for name in ("east", "west"))
        self.lists = directory / "lists.pem"
        self.publish(self.root.revoke())
        certificate, key = self.root.issue("server")
        self.tls = Tls(
            certificate=certificate, key=key, client_ca=self.root.file, revoked=self.lists, names_are_users=True
        )

    def publish(self, *lists: Path) -> None:
        self.lists.write_bytes(b"".join(b"a comment\n" + one.read_bytes() for one in lists))

    def client(self, authority: Authority, name: str, serial: int = 0) -> tuple[Path, ssl.SSLContext]:
        certificate, key = authority.issue(name, serial=serial)
        certificate.write_bytes(certificate.read_bytes() + authority.file.read_bytes())
        context = trusting(self.root.file)
        context.load_cert_chain(certificate, key)
        return certificate, context


@pytest.fixture
def world(tmp_path, monkeypatch):
    monkeypatch.setattr(revocations, "CHECK_SECONDS", 0.01)
    return CaHierarchy(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("serial", [0, 2], ids=["random serials", "equal serials"])
async def test_the_whole_chain_is_checked_against_every_list(world, serial):
    """Guarantees: lasting-revocations."""
    (_, ann), (bobs, bob) = world.client(world.east, "ann", serial), world.client(world.west, "bob", serial)
    async with serving(world.tls) as server:
        world.publish(world.root.revoke(), world.east.revoke(), world.west.revoke(bobs))
        assert [await ask(server, one) for one in (ann, bob)] == ["ann", "refused"]
    world.publish(world.west.revoke(), world.root.revoke(world.east.file))
    async with serving(world.tls) as server:
        assert [await ask(server, one) for one in (ann, bob)] == ["refused", "bob"]


async def test_a_revoked_ca_is_refused_although_the_client_does_not_present_it(world):
    ann = trusting(world.root.file)
    ann.load_cert_chain(*world.east.issue("ann"))
    async with serving(replace(world.tls, client_ca=world.east.file)) as server:
        assert await ask(server, ann) == "ann"
        world.publish(world.root.revoke(world.east.file))
        assert await ask(server, ann) == "refused"


@pytest.mark.slow
@pytest.mark.parametrize(
    "cut_before",
    [None, b"nowhere", b"-----BEGIN", b"BEGIN X509", b"-----END"],
    ids=["missing", "empty", "between the lists", "in a header", "in the second list"],
)
async def test_an_unreadable_list_keeps_the_last_good_one(world, tmp_path, caplog, cut_before):
    """Guarantees: lasting-revocations."""
    (anns, ann), (bobs, bob) = world.client(world.east, "ann"), world.client(world.west, "bob")
    world.publish(world.root.revoke(), world.west.revoke(bobs))
    async with serving(ListenerTls(world.tls, revocations.Revocations(world.lists, tmp_path / "record"))) as server:
        if cut_before is None:
            world.lists.unlink()
        else:
            world.lists.write_bytes(world.lists.read_bytes().rpartition(cut_before)[0])
        assert [await ask(server, one) for one in (ann, bob)] == ["ann", "refused"]
        looks_valid = cut_before in (b"-----BEGIN", b"BEGIN X509")
        warning = "lacks 1 of the revocations" if looks_valid else "still using the previous list"
        assert caplog.text.count(warning) == 1
        world.publish(world.west.revoke(bobs), world.east.revoke(anns))
        assert await ask(server, ann) == "refused"
        assert caplog.text.count(warning) == 1


async def test_a_missing_list_does_not_delay_the_others(world):
    (anns, ann), (bobs, bob) = world.client(world.east, "ann"), world.client(world.west, "bob")
    world.publish(world.east.revoke(), world.west.revoke(bobs))
    async with serving(world.tls) as server:
        world.publish(world.east.revoke(anns))
        assert [await ask(server, one) for one in (ann, bob)] == ["refused", "refused"]


async def test_a_revocation_closes_open_connections_but_a_renewal_does_not(world):
    """Guarantees: lasting-revocations."""

    async def connect(server, authority, name):
        _, context = world.client(authority, name)
        reader, writer = await asyncio.open_connection(*server.address.split(":"), ssl=context)
        writer.write(REQUEST)
        await reader.readuntil(f"user={name}".encode())
        return reader, writer

    async with asyncio.timeout(WAIT_SECONDS), serving(world.tls) as server:
        from_ann, to_ann = await connect(server, world.east, "ann")
        from_bob, to_bob = await connect(server, world.west, "bob")
        world.root.issue("server")
        assert await ask(server, world.client(world.west, "bob")[1]) == "bob"
        world.publish(world.root.revoke(world.east.file))
        with contextlib.suppress(ConnectionError):
            assert await from_ann.read() == b""
        to_bob.write(REQUEST)
        await from_bob.readuntil(b"user=bob")
        to_ann.close()
        to_bob.close()


async def test_a_member_sends_nothing_more_to_a_revoked_member(world):
    """Guarantees: lasting-revocations."""
    dialer = Dialer(DialTls(ca=world.root.file, revoked=world.lists))
    tls = Tls(certificate=world.tls.certificate, key=world.tls.key)
    async with asyncio.timeout(WAIT_SECONDS), serving(tls) as server:
        url, connection = f"https://{server.address}", UnaryConnection(server.address)
        await dialer.connect(url, connection)
        world.publish(world.root.revoke(tls.certificate))
        while not connection.closed:
            await asyncio.sleep(0.01)
        with pytest.raises(ConnectionError, match="revoked: give that member a new certificate"):
            await dialer.connect(url, UnaryConnection(server.address))


async def served(world: CaHierarchy, record: Path | None, *clients: ssl.SSLContext) -> list[str]:
    """Start a listener, and return what it makes of each client."""
    async with serving(ListenerTls(world.tls, revocations.Revocations(world.lists, record))) as server:
        return [await ask(server, one) for one in clients]


@pytest.mark.slow
@pytest.mark.parametrize("serial", [0, 2], ids=["random serials", "equal serials"])
async def test_a_record_keeps_every_entry(world, tmp_path, serial):
    """Guarantees: lasting-revocations."""
    (_, ann), (bobs, bob) = world.client(world.east, "ann", serial), world.client(world.west, "bob", serial)
    record = tmp_path / "revoked/client"
    world.publish(world.west.revoke(bobs))
    assert await served(world, record, ann, bob) == ["ann", "refused"]
    world.publish(world.west.revoke())
    assert await served(world, record, ann, bob) == ["ann", "refused"]
    assert await served(world, None, ann, bob) == ["ann", "bob"]


async def test_an_entry_revokes_its_series(world, tmp_path):
    first = 0xABC << 140
    (anns, _), (_, renewed) = world.client(world.east, "ann", first), world.client(world.east, "ann2", first + 7)
    world.publish(world.east.revoke(anns))
    assert await served(world, tmp_path / "record", renewed) == ["refused"]


def test_a_missing_entry_is_named_although_another_ca_lists_its_serial(world, tmp_path, caplog):
    (anns, _), (bobs, _) = world.client(world.east, "ann", 0x1F), world.client(world.west, "bob", 0x1F)
    world.publish(world.east.revoke(anns), world.west.revoke(bobs))
    assert revocations.Revocations(world.lists, tmp_path / "record").unlisted == set()
    world.publish(world.west.revoke(bobs))
    assert revocations.Revocations(world.lists, tmp_path / "record").unlisted == {0x1F}
    assert caplog.text.count("which stay in force: serial 1f.") == 1


def test_a_record_may_be_saved_by_an_editor(tmp_path, caplog):
    record = tmp_path / "record"
    record.write_bytes(b'\xef\xbb\xbfa "CN=east"\r\n\r\n b "CN=east" \r\n')
    assert revocations.Revocations(None, record).serials == {0xA, 0xB}
    assert "is damaged" not in caplog.text


async def test_a_record_survives_damage_and_failed_writes(world, tmp_path, caplog):
    record = tmp_path / "missing/revoked/client"
    world.publish(world.east.revoke(world.client(world.east, "ann", 0xA << 40)[0]))
    loaded = revocations.Revocations(world.lists, record)
    loaded.reload()
    assert (loaded.serials, caplog.text.count("cannot record")) == ({0xA << 40}, 1)
    (tmp_path / "missing").mkdir()
    loaded.reload()
    record.write_bytes(b"\xff\n" + record.read_bytes() + b'b0000000000 "cut')
    world.publish(world.east.revoke())
    assert revocations.Revocations(world.lists, record).unlisted == {0xA << 40, 0xB << 40}
    assert caplog.text.count("is damaged") == 2
    with pytest.raises(ValueError, match="cannot read the revoked certificates"):
        revocations.Revocations(world.lists, record.parent)
