"""TLS between clients and members and between members, tested with raftctl, etcdctl 3.4 and raw handshakes."""

import os
import re
import shutil
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import grpc
import pytest

from raftkv.client import Client, ClientError
from raftkv.client._core.tls import ClientTls
from raftkv.supervision.program import RAFTKV, Program
from raftkv.transport.peer import rpcs
from tests.support import secrets
from tests.support.certificates import Authority, trusting
from tests.support.programs import zygote
from tests.support.programs.processes import START_SECONDS, Cluster, Process, free_ports
from tests.support.programs.raftctl import run

NO_ETCDCTL = shutil.which("etcdctl") is None
PROGRAMS = {"etcdctl": lambda *arguments: run(["etcdctl", *arguments], ETCDCTL_API="3"), "raftctl": zygote.raftctl}
with_each_client = pytest.mark.parametrize(
    "program",
    [pytest.param("etcdctl", marks=pytest.mark.skipif(NO_ETCDCTL, reason="etcdctl is not installed")), "raftctl"],
)

type Pair = tuple[Path, Path]


class Secured:
    """A cluster of three members with TLS on all ports, and its certificate authority."""

    def __init__(self, directory: Path, *flags: str, auto: bool = False) -> None:
        self.directory = directory
        self.ca = Authority(directory / "ca")
        self.alice = self.ca.issue("alice")
        self.revoked = self.ca.issue("revoked")
        if not auto:
            flags = (*self._flags("", "client-"), *self._flags("peer-", "peer-"), *flags)
        self.cluster = Cluster(
            directory,
            3,
            *flags,
            tls=ClientTls(ca=self.ca.file, certificate=self.alice[0], key=self.alice[1]),
            peer_tls=True,
        )
        self.metrics = free_ports(3)
        for member, port in zip(self.cluster.members, self.metrics, strict=True):
            member.set_flag("--listen-metrics-urls", f"https://127.0.0.1:{port}")

    def _flags(self, prefix: str, crl: str) -> tuple[str, ...]:
        certificate, key = self.ca.issue(f"{prefix}server")
        return (
            *(f"--{prefix}cert-file", str(certificate), f"--{prefix}key-file", str(key)),
            *(
                f"--{prefix}trusted-ca-file",
                str(self.ca.file),
                f"--{crl}crl-file",
                str(self.ca.revoke(self.revoked[0])),
            ),
            "--peer-client-cert-auth" if prefix else "--client-cert-auth",
            *(f"--{prefix or 'client-'}cert-allowed-hostname", "localhost"),
        )

    def ctl(
        self,
        *arguments: str,
        pair: Pair | None = None,
        member: int | None = None,
        seconds: int = 60,
        program: str = "raftctl",
    ) -> tuple[int, str]:
        certificate, key = pair or self.alice
        members = self.cluster.members if member is None else [self.cluster.members[member]]
        result = PROGRAMS[program](
            *("--endpoints", ",".join(f"https://{one.endpoint}" for one in members)),
            *("--command-timeout", f"{seconds}s", "--dial-timeout", f"{seconds}s"),
            *("--cacert", str(self.ca.file), "--cert", str(certificate), "--key", str(key)),
            *arguments,
        )
        secrets.search(program, result.stderr)
        return result.status, result.stdout.decode() + result.stderr

    def start(self) -> None:
        for member in self.cluster.members:
            member.start()
        for number, member in enumerate(self.cluster.members):
            deadline = time.monotonic() + START_SECONDS
            while self.ctl("get", "ready", *self.flags, member=number, seconds=5)[0]:
                assert time.monotonic() < deadline, member.log()

    flags: tuple[str, ...] = ()


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    made = Secured(tmp_path_factory.mktemp("tls"))
    with made.cluster:
        made.start()
        yield made


@with_each_client
def test_clients_and_members_speak_tls(secured: Secured, program: str) -> None:
    for number in range(3):
        assert secured.ctl("put", f"k{number}", "v", member=number, program=program) == (0, "OK\n")
    assert secured.ctl("get", "--prefix", "k", member=0, program=program)[1] == "k0\nv\nk1\nv\nk2\nv\n"
    status, text = secured.ctl("endpoint", "health", "--cluster", program=program)
    assert status == 0
    assert text.count("is healthy") == 3
    assert text.count("https://") == 3
    # Renewals go to the leader, whichever member the client uses.
    for number in range(3):
        lease = secured.ctl("lease", "grant", "100", member=number, program=program)[1].split()[1]
        assert "keepalived" in secured.ctl("lease", "keep-alive", "--once", lease, member=number, program=program)[1]


METRICS = b"GET /metrics HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
GATEWAY = b"POST /v3/maintenance/status HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}"

