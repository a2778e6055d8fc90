"""Real members with --fail-closed. test_routes.py tries every route while authentication is off."""

import asyncio
import contextlib
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv import errors
from raftkv.admin.doctor.tls_reports import ask
from raftkv.client import Client, ClientTls, NotConnected, rpcs
from raftkv.pb import rpc_pb2 as pb
from raftkv.protocol.tls_report import PortReport, describe_pem
from raftkv.testing import until
from tests.support.certificates import Authority
from tests.support.programs.processes import CALL_SECONDS, Cluster, free_ports, wait_log
from tests.support.users import CHEAP, set_up


class Site:
    """Members that also listen on a Unix socket and, the first one, on a port without TLS."""

    def __init__(self, directory: Path, size: int) -> None:
        self.authority = authority = Authority(directory / "pki")
        self.crl = authority.revoke()
        files = zip(("cert", "key", "trusted-ca"), (*authority.issue("server"), authority.file), strict=True)
        flags = [f"--{flag}-file={file}" for flag, file in files]
        flags += [*CHEAP, "--fail-closed", "--client-cert-auth", f"--client-crl-file={self.crl}"]
        self.root, self.ann = authority.client_tls("root"), authority.client_tls("ann")
        self.cluster = Cluster(directory, size, *flags, tls=self.root)
        self.member = self.cluster.members[0]
        self.socket, self.plain = f"unix://{directory}/socket", f"http://127.0.0.1:{free_ports(1)[0]}"
        listened = self.member.flag("--listen-client-urls")
        self.member.set_flag("--listen-client-urls", f"{listened},{self.socket},{self.plain}")

    def client(self, tls: ClientTls) -> Client:
        return Client(self.member.client_url, tls=tls, timeout=CALL_SECONDS)

    def report(self, tls: ClientTls | None = None) -> PortReport | None:
        report = asyncio.run(ask(self.member.client_url, tls or self.root, CALL_SECONDS)).report
        return report and report.client


@contextlib.contextmanager
def running(directory: Path, size: int = 1) -> Iterator[Site]:
    site = Site(directory, size)
    with site.cluster:
        site.cluster.start()
        yield site


def serial(tls: ClientTls) -> int:
    return describe_pem(Path(tls.certificate).read_bytes())[0].serial


def test_a_revocation_outlasts_older_lists_restarts_and_the_data(tmp_path: Path) -> None:
    """Guarantees: lasting-revocations."""
    with running(tmp_path) as site:
        member, bob = site.member, site.authority.client_tls("bob")
        assert site.report(site.ann)
        site.authority.revoke(site.ann.certificate)
        member.stop()
        member.start()
        member.wait_ready()
        # This list lacks ann, and arrives while the member is down.
        member.kill()
        site.authority.revoke(bob.certificate)
        shutil.rmtree(member.data / "member")
        member.start()
        member.wait_ready()
        assert [site.report(one) for one in (site.ann, bob)] == [None, None]
        assert site.report().revoked == {serial(site.ann), serial(bob)}
        assert site.report().unlisted == {serial(site.ann)}
        wait_log(member, "lacks 1 of the revocations that this member has seen")
        assert "ignoring other files" not in member.log()
        assert site.report(site.authority.client_tls("ann")), "a new certificate cures a mistaken revocation"


def test_a_list_is_recorded_although_no_client_connects(tmp_path: Path) -> None:
    site = Site(tmp_path, 1)
    with site.cluster:
        site.member.start()
        wait_log(site.member, "ready to serve")
        site.authority.revoke(site.ann.certificate)
        record = site.member.data / "revoked/client"
        until(lambda: record.exists() and f"{serial(site.ann):x}" in record.read_text(), "the list is recorded")


def test_the_report_has_what_is_loaded_and_not_what_is_on_disk(tmp_path: Path) -> None:
    with running(tmp_path) as site:
        certificate, key = site.authority.issue("server")
        renewed = describe_pem(certificate.read_bytes())[0]
        assert site.report().certificate == renewed
        assert site.report().authorities == describe_pem(site.authority.file.read_bytes())
        site.authority.issue("server")
        key.write_text("half copied")
        assert site.report().certificate == renewed


def test_the_socket_is_served_and_relays_but_a_port_without_tls_is_not(tmp_path: Path) -> None:
    with running(tmp_path, 2) as site:
        other = site.cluster.members[1]
        with Client(site.socket, timeout=CALL_SECONDS) as client:
            client.put("a", "1")
            assert client.admin.status(f"{site.socket}#member={other.member_id:x}").member_id == other.member_id
        with Client(site.plain, timeout=CALL_SECONDS) as client, pytest.raises(errors.AuthenticationOff):
            client.get("a")


def test_disabling_authentication_ends_the_streams_of_users(tmp_path: Path) -> None:
    """Guarantees: fail-closed."""
    with running(tmp_path) as site, site.client(site.root) as root, site.client(site.ann) as ann:
        set_up(root)
        with ann.watch(prefix="/ann/") as hers, root.watch(prefix="/ann/") as his:
            lease = ann.call(rpcs.LEASE_GRANT, pb.LeaseGrantRequest(TTL=600)).ID
            ann.put("/ann/a", "1", lease=lease)
            assert next(hers).key == next(his).key == "/ann/a"
            root.auth.disable()
            root.put("/ann/b", "2")
            assert next(his).key == "/ann/b"
            with pytest.raises(errors.AuthenticationOff, match="raftctl cluster grant"):
                next(hers)
        root.auth.enable()
        assert ann.get("/ann/b").value == b"2"


def test_a_user_never_writes_while_authentication_is_switched(tmp_path: Path) -> None:
    stop, refusals = threading.Event(), set()

    def write(client: Client) -> None:
        while not stop.is_set():
            try:
                client.put("/payroll/ann", "1")
            except (errors.PermissionDenied, errors.AuthenticationOff) as error:
                refusals.add(error.message)

    with running(tmp_path, 2) as site, site.client(site.root) as root, site.client(site.ann) as ann:
        set_up(root)
        writers = [threading.Thread(target=write, args=(ann,)) for _ in range(4)]
        for writer in writers:
            writer.start()
        try:
            for _ in range(8):
                root.auth.disable()
                until(lambda: errors.AuthenticationOff.TEXT in refusals, "ann is refused")
                root.auth.enable()
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        assert root.get("/payroll/ann") is None


def test_a_client_says_that_its_own_certificate_has_expired(tmp_path: Path) -> None:
    with running(tmp_path) as site:
        site.authority.issue("ann", expired=True)
        with Client(site.member.client_url, tls=site.ann, timeout=CALL_SECONDS, dial_timeout=0.5) as client:

            def explained() -> bool:
                with pytest.raises(NotConnected) as raised:
                    client.get("a")
                return f"the client certificate {site.ann.certificate} expired at 20" in str(raised.value)

            until(explained, "the client names its certificate")
