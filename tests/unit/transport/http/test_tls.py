"""TLS listeners and client certificates, with real handshakes."""

import asyncio
import ssl
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.transport.http import HttpServer, Tls, frames
from raftkv.transport.http.revocations import CertificateRefused
from raftkv.transport.http.tls import DialTls, ListenerTls, common_name, matches_host
from tests.support.certificates import Authority, trusting
from tests.unit.transport.http.tls_server import WAIT_SECONDS, ask, serving

pytestmark = pytest.mark.loop("asyncio", "uvloop")

type Pair = tuple[Path, Path]


class TlsEndpoints:
    """An authority, and the settings of a listener and a client."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.authority = Authority(directory)
        certificate, key = self.authority.issue("server")
        self.tls = Tls(certificate=certificate, key=key)
        self.asking = replace(self.tls, client_ca=self.authority.file, names_are_users=True)

    def client(self, pair: Pair | None = None, ca: Path | None = None) -> ssl.SSLContext:
        context = trusting(ca or self.authority.file)
        if pair is not None:
            context.load_cert_chain(*pair)
        return context


@pytest.fixture
def world(tmp_path: Path) -> TlsEndpoints:
    return TlsEndpoints(tmp_path)


@pytest.mark.slow
async def test_only_certificates_of_the_authority_are_accepted(world: TlsEndpoints) -> None:
    outsider = Authority(world.directory / "other").issue("alice")
    async with serving(world.asking) as server:
        assert await ask(server, world.client(world.authority.issue("alice"))) == "alice"
        assert await ask(server, world.client()) == "refused"
        assert await ask(server, world.client(outsider)) == "refused"
        assert await ask(server, world.client(world.authority.issue("late", expired=True))) == "refused"
        other = Authority(world.directory / "other").file
        assert (await ask(server, world.client(ca=other))).startswith("not verified")
    async with serving(replace(world.asking, names_are_users=False)) as server:
        assert await ask(server, world.client(world.authority.issue("alice"))) == ""
    async with serving(world.tls) as server:
        assert await ask(server, world.client()) == ""


@pytest.mark.slow
@pytest.mark.parametrize("der", [False, True], ids=["pem", "der"])
async def test_a_changed_revocation_list_applies_immediately(world: TlsEndpoints, der: bool) -> None:
    alice, bob = world.authority.issue("alice"), world.authority.issue("bob")
    revoked = world.authority.revoke(alice[0], der=der)
    async with serving(replace(world.asking, revoked=revoked)) as server:
        assert await ask(server, world.client(alice)) == "refused"
        assert await ask(server, world.client(bob)) == "bob"
        world.authority.revoke(alice[0], bob[0], der=der)
        assert await ask(server, world.client(bob)) == "refused"
        world.authority.revoke(der=der)
        assert await ask(server, world.client(alice)) == "refused"


async def test_other_names_are_refused(world: TlsEndpoints) -> None:
    here, there = world.authority.issue("a", ["n1.x.org"]), world.authority.issue("b", ["n2.y.org"])
    async with serving(replace(world.asking, allowed_hosts=("n1.x.org",))) as server:
        assert await ask(server, world.client(here)) == "a"
        assert await ask(server, world.client(there)) == "refused"
    async with serving(replace(world.asking, allowed_names=("b", "c"))) as server:
        assert await ask(server, world.client(here)) == "refused"
        assert await ask(server, world.client(there)) == "b"


async def test_replaced_files_apply_to_the_next_connection(world: TlsEndpoints) -> None:
    new = Authority(world.directory / "new")
    alice = world.authority.issue("alice")
    async with serving(world.asking) as server:
        assert await ask(server, world.client(alice)) == "alice"
        world.tls.certificate.write_text("half written")
        assert await ask(server, world.client(alice)) == "alice"
        renewed, key = new.issue("server")
        world.tls.key.write_bytes(key.read_bytes())
        world.tls.certificate.write_bytes(renewed.read_bytes())
        assert (await ask(server, world.client(alice))).startswith("not verified")
        assert await ask(server, world.client(alice, new.file)) == "alice"
        assert world.asking.client_ca is not None
        world.asking.client_ca.write_bytes(new.file.read_bytes())
        assert await ask(server, world.client(alice, new.file)) == "refused"
        assert await ask(server, world.client(new.issue("bob"), new.file)) == "bob"


async def test_a_failed_reload_is_repeated_although_no_file_has_changed(
    world: TlsEndpoints, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A script writes the new key as root, and then runs chown. The error is injected, because root reads any file."""
    new = Authority(world.directory / "new")
    alice = world.authority.issue("alice")

    def deny(*_: object, **__: object) -> None:
        raise PermissionError

    async with serving(world.asking) as server:
        old_client, new_client = world.client(alice), world.client(alice, new.file)
        renewed, key = new.issue("server")
        world.tls.key.write_bytes(key.read_bytes())
        world.tls.certificate.write_bytes(renewed.read_bytes())
        with monkeypatch.context() as patch:
            patch.setattr(ssl.SSLContext, "load_cert_chain", deny)
            assert [await ask(server, old_client) for _ in range(3)] == ["alice"] * 3
        assert await ask(server, new_client) == "alice"
    assert caplog.text.count("still using the previous files") == 1


