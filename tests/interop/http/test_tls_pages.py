"""HTTP pages on ports with TLS, compared with etcd 3.4: who may read them, and the responses."""

import contextlib
import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client._core.tls import ClientTls
from tests.support.certificates import Authority, trusting
from tests.support.programs.etcd_programs import etcd_cluster, required
from tests.support.programs.processes import CALL_SECONDS, cluster, free_ports

pytestmark = required

type Pair = tuple[Path, Path]
type Answer = tuple[int, dict[str, str], bytes]

INCIDENTAL = {"date", "content-length", "transfer-encoding", "x-raftkv-version"}
"""Headers that depend on the time or on the transfer of the body, and the one with raftkv's version."""
PATHS = ("/health", "/metrics", "/version", "/nosuch")


class Ports:
    """The ports of one server: for clients, and for monitoring with and without TLS."""

    def __init__(self, authority: Authority, client: int, secured: int, plain: int) -> None:
        self._authority = authority
        self.all = {"client": client, "metrics": secured, "plain metrics": plain}

    def ask(self, name: str, path: str, pair: Pair | None, *, secured: bool) -> Answer | None:
        """Return the response of a port, or None if it does not accept the client."""
        with contextlib.suppress(OSError), contextlib.ExitStack() as opened:
            connection = opened.enter_context(socket.create_connection(("127.0.0.1", self.all[name]), CALL_SECONDS))
            if secured:
                context = trusting(self._authority.file)
                if pair is not None:
                    context.load_cert_chain(*pair)
                connection = opened.enter_context(context.wrap_socket(connection, server_hostname="127.0.0.1"))
            connection.sendall(f"GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n".encode())
            response = b""
            while chunk := connection.recv(1 << 16):
                response += chunk
            head, _, body = response.partition(b"\r\n\r\n")
            lines = head.decode().split("\r\n")
            if len(lines) > 1:
                headers = dict(line.lower().split(": ", 1) for line in lines[1:])
                return int(lines[0].split()[1]), {k: v for k, v in headers.items() if k not in INCIDENTAL}, body
        return None


@contextlib.contextmanager
def both(directory: Path, authority: Authority, pair: Pair, *flags: str) -> Iterator[list[Ports]]:
    """Run raftkv and etcd, and yield their ports."""
    certificate, key = authority.issue("server")
    flags = ("--cert-file", str(certificate), "--key-file", str(key), "--cors=*", *flags)
    with contextlib.ExitStack() as stack:
        ports = []
        for start in (cluster, etcd_cluster):
            secured, plain = free_ports(2)
            metrics = f"--listen-metrics-urls=https://127.0.0.1:{secured},http://127.0.0.1:{plain}"
            running = stack.enter_context(
                start(directory, 1, metrics, *flags, tls=ClientTls(ca=authority.file, certificate=pair[0], key=pair[1]))
            )
            ports.append(Ports(authority, int(running.endpoints.rpartition(":")[2]), secured, plain))
        yield ports


@pytest.mark.parametrize("client_cert_auth", [True, False], ids=["client-cert-auth", "no client-cert-auth"])
def test_pages_with_tls_match_etcd(tmp_path: Path, client_cert_auth: bool) -> None:
    authority = Authority(tmp_path / "ca")
    alice, outsider = authority.issue("alice"), Authority(tmp_path / "other").issue("alice")
    flags = ("--trusted-ca-file", str(authority.file), "--client-cert-auth") if client_cert_auth else ()
    with both(tmp_path, authority, alice, *flags) as (ours, theirs):
        accepted = set()
        for name in ours.all:
            for path in PATHS:
                for who, pair, secured in (
                    ("alice", alice, True),
                    ("no certificate", None, True),
                    ("other authority", outsider, True),
                    ("no tls", None, False),
                ):
                    answer, expected = (ports.ask(name, path, pair, secured=secured) for ports in (ours, theirs))
                    case = f"{name} {path} {who}: {answer} is not {expected}"
                    assert (answer is None) == (expected is None), case
                    if answer is None or expected is None:
                        continue
                    accepted.add((name, who))
                    assert answer[:2] == expected[:2], case
                    if path == "/health":
                        assert [json.loads(one[2])["health"] for one in (answer, expected)] == ["true", "true"]
                    elif path == "/metrics":
                        assert all(b"# TYPE etcd_server_has_leader gauge" in one[2] for one in (answer, expected))
        clients = ("alice",) if client_cert_auth else ("alice", "no certificate", "other authority")
        secured_ports = {(name, who) for name in ("client", "metrics") for who in clients}
        assert accepted == {*secured_ports, ("plain metrics", "no tls")}