WEBSOCKET = (
    b"GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
)


def accepts_http(port: int, pair: Pair | None, ca: Path, host: str = "127.0.0.1", request: bytes = METRICS) -> bool:
    """Return whether a listener accepts this client: it responds to HTTP, with any status."""
    context = trusting(ca)
    if pair is not None:
        context.load_cert_chain(*pair)
    try:
        with (
            socket.create_connection(("127.0.0.1", port), timeout=60) as plain,
            context.wrap_socket(plain, server_hostname=host) as connection,
        ):
            connection.sendall(request)
            return connection.recv(100).startswith(b"HTTP/1.1")
    except ssl.SSLError, ConnectionError:
        return False


def test_the_python_client_speaks_tls(secured: Secured) -> None:
    member = secured.cluster.members[0]
    certificate, key = secured.alice
    for tls in (
        ClientTls(ca=secured.ca.file, certificate=certificate, key=key),
        ClientTls(ca=secured.ca.file, certificate=certificate, key=key, server_name="localhost"),
        ClientTls(certificate=certificate, key=key, verify=False),
    ):
        with member.client(tls=tls) as client:
            client.put("key", "v")
            found = client.get("key")
            assert found is not None
            assert found.value == b"v"
    for tls in (
        ClientTls(ca=secured.ca.file),
        ClientTls(certificate=certificate, key=key),
        ClientTls(ca=secured.ca.file, certificate=certificate, key=key, server_name="elsewhere"),
        None,
    ):
        with Client(member.endpoint, tls=tls, timeout=2.0, dial_timeout=1.0) as client, pytest.raises(ClientError):
            client.get("key")
    flags = ["--endpoints", member.endpoint, "--cacert", str(secured.ca.file), "--cert", str(certificate)]
    for name, found in (("", True), ("localhost", True), ("elsewhere", False)):
        variables = {"RAFTCTL_TLS_SERVER_NAME": name, "RAFTCTL_COMMAND_TIMEOUT": "60s" if found else "2s"}
        result = zygote.raftctl(*flags, "--key", str(key), "get", "key", **variables)
        assert (result.status == 0, result.stdout) == (found, b"key\nv\n" if found else b""), result.stderr


def accepts_grpc(port: int, pair: Pair | None, ca: Path, path: str) -> bool:
    """Return whether a listener accepts this client: it responds to a gRPC call, with any status."""
    certificate, key = (file.read_bytes() for file in pair) if pair else (None, None)
    credentials = grpc.ssl_channel_credentials(ca.read_bytes(), key, certificate)
    with grpc.secure_channel(f"127.0.0.1:{port}", credentials) as channel:
        try:
            channel.unary_unary(path)(b"", timeout=60)
        except grpc.RpcError as error:
            return error.code() is not grpc.StatusCode.UNAVAILABLE  # type: ignore[attr-defined]
    return True


type Attempt = Callable[[int, Pair | None, Path], bool]


def http(request: bytes) -> Attempt:
    return lambda port, pair, ca: accepts_http(port, pair, ca, request=request)


def rpc(path: str) -> Attempt:
    return lambda port, pair, ca: accepts_grpc(port, pair, ca, path)


LISTENERS: dict[str, tuple[str, Attempt]] = {
    "gRPC": ("client", rpc("/etcdserverpb.KV/Range")),
    "JSON": ("client", http(GATEWAY)),
    "WebSocket": ("client", http(WEBSOCKET)),
    "page": ("client", http(METRICS)),
    "health page": ("client", http(METRICS.replace(b"/metrics", b"/health"))),
    "version page": ("client", http(METRICS.replace(b"/metrics", b"/version"))),
    "metrics page": ("metrics", http(METRICS)),
    "gRPC of peers": ("peer", rpc(rpcs.LEASE_RENEW.path)),
    "page of peers": ("peer", http(METRICS)),
    "list of members": ("peer", http(METRICS.replace(b"/metrics", b"/members"))),
}
"""Every protocol on every port, and a function that tries it."""
REJECTED: dict[str, Callable[[Secured], Pair | None]] = {
    "no certificate": lambda secured: None,
    "another authority": lambda secured: Authority(secured.directory / "other").issue("alice"),
    "expired": lambda secured: secured.ca.issue("late", expired=True),
    "revoked": lambda secured: secured.revoked,
    "another host": lambda secured: secured.ca.issue("far", ["far.example"]),
}
"""Certificates that must be rejected, by what is wrong with them."""


def port_of(secured: Secured, which: str) -> int:
    member = secured.cluster.members[0]
    urls = {"client": member.endpoint, "peer": member.peer_url, "metrics": f":{secured.metrics[0]}"}
    return int(urls[which].rpartition(":")[2])