async def test_resumed_sessions_do_not_bypass_the_checks(world: TlsEndpoints) -> None:
    alice = world.authority.issue("alice")
    revoked = world.authority.revoke()
    tls = replace(world.asking, revoked=revoked, maximum=ssl.TLSVersion.TLSv1_2)
    context = world.client(alice)
    async with serving(tls) as server:
        host, port = server.address.split(":")
        first = await asyncio.to_thread(session, context, host, int(port), None)
        world.authority.revoke(alice[0])
        with pytest.raises((OSError, AssertionError)):
            await asyncio.to_thread(session, context, host, int(port), first)


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_the_server_issues_no_session_tickets(world: TlsEndpoints, version: ssl.TLSVersion) -> None:
    context = world.client(world.authority.issue("alice"))
    async with serving(replace(world.asking, minimum=version, maximum=version)) as server:
        host, port = server.address.split(":")
        found = await asyncio.to_thread(session, context, host, int(port), None)
        assert found is None or not found.has_ticket


class Shaken:
    """A finished handshake."""

    def __init__(self, certificate: object, resumed: bool = False) -> None:
        self.certificate = certificate
        self.session_reused = resumed

    def get_extra_info(self, name: str) -> object:
        return self

    def getpeercert(self) -> object:
        return self.certificate


def test_a_handshake_without_a_certificate_is_refused(world: TlsEndpoints) -> None:
    guard = ListenerTls(world.asking)
    shown = {"subject": ((("commonName", "alice"),),), "serialNumber": "0A"}
    assert guard.authenticate(Shaken(shown)) == "alice"  # type: ignore[arg-type]
    for refused in (Shaken(shown, resumed=True), Shaken(None), Shaken({})):
        with pytest.raises(CertificateRefused):
            guard.authenticate(refused)  # type: ignore[arg-type]
    assert ListenerTls(world.tls).authenticate(Shaken(None)) == ""  # type: ignore[arg-type]


def test_the_last_common_name_applies() -> None:
    assert common_name({"subject": ((("commonName", "a"),), (("organizationName", "o"), ("commonName", "b")))}) == "b"
    assert common_name({"subject": ()}) == ""


