"""Certificates that etcd accepts work, or their refusal names the cause and the remedy."""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client._core.tls import ClientTls
from raftkv.transport.http.tls import DialTls, Tls
from tests.support.builders.restoring import raftctl
from tests.support.certificates import Authority
from tests.support.programs.processes import CALL_SECONDS, Cluster, wait_log


@contextlib.contextmanager
def secured(directory: Path, size: int, ca: Path, pair: tuple[Path, Path]) -> Iterator[Cluster]:
    """Start members that present one certificate and require certificates on both ports."""
    files = {"cert-file": pair[0], "key-file": pair[1], "trusted-ca-file": ca}
    flags = [f"--{port}{flag}={file}" for port in ("", "peer-") for flag, file in files.items()]
    with Cluster(
        directory, size, *flags, tls=ClientTls(ca=ca, certificate=pair[0], key=pair[1]), peer_tls=True
    ) as members:
        for member in members.members:
            member.start()
        yield members


def client_flags(members: Cluster, ca: Path, pair: tuple[Path, Path]) -> list[str]:
    return [f"--endpoints={members.members[0].endpoint}", f"--cacert={ca}", f"--cert={pair[0]}", f"--key={pair[1]}"]


def test_an_intermediate_ca_is_trusted_without_its_root_and_its_siblings_are_not(tmp_path: Path) -> None:
    root = Authority(tmp_path, "root")
    ours, sibling = Authority(tmp_path, "ours", root), Authority(tmp_path, "sibling", root)
    pair, foreign = ours.issue("member", ["127.0.0.1", "*.etcd"]), sibling.issue("foreign")
    foreign[0].write_bytes(foreign[0].read_bytes() + sibling.file.read_bytes() + root.file.read_bytes())
    with secured(tmp_path, 2, ours.file, pair) as members:
        wait_log(members.members[0], "ready to serve client requests")
        flags = [*client_flags(members, ours.file, pair), f"--command-timeout={CALL_SECONDS}s", "--dial-timeout=0"]
        assert raftctl(*flags, "put", "key", "value").stdout == b"OK\n"
        assert raftctl(*flags, "--tls-server-name=m0.etcd", "get", "key").stdout == b"key\nvalue\n"
        assert raftctl(*client_flags(members, ours.file, foreign), "get", "key").returncode == 1
        wait_log(members.members[0], "add the CA that signed it to the CA file")


@pytest.mark.parametrize(("subject", "remedy"), [("member", "rename one CA"), ("ca", "issue it with another subject")])
def test_names_that_openssl_confuses_are_explained(tmp_path: Path, subject: str, remedy: str) -> None:
    old, new = Authority(tmp_path / "old"), Authority(tmp_path / "new")
    bundle = tmp_path / "bundle.pem"
    bundle.write_bytes((old.file.read_bytes() if subject == "member" else b"") + new.file.read_bytes())
    pair = new.issue(subject, file="leaf")
    with secured(tmp_path / "two", 2, bundle, pair) as members:
        wait_log(members.members[0], remedy)
    with secured(tmp_path / "one", 1, bundle, pair) as members:
        wait_log(members.members[0], "ready to serve client requests")
        assert remedy.encode() in raftctl(*client_flags(members, bundle, pair), "get", "key").stderr


@pytest.mark.parametrize("way", ["asyncio", pytest.param("uvloop", marks=pytest.mark.loop("uvloop")), "socket"])
@pytest.mark.parametrize(
    ("names", "host", "valid"),
    [
        (["*.etcd"], "m1.etcd", True),
        (["*.etcd"], "etcd", False),
        (["*.etcd"], "a.m1.etcd", False),
        (["*.etcd"], "m1.other", False),
        (["*.etcd"], "subject", False),
        (["*"], "m1", False),
        (["m*.etcd"], "m1.etcd", False),
        (["*.0.0.1"], "127.0.0.1", False),
        (["127.0.0.1", "::1"], "::1", True),
        (["127.0.0.1"], "127.0.0.2", False),
        ([], "subject", True),
        ([], "other", False),
    ],
)
async def test_the_host_is_checked_in_the_handshake(
    tmp_path: Path, way: str, names: list[str], host: str, valid: bool
) -> None:
    authority = Authority(tmp_path)
    certificate, key = authority.issue("subject", names)
    context = DialTls(ca=authority.file).context()

    def connect(port: int) -> None:
        with socket.create_connection(("127.0.0.1", port), CALL_SECONDS) as plain:
            context.wrap_socket(plain, server_hostname=host).close()

    refused = pytest.raises(ssl.SSLCertVerificationError, match="not valid for")
    with contextlib.nullcontext() if valid else refused:
        loop = asyncio.get_running_loop()
        serving = Tls(certificate=certificate, key=key).context()
        with contextlib.closing(await loop.create_server(asyncio.Protocol, "127.0.0.1", 0, ssl=serving)) as server:
            port = server.sockets[0].getsockname()[1]
            if way == "socket":
                await asyncio.to_thread(connect, port)
            else:
                _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=host)
                writer.transport.abort()