@pytest.mark.parametrize("certificate", REJECTED)
@pytest.mark.parametrize("listener", LISTENERS)
def test_ghsa_3wh4_j44w_pg92_every_listener_rejects_invalid_certificates(
    listener: str, certificate: str, secured: Secured
) -> None:
    """Guarantees: verified-certificates."""
    which, attempt = LISTENERS[listener]
    port = port_of(secured, which)
    assert not attempt(port, REJECTED[certificate](secured), secured.ca.file)
    assert attempt(port, secured.alice, secured.ca.file), "a valid certificate is rejected"


@pytest.mark.parametrize("which", ["client", "metrics", "peer"])
def test_every_listener_presents_its_certificate_and_accepts_only_tls(which: str, secured: Secured) -> None:
    """Guarantees: verified-certificates."""
    port, ca = port_of(secured, which), secured.ca.file
    assert accepts_http(port, secured.alice, ca)
    assert not accepts_http(port, secured.alice, Authority(secured.directory / "other").file)
    assert not accepts_http(port, secured.alice, ca, host="elsewhere")
    with socket.create_connection(("127.0.0.1", port), timeout=60) as plain:
        plain.sendall(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n")
        assert not plain.recv(100).startswith(b"HTTP/1.1")


@with_each_client
def test_the_common_name_of_a_certificate_is_the_user(secured: Secured, program: str) -> None:
    root, bob = secured.ca.issue("root"), secured.ca.issue("bob")
    for command in (
        ["user", "add", "root:s3cret"],
        ["user", "grant-role", "root", "root"],
        ["role", "add", "reader"],
        ["role", "grant-permission", "reader", "read", "readable"],
        ["user", "add", "bob:s3cret"],
        ["user", "grant-role", "bob", "reader"],
        ["put", "readable", "1"],
        ["auth", "enable"],
    ):
        status, text = secured.ctl(*command, program=program)
        assert status == 0, text
    try:
        assert secured.ctl("get", "readable", pair=bob, program=program) == (0, "readable\n1\n")
        assert "permission denied" in secured.ctl("put", "readable", "2", pair=bob, program=program)[1]
        assert secured.ctl("get", "readable", program=program)[0] != 0
        assert secured.ctl("put", "readable", "3", "--user", "root:s3cret", pair=bob, program=program)[0] == 0
        member = secured.cluster.members[0]
        answer = post(secured, int(member.endpoint.rpartition(":")[2]), bob)
        assert answer.startswith(b"HTTP/1.1 400")
        assert b"CommonName" in answer
    finally:
        assert secured.ctl("auth", "disable", pair=root, program=program)[0] == 0
        for command in (["user", "delete", "root"], ["user", "delete", "bob"], ["role", "delete", "reader"]):
            secured.ctl(*command, program=program)


def post(secured: Secured, port: int, pair: Pair) -> bytes:
    context = trusting(secured.ca.file)
    context.load_cert_chain(*pair)
    with (
        socket.create_connection(("127.0.0.1", port), timeout=60) as plain,
        context.wrap_socket(plain, server_hostname="127.0.0.1") as connection,
    ):
        body = b'{"key":"eA=="}'
        head = b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(body)
        connection.sendall(head + body)
        answer = b""
        while chunk := connection.recv(4096):
            answer += chunk
        return answer


def test_members_generate_certificates_with_auto_tls(tmp_path: Path) -> None:
    made = Secured(tmp_path, "--auto-tls", "--peer-auto-tls", auto=True)
    made.flags = ("--insecure-skip-tls-verify",)
    with made.cluster:
        made.start()
        for program in ["raftctl"] if NO_ETCDCTL else PROGRAMS:
            assert made.ctl("put", "a", program, *made.flags, program=program) == (0, "OK\n")
            for number in range(3):
                assert made.ctl("get", "a", *made.flags, member=number, program=program) == (0, f"a\n{program}\n")
            assert made.ctl("get", "a", seconds=2, program=program)[0] != 0


class Rotating:
    """A cluster of three members, each with its own files for all its ports."""

    def __init__(self, directory: Path) -> None:
        self.old, self.new = Authority(directory / "old", "old"), Authority(directory / "new", "new")
        self.cluster = Cluster(directory, 3, "--log-level", "debug", tls=ClientTls(ca=self.old.file), peer_tls=True)
        for member in self.cluster.members:
            files = self._files(member)
            files.mkdir()
            self.replace_files(member, self.old)
            for prefix in ("", "peer-"):
                for flag, name in (
                    ("cert-file", "own.pem"),
                    ("key-file", "own.key"),
                    ("trusted-ca-file", "ca.pem"),
                ):
                    member.set_flag(f"--{prefix}{flag}", str(files / name))
                member.arguments.append("--peer-client-cert-auth" if prefix else "--client-cert-auth")

    @staticmethod
    def _files(member: Process) -> Path:
        return member.directory / f"{member.name}-tls"

    def replace_files(self, member: Process, authority: Authority) -> None:
        """Replace the certificate, key and CA bundle of a member with those of another authority."""
        files = self._files(member)
        certificate, key = authority.issue(member.name)
        (files / "own.key").write_bytes(key.read_bytes())
        (files / "own.pem").write_bytes(certificate.read_bytes())
        (files / "ca.pem").write_bytes(authority.file.read_bytes())

    def client(self, member: Process, authority: Authority, **more: float) -> Client:
        certificate, key = authority.issue("alice")
        return member.client(tls=ClientTls(ca=authority.file, certificate=certificate, key=key), **more)

    def wait_ready(self, member: Process, authority: Authority) -> None:
        member.wait_ready(tls=authority.client_tls("alice"))

    def accepting_ports(self, member: Process, issuer: Authority, trusted: Authority) -> set[str]:
        """Return the ports that accept a client with a certificate from `issuer` that trusts `trusted`."""
        ports = {"client": member.endpoint, "peer": member.peer_url}
        pair = issuer.issue("bob")
        return {
            name for name, where in ports.items() if accepts_http(int(where.rpartition(":")[2]), pair, trusted.file)
        }


def test_a_running_cluster_can_switch_to_another_certificate_authority(tmp_path: Path) -> None:
    made = Rotating(tmp_path)
    first, second, third = made.cluster.members
    try:
        for member in made.cluster.members:
            member.start()
        for member in made.cluster.members:
            made.wait_ready(member, made.old)
        with made.client(first, made.old) as old_client:
            old_client.put("a", "1")
            for member in (first, second):
                made.replace_files(member, made.new)
            for member in (first, second):
                assert made.accepting_ports(member, made.new, made.new) == {"client", "peer"}
                assert made.accepting_ports(member, made.old, made.new) == set(), (
                    "certificates of the old authority are still accepted"
                )
                assert made.accepting_ports(member, made.old, made.old) == set(), (
                    "the member still presents its old certificate"
                )
            assert made.accepting_ports(third, made.old, made.old) == {"client", "peer"}
            assert made.accepting_ports(third, made.new, made.old) == set()
            # A new connection of this client would be rejected.
            old_client.put("b", "2")
        third.kill()
        before = len(third.log()), len(first.log())
        third.start()
        # Each connects to the other, and neither trusts the other's certificate.
        for member, other, start in ((third, first, before[0]), (first, third, before[1])):
            deadline = time.monotonic() + START_SECONDS
            refusal = re.compile(
                rf"no stream to member \w+ at {re.escape(other.peer_url.removeprefix('https://'))}.*CERTIFICATE_VERIFY_FAILED"
            )
            while not refusal.search(member.log(), start):
                assert time.monotonic() < deadline, member.log()[start:]
                time.sleep(0.05)
        with made.client(first, made.new) as client:
            client.put("c", "3")
        with made.client(third, made.old, timeout=2.0) as client, pytest.raises(ClientError):
            client.get("c")
        made.replace_files(third, made.new)
        # The first two members have not been restarted: they use the replaced files.
        made.wait_ready(third, made.new)
        first.kill()
        made.wait_ready(second, made.new)
        with made.client(third, made.new) as client:
            found = [client.get(key) for key in "abc"]
        assert [one and one.value for one in found] == [b"1", b"2", b"3"]
    finally:
        made.cluster.close()


def test_a_key_that_was_unreadable_at_first_is_loaded_after_chmod(tmp_path: Path) -> None:
    """chmod changes neither the size nor the modification time of the file."""
    old, new = Authority(tmp_path / "old", "old"), Authority(tmp_path / "new", "new")
    certificate, key = old.issue("server")
    # Root reads any file unless it gives up these capabilities.
    ordinary = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    flags = ("--cert-file", str(certificate), "--key-file", str(key))
    with Cluster(tmp_path, 1, *flags, tls=ClientTls(ca=old.file), program=Program([*ordinary, *RAFTKV.command])) as one:
        one.start()
        port = int(one.members[0].endpoint.rpartition(":")[2])
        for file, renewed in zip((certificate, key), new.issue("server"), strict=True):
            file.write_bytes(renewed.read_bytes())
        key.chmod(0)
        assert accepts_http(port, None, old.file)
        key.chmod(0o600)
        assert accepts_http(port, None, new.file)