async def test_only_outgoing_connections_trust_the_systems_authorities(
    world: TlsEndpoints, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = Authority(world.directory / "other")
    monkeypatch.setenv("SSL_CERT_DIR", str(world.directory / "none"))

    async def dial(server: HttpServer, tls: DialTls) -> None:
        _, writer = await asyncio.open_connection(*server.address.split(":"), ssl=tls.context())
        writer.close()

    monkeypatch.setenv("SSL_CERT_FILE", str(world.authority.file))
    async with serving(replace(world.asking, client_ca=other.file)) as server:
        assert await ask(server, world.client(world.authority.issue("alice"))) == "refused"
        assert await ask(server, world.client(other.issue("alice"))) == "alice"
        assert await ask(server, world.client()) == "refused"
    async with serving(world.tls) as server:
        await dial(server, DialTls())
        monkeypatch.setenv("SSL_CERT_FILE", str(other.file))
        with pytest.raises(ssl.SSLCertVerificationError):
            await dial(server, DialTls())
        await dial(server, DialTls(verify=False))


def session(context: ssl.SSLContext, host: str, port: int, known: ssl.SSLSession | None) -> ssl.SSLSession | None:
    import socket

    with (
        socket.create_connection((host, port), timeout=WAIT_SECONDS) as plain,
        context.wrap_socket(plain, server_hostname=host, session=known) as secured,
    ):
        secured.sendall(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert secured.recv(100).startswith(b"HTTP/1.1 200")
        return secured.session


async def test_versions_ciphers_and_alpn(world: TlsEndpoints) -> None:
    async def spoken(server: HttpServer, context: ssl.SSLContext) -> tuple[str | None, str | None, str]:
        _, writer = await asyncio.open_connection(*server.address.split(":"), ssl=context)
        found = writer.get_extra_info("ssl_object")
        writer.close()
        return found.selected_alpn_protocol(), found.version(), found.cipher()[0]

    old = world.client()
    old.maximum_version = ssl.TLSVersion.TLSv1_2
    old.set_alpn_protocols(["http/1.1"])
    new = world.client()
    new.set_alpn_protocols(["h2", "http/1.1"])
    cipher = "ECDHE-ECDSA-AES128-GCM-SHA256"
    async with serving(replace(world.tls, ciphers=(cipher,))) as server:
        assert await spoken(server, old) == ("http/1.1", "TLSv1.2", cipher)
        assert (await spoken(server, new))[:2] == ("h2", "TLSv1.3")
    async with serving(world.tls) as server:
        old.set_ciphers(f"{cipher}:ECDHE-ECDSA-AES256-GCM-SHA384")
        assert (await spoken(server, old))[2] == cipher, "the client's order counts"
    async with serving(replace(world.tls, minimum=ssl.TLSVersion.TLSv1_3)) as server:
        assert await ask(server, old) == "refused"
        assert await ask(server, world.client()) == ""
    async with serving(replace(world.tls, maximum=ssl.TLSVersion.TLSv1_2)) as server:
        assert (await spoken(server, new))[1] == "TLSv1.2"


@pytest.mark.parametrize("first", [b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"INVALID\r\n\r\n"])
async def test_an_invalid_preface_is_a_connection_error_after_alpn_selected_h2(
    world: TlsEndpoints, first: bytes
) -> None:
    context = world.client()
    context.set_alpn_protocols(["h2"])
    async with serving(world.tls) as server, asyncio.timeout(WAIT_SECONDS):
        reader, writer = await asyncio.open_connection(*server.address.split(":"), ssl=context)
        writer.write(first)
        answer = await reader.read()
        writer.close()
    assert answer[3] == frames.SETTINGS
    assert answer.endswith(frames.goaway(0, frames.ErrorCode.PROTOCOL_ERROR, "invalid HTTP/2 connection preface"))


def test_errors_name_the_invalid_file(world: TlsEndpoints) -> None:
    missing = world.directory / "missing.pem"
    with pytest.raises(ValueError, match=r"missing\.pem"):
        ListenerTls(replace(world.tls, certificate=missing))
    with pytest.raises(ValueError, match=r"missing\.pem"):
        ListenerTls(replace(world.asking, client_ca=missing))
    with pytest.raises(ValueError, match=r"revocation list .*missing\.pem"):
        ListenerTls(replace(world.asking, revoked=missing))
    others = world.authority.issue("x")[1]
    with pytest.raises(
        ValueError, match=f": the key {others} does not match the certificate {world.tls.certificate}, "
    ):
        ListenerTls(replace(world.tls, key=others))
    text = world.directory / "text"
    text.write_text("BEGIN\n")
    with pytest.raises(ValueError, match=f": {text} does not contain a PEM certificate: "):
        ListenerTls(replace(world.tls, certificate=text))
    with pytest.raises(ValueError, match=f": {text} does not contain a PEM private key: "):
        ListenerTls(replace(world.tls, key=text))
    with pytest.raises(ValueError, match=f": {text} does not contain a PEM certificate: "):
        ListenerTls(replace(world.asking, client_ca=text))
    with pytest.raises(ValueError, match=f"^{text} is not a certificate revocation list in PEM or DER format: "):
        ListenerTls(replace(world.asking, revoked=text))


def test_hosts_of_certificates() -> None:
    certificate = {"subjectAltName": (("DNS", "*.x.org"), ("DNS", "a.y"), ("IP Address", "::1"))}
    for host, fits in (("n.x.org", True), ("x.org", False), ("a.n.x.org", False), ("A.Y.", True), ("0:0::1", True)):
        assert matches_host(certificate, host) is fits
